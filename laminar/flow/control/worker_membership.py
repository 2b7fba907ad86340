"""Membership of a job's workers: which are active, on standby or to be started. Pure."""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from math import inf
from typing import Final

from laminar.backoff import backoff_s

SPARES: Final = 1
"""Preloaded standby workers that replace a failed one."""

SPARE_AFTER_S: Final = 1.0
"""Standbys start after this delay, so that short jobs do not pay for them."""

STILLBORN_MAX: Final = 3
"""The job fails after this many consecutive workers exit during startup."""

BACKOFF_INITIAL_S: Final = 0.2
BACKOFF_MAX_S: Final = 30.0

PATIENCE_S: Final = 15.0
"""How long the first ready worker waits for the others before the job starts without them."""


@dataclass(slots=True)
class WorkerMembership:
    """Tracks the workers, of which ``wanted`` are active at a time."""

    wanted: int
    rng: random.Random
    members: tuple[str, ...] = ()
    """The active workers."""
    restarts: int = 0
    starting: set[str] = field(default_factory=set)
    ready: list[str] = field(default_factory=list)
    """The active and standby workers, oldest first."""
    wake_at: float = inf
    """When to start more workers; infinity if none are pending."""
    _stillborn: int = 0
    _not_before: float = 0.0
    _begin_at: float = inf
    _spare_at: float = inf
    _count: int = 0

    def missing(self, now: float) -> list[str]:
        """The names of workers to be started now."""
        self._choose(now)
        target = self.wanted + (SPARES if now >= self._spare_at else 0)
        count = target - len(self.ready) - len(self.starting)
        times = [self._spare_at]
        if count > 0:
            times.append(self._not_before)
        if self.ready and not self.members:
            times.append(self._begin_at)
        self.wake_at = min((time for time in times if time > now), default=inf)
        if count <= 0 or now < self._not_before:
            return []
        names = [f"worker-{self._count + number}" for number in range(1, count + 1)]
        self._count += count
        self.starting.update(names)
        return names

    def came(self, name: str, now: float) -> None:
        """``name`` has joined the cluster and waits for work."""
        self.starting.discard(name)
        if not self.ready:
            self._begin_at = now + PATIENCE_S
        self.ready.append(name)
        self._stillborn = 0
        self._choose(now)

    def went(self, name: str, now: float) -> bool:
        """Record that ``name`` has exited; returns whether to start a replacement."""
        if name in self.starting:
            self.starting.discard(name)
            self._stillborn += 1
            pause = backoff_s(self._stillborn - 1, BACKOFF_INITIAL_S, BACKOFF_MAX_S, self.rng)
            self._not_before = now + pause
        else:
            self.ready.remove(name)
            self.restarts += name in self.members
            self._choose(now)
        return self._stillborn < STILLBORN_MAX

    def _choose(self, now: float) -> None:
        """Choose the active workers: keep live ones; at startup, wait for all until a timeout."""
        overdue = self.ready and now >= self._begin_at
        if self.members or len(self.ready) >= self.wanted or overdue:
            staying = [name for name in self.ready if name in self.members]
            others = [name for name in self.ready if name not in self.members]
            self.members = tuple([*staying, *others][: self.wanted]) or self.members
            self._spare_at = min(self._spare_at, now + SPARE_AFTER_S)
