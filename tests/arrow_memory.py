"""Arrow's memory counters, which include what earlier tests of the process left as garbage."""

import gc

import pyarrow as pa


def allocated_bytes():
    """The sum of all allocations so far, which a garbage collection leaves unchanged."""
    return pa.default_memory_pool().total_bytes_allocated()


def reachable_bytes():
    """A baseline for ``pa.total_allocated_bytes()`` that no later collection lowers."""
    gc.collect()
    return pa.total_allocated_bytes()
