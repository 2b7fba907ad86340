"""Bounds the memory of long CSV and JSON records, which are copied many times while parsed.

Invariant: of the threads that share a lock, at most one holds a long record.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import cache, partial
from threading import Lock
from typing import Final

from laminar.io.allocators import release_freed_memory

PROCESS_LOCK: Final = Lock()
"""For threads that read one file at a time; with two open files, one would block itself."""


@contextmanager
def long_record_guard(
    lock: AbstractContextManager[object], long_bytes: int
) -> Iterator[Callable[[int], None]]:
    """A ``TextFile.before_growing`` that holds ``lock`` from a long record to the block's end."""
    with ExitStack() as stack:
        acquire = cache(partial(stack.enter_context, lock))

        def before_growing(held_bytes: int) -> None:
            if held_bytes > long_bytes:
                acquire()
                release_freed_memory()

        yield before_growing
