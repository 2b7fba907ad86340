"""The workers, and which of them may take a task."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Final, Generic

from laminar.batch.scheduling.orders import H

FLUSHES_MAX: Final = 8
"""Attempts of a worker that wait for storage without a slot. Slow storage then holds it back."""

PAUSE_INITIAL_S: Final = 5.0
PAUSE_MAX_S: Final = 300.0
"""A slow worker gets no tasks for a time that doubles whenever it is found slow again."""


@dataclass(slots=True, eq=False)
class Worker(Generic[H]):
    """A process. A replacement is another worker, with another name."""

    name: str
    slots: int
    attempts: dict[int, None] = field(default_factory=dict)
    """Those that have not ended, whether or not they are cancelled."""
    outputs: dict[H, None] = field(default_factory=dict)
    flushing: set[int] = field(default_factory=set)
    """Those of its attempts that only wait for storage."""
    reserved_by: int | None = None
    """The attempt that runs alone."""
    is_draining: bool = False
    is_full: bool = False
    evicted_before: int = 0
    """Attempts with a lower number started before it last freed its disk."""
    moved_before: int = 0
    """Attempts with a lower number may read an output that has since moved away from it."""
    paused_until: float | None = None
    pause_s: float = PAUSE_INITIAL_S

    @property
    def load(self) -> int:
        """Its occupied slots."""
        return len(self.attempts) - min(FLUSHES_MAX, len(self.flushing))

    @property
    def is_usable(self) -> bool:
        """Whether it can hold new outputs."""
        return not (self.is_draining or self.is_full)

    @property
    def is_active(self) -> bool:
        """Whether it gets tasks."""
        return self.is_usable and self.paused_until is None


class Workers(Generic[H]):
    """Call :meth:`changed` after changing a worker."""

    def __init__(self) -> None:
        self.by_name: dict[str, Worker[H]] = {}
        """In the order of arrival."""
        self.free: dict[Worker[H], None] = {}
        """The active workers that have a free slot."""

    def __iter__(self) -> Iterator[Worker[H]]:
        return iter(self.by_name.values())

    def add(self, name: str, slots: int) -> None:
        """A worker has arrived."""
        if name in self.by_name:
            raise ValueError(f"worker {name} exists already")
        self.by_name[name] = Worker(name, slots)
        self.changed(self.by_name[name])

    def remove(self, worker: Worker[H]) -> None:
        """It is gone."""
        del self.by_name[worker.name]
        self.free.pop(worker, None)

    def changed(self, worker: Worker[H]) -> None:
        """Its attempts or its state have changed."""
        if worker.is_active and worker.reserved_by is None and worker.load < worker.slots:
            self.free[worker] = None
        else:
            self.free.pop(worker, None)

    def least_busy(self, other_than: Collection[Worker[H]] = ()) -> Worker[H] | None:
        """One with a free slot; of equals, the one that has had it for longest."""
        candidates = (worker for worker in self.free if worker not in other_than)
        return min(candidates, key=lambda it: it.load / it.slots, default=None)

    def shortest_queue(self) -> Worker[H] | None:
        """A worker that has fewer tasks waiting than it has slots."""
        candidates = (
            worker
            for worker in self
            if worker.load < 2 * worker.slots and worker.is_active and worker.reserved_by is None
        )
        return min(candidates, key=lambda worker: worker.load / worker.slots, default=None)

    def newest_idle(self, other_than: Collection[Worker[H]] = ()) -> Worker[H] | None:
        """It has the fewest outputs to lose, and its machine is the least likely to go next."""
        idle = (it for it in reversed(self.by_name.values()) if it.is_active and not it.load)
        return next((it for it in idle if it not in other_than), None)

    def pause(self, worker: Worker[H], now: float) -> None:
        """Give a slow worker no tasks for a while."""
        if worker.is_active:
            worker.paused_until = now + worker.pause_s
            worker.pause_s = min(PAUSE_MAX_S, 2 * worker.pause_s)
            self.changed(worker)

    def resume(self, now: float) -> None:
        """End the pauses that are over. If most workers are slow, slow is the norm."""
        usable = [worker for worker in self if worker.is_usable]
        paused = [worker for worker in usable if worker.paused_until is not None]
        paused.sort(key=lambda worker: worker.paused_until or 0, reverse=True)
        for count, worker in enumerate(paused, 1):
            if 2 * count > len(usable) or now >= (worker.paused_until or 0):
                worker.paused_until = None
                self.changed(worker)
