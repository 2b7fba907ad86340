"""Measures how a task divides its time between reading, fetching, computing and writing."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Literal, TypeAlias, TypeVar

from laminar.support.task_times import TaskTimes

T = TypeVar("T")

Phase: TypeAlias = Literal["reading", "fetching", "computing", "writing"]


class TaskClock:
    """Runs in one thread at a time; any thread may read it."""

    def __init__(self) -> None:
        self._seconds = dict.fromkeys(TaskTimes._fields, 0.0)
        self._current: tuple[Phase | None, float] = None, 0.0
        self._is_waiting = False

    @property
    def times(self) -> TaskTimes:
        """Up to now."""
        seconds, (current, since) = self._seconds.copy(), self._current
        if current is not None:
            seconds[current] += time.perf_counter() - since
        return TaskTimes(**seconds)

    @contextmanager
    def running(self, first: Phase) -> Iterator[None]:
        """Measure this thread within the block."""
        outer, _thread.clock = _thread.clock, self
        self.switch(first)
        try:
            yield
        finally:
            self.switch(None)
            _thread.clock = outer

    def switch(self, new: Phase | None) -> Phase | None:
        """Start a phase; returns the one that has ended."""
        (old, since), now = self._current, time.perf_counter()
        self._current = new, now
        if old is not None:
            self._seconds[old] += now - since
        return old

    def count_as_reading(self, seconds: float) -> None:
        """An engine has spent this much of its computing on a scan."""
        self.switch(self._current[0])
        moved = max(0.0, min(seconds, self._seconds["computing"]))
        self._seconds["computing"] -= moved
        self._seconds["reading"] += moved


class _ThreadState(threading.local):
    clock: TaskClock | None = None


_thread = _ThreadState()


@contextmanager
def in_phase(phase: Phase) -> Iterator[None]:
    """Count the block as ``phase``, if a clock runs in this thread. The block must not yield."""
    clock = _thread.clock
    outer = clock.switch(phase) if clock else None
    try:
        yield
    finally:
        if clock:
            clock.switch(outer)


def timed(phase: Phase, items: Iterable[T]) -> Iterator[T]:
    """``items``; the time for producing them counts as ``phase``."""
    iterator = iter(items)

    def produce() -> list[T]:
        with in_phase(phase):
            for item in iterator:
                return [item]
        return []

    while produced := produce():
        yield produced.pop()  # this frame keeps no batch alive


@contextmanager
def waiting_for_store() -> Iterator[None]:
    """Count the block as time that object storage takes."""
    clock, started = _thread.clock, time.perf_counter()
    if clock is None or clock._is_waiting:
        yield
        return
    clock._is_waiting = True
    try:
        yield
    finally:
        clock._is_waiting = False
        clock._seconds["store_wait"] += time.perf_counter() - started
