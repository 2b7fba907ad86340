"""Membership of a job's workers: which are active, on standby or to be started. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import Final

SPARES: Final = 1
"""Preloaded standby workers that replace a failed one."""

SPARE_AFTER_S: Final = 1.0
"""Standbys start after this delay, so that short jobs do not pay for them."""


@dataclass(slots=True)
class WorkerMembership:
    """Tracks the workers, of which ``wanted`` are active at a time."""

    wanted: int
    members: tuple[str, ...] = ()
    """The active workers."""
    restarts: int = 0
    starting: set[str] = field(default_factory=set)
    ready: list[str] = field(default_factory=list)
    """The active and standby workers, oldest first."""
    wake_at: float = inf
    """When to start more workers; infinity if none are pending."""
    _waits_for_all: bool = True
    _spare_at: float = inf
    _count: int = 0

    def missing(self, now: float) -> list[str]:
        """The names of workers to be started now."""
        target = self.wanted + (SPARES if now >= self._spare_at else 0)
        count = max(0, target - len(self.ready) - len(self.starting))
        self.wake_at = self._spare_at if self._spare_at > now else inf
        names = [f"worker-{self._count + number}" for number in range(1, count + 1)]
        self._count += count
        self.starting.update(names)
        return names

    def joined(self, name: str, now: float) -> None:
        """``name`` has joined the cluster and waits for work."""
        self.starting.discard(name)
        self.ready.append(name)
        self._choose(now)

    def left(self, name: str, now: float) -> None:
        """``name`` has exited."""
        if name in self.starting:
            self.starting.discard(name)
        else:
            self.ready.remove(name)
            self.restarts += name in self.members
            self._choose(now)

    def stop_waiting(self, now: float) -> None:
        """Start the job with the workers that are ready."""
        self._waits_for_all = False
        self._choose(now)

    def _choose(self, now: float) -> None:
        """Choose the active workers: keep live ones; at startup, wait for all."""
        enough = self.wanted if self._waits_for_all else 1
        if self.members or len(self.ready) >= enough:
            remaining = [name for name in self.ready if name in self.members]
            others = [name for name in self.ready if name not in self.members]
            self.members = tuple([*remaining, *others][: self.wanted]) or self.members
            self._spare_at = min(self._spare_at, now + SPARE_AFTER_S)
