"""Runs code in several threads at once."""

import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from traceback import walk_stack

THREADS = 4


def in_threads(work):
    """The results of ``work(number)`` in threads that start together, and switch often."""
    start, interval_s = threading.Barrier(THREADS), sys.getswitchinterval()

    def run(number):
        start.wait()
        return work(number)

    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(THREADS) as threads:
            return list(threads.map(run, range(THREADS)))
    finally:
        sys.setswitchinterval(interval_s)


def wait_until_inside(thread, function, *, unless):
    """Wait until ``thread`` runs the function of that name, or ``unless()`` is true."""
    deadline = time.monotonic() + 60
    while not unless():
        stack = walk_stack(sys._current_frames()[thread.ident])
        if any(frame.f_code.co_name == function for frame, _ in stack):
            return
        assert time.monotonic() < deadline
        time.sleep(0.001)  # no event tells that a thread waits for a lock


def keys_of(results):
    """The sorted values of column ``k`` in lists of batches."""
    return sorted(key for batches in results for batch in batches for key in batch["k"].to_pylist())


def _in_steps(reader):
    batches = []
    with suppress(StopIteration):
        while True:
            batches.append(reader.read_next_batch())
    return batches


READS = {
    "iterate": list,
    "steps": _in_steps,
    "cast": lambda reader: list(reader.cast(reader.schema)),
    "read_all": lambda reader: reader.read_all().to_batches(),
}
"""The ways to take the batches of a reader."""
