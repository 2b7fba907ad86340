"""Arrow's memory counters, which include what earlier tests of the process left as garbage."""

import gc
import tracemalloc
from contextlib import contextmanager

import pyarrow as pa


def allocated_bytes():
    """The sum of all allocations so far, which a garbage collection leaves unchanged."""
    return pa.default_memory_pool().total_bytes_allocated()


def reachable_bytes():
    """A baseline for ``pa.total_allocated_bytes()`` that no later collection lowers."""
    gc.collect()
    return pa.total_allocated_bytes()


@contextmanager
def retained_bytes():
    """Yields a function: what Arrow, numpy and Python have allocated since, and still reach."""
    before = reachable_bytes()
    tracemalloc.start()
    try:
        yield lambda: reachable_bytes() - before + tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
