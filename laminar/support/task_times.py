"""How a task has divided its time. Pure."""

from __future__ import annotations

from typing import NamedTuple


class TaskTimes(NamedTuple):
    """Seconds. *Reading* is from input files, and *fetching* from other tasks."""

    reading: float = 0.0
    fetching: float = 0.0
    computing: float = 0.0
    writing: float = 0.0
    store_wait: float = 0.0
    """The part of reading and writing that was spent waiting for object storage."""

    @property
    def total(self) -> float:
        """The seconds of all phases."""
        return self.reading + self.fetching + self.computing + self.writing

    def plus(self, other: TaskTimes) -> TaskTimes:
        """The sum of each field."""
        return TaskTimes(*map(sum, zip(self, other, strict=True)))
