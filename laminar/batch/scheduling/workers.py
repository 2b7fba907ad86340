"""The scheduler's view of the workers, and the rules that choose a worker for a task.

Each of these states implies the one above it:

- *usable*: neither draining nor out of disk space.
- *active*: not paused for being slow.
- *free*: has an unoccupied slot, and is not reserved by a task that runs alone.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Final, Generic

from laminar.batch.scheduling.orders import H

FLUSHES_MAX: Final = 8
"""The most attempts of a worker that wait for storage without a slot. Further attempts keep their
slots, so slow storage exerts backpressure."""

PAUSE_INITIAL_S: Final = 5.0
PAUSE_MAX_S: Final = 300.0
"""A slow worker gets no tasks for a time that doubles whenever it is found slow again."""


@dataclass(slots=True, eq=False)
class Worker(Generic[H]):
    """The state of one worker process. A replacement is another worker, with another name."""

    name: str
    slots: int
    attempts: dict[int, None] = field(default_factory=dict)
    """The numbers of the attempts that have not ended, including cancelled attempts."""
    outputs: dict[H, None] = field(default_factory=dict)
    flushing: set[int] = field(default_factory=set)
    """The subset of ``attempts`` that only wait for storage."""
    reserved_by: int | None = None
    """The attempt that runs alone on this worker."""
    is_draining: bool = False
    is_full: bool = False
    """Whether the worker is excluded because its disk is full."""
    evicted_before: int = 0
    """Attempts with a lower number started before the worker last freed disk space."""
    moved_before: int = 0
    """Attempts with a lower number may read an output here that has since moved elsewhere."""
    paused_until: float | None = None
    next_pause_s: float = PAUSE_INITIAL_S

    @property
    def load(self) -> int:
        """The number of attempts that occupy a slot or wait for one."""
        return len(self.attempts) - min(FLUSHES_MAX, len(self.flushing))

    @property
    def is_usable(self) -> bool:
        """Whether the worker can hold new outputs."""
        return not (self.is_draining or self.is_full)

    @property
    def is_active(self) -> bool:
        """Whether the worker gets new tasks."""
        return self.is_usable and self.paused_until is None


class Workers(Generic[H]):
    """All workers, with an index of the free ones. Call :meth:`refresh` after changing a worker."""

    def __init__(self) -> None:
        self.by_name: dict[str, Worker[H]] = {}
        """The workers in the order of their arrival."""
        self.free: dict[Worker[H], None] = {}
        """The active workers that have a free slot, in the order in which they became free."""

    def __iter__(self) -> Iterator[Worker[H]]:
        return iter(self.by_name.values())

    def add(self, name: str, slots: int) -> None:
        """Add a worker. Raises ``ValueError`` if the name is taken."""
        if name in self.by_name:
            raise ValueError(f"worker {name} exists already")
        self.by_name[name] = Worker(name, slots)
        self.refresh(self.by_name[name])

    def remove(self, worker: Worker[H]) -> None:
        """Forget a worker that is lost or retired."""
        del self.by_name[worker.name]
        self.free.pop(worker, None)

    def refresh(self, worker: Worker[H]) -> None:
        """Update :attr:`free` after a change to the attempts or the state of ``worker``."""
        if worker.is_active and worker.reserved_by is None and worker.load < worker.slots:
            self.free[worker] = None
        else:
            self.free.pop(worker, None)

    def least_busy(self, other_than: Collection[Worker[H]] = ()) -> Worker[H] | None:
        """The free worker with the lowest utilization; in a tie, the one that was free first."""
        candidates = (worker for worker in self.free if worker not in other_than)
        return min(candidates, key=_utilization, default=None)

    def shortest_queue(self) -> Worker[H] | None:
        """The least utilized of the workers that have fewer queued tasks than slots."""
        available = (worker for worker in self if worker.is_active and worker.reserved_by is None)
        candidates = (worker for worker in available if worker.load < 2 * worker.slots)
        return min(candidates, key=_utilization, default=None)

    def newest_idle(self, other_than: Collection[Worker[H]] = ()) -> Worker[H] | None:
        """The idle worker that arrived last, for a task that runs alone.

        That worker has the fewest outputs to lose, and its machine is the least likely to go next.
        """
        for worker in reversed(self.by_name.values()):
            if worker.is_active and not worker.load and worker not in other_than:
                return worker
        return None

    def pause(self, worker: Worker[H], now: float) -> None:
        """Give a slow worker no tasks for a while."""
        if worker.is_active:
            worker.paused_until = now + worker.next_pause_s
            worker.next_pause_s = min(PAUSE_MAX_S, 2 * worker.next_pause_s)
            self.refresh(worker)

    def end_pauses(self, now: float) -> None:
        """Resume the workers whose pause is over.

        At most half of the usable workers stay paused: if most are slow, slow is the norm.
        """
        usable = [worker for worker in self if worker.is_usable]
        paused = [worker for worker in usable if worker.paused_until is not None]
        paused.sort(key=_pause_end, reverse=True)
        paused_max = len(usable) // 2
        for position, worker in enumerate(paused):
            if position >= paused_max or now >= _pause_end(worker):
                worker.paused_until = None
                self.refresh(worker)


def _utilization(worker: Worker[H]) -> float:
    return worker.load / worker.slots


def _pause_end(worker: Worker[H]) -> float:
    return worker.paused_until or 0
