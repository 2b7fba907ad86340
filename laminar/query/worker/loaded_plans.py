"""The plans that a worker has loaded. The tasks of a stage share one, and so its broadcast tables.

Invariant: no partition of a loaded plan runs twice, since operators keep state. A plan is shared
only by tasks that read the same rows as its broadcasts.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import count
from threading import Condition, Lock
from typing import Any, Final, NamedTuple

WAIT_S: Final = 0.1


class Need(NamedTuple):
    """The plan that a task runs. Tasks with equal ones can share it."""

    key: Hashable
    stage: int
    broadcast_bytes: int
    only_scans: bool
    """Whether it reads no shuffled rows, which could need all the memory."""


@dataclass(slots=True, eq=False)
class Loaded:
    """The first task loads ``plan`` while it holds ``lock``."""

    need: Need
    prefix: str
    """Starts the names of its files."""
    plan: Any = None
    kept: ExitStack = field(default_factory=ExitStack)
    lock: Lock = field(default_factory=Lock)
    started: set[int] = field(default_factory=set)
    users: int = 0
    has_failed: bool = False
    scan_ns: int = 0
    spilled_bytes: int = 0


class LoadedPlans:
    """The broadcasts of all plans in use take at most ``broadcast_bytes``, unless one plan's do."""

    def __init__(self, broadcast_bytes: int) -> None:
        self._bytes_max = broadcast_bytes
        self._plans: list[Loaded] = []
        self._changed = Condition()
        self._numbers = count()

    @contextmanager
    def using(self, need: Need, partition: int, check: Callable[[], None]) -> Iterator[Loaded]:
        """Wait until there is room for the plan; ``check`` raises if that is of no more use."""
        with self._changed:
            while (loaded := self._find(need, partition)) is None:
                check()
                self._changed.wait(WAIT_S)
            loaded.users += 1
            loaded.started.add(partition)
        try:
            yield loaded
        except BaseException:
            loaded.has_failed = True  # DataFusion would repeat the error of a shared build side
            raise
        finally:
            with self._changed:
                loaded.users -= 1
                self._changed.notify_all()

    def _find(self, need: Need, partition: int) -> Loaded | None:
        for loaded in self._plans:
            if loaded.need == need and not loaded.has_failed and partition not in loaded.started:
                return loaded
        self.close_idle(need.stage)  # after a rerun of this stage, a later one continues
        if not (need.only_scans and self._has_room(need.broadcast_bytes)):
            self.close_idle()
        if not self._has_room(need.broadcast_bytes):
            return None
        self._plans.append(Loaded(need, f"input-{next(self._numbers)}-"))
        return self._plans[-1]

    def _has_room(self, size: int) -> bool:
        held = sum(loaded.need.broadcast_bytes for loaded in self._plans)
        return not (held and size) or held + size <= self._bytes_max

    def close_idle(self, last_stage: float = math.inf) -> None:
        """Free the plans up to that stage that no task uses."""
        with self._changed:
            for loaded in [
                it for it in self._plans if not it.users and it.need.stage <= last_stage
            ]:
                self._plans.remove(loaded)
                loaded.plan = None
                loaded.kept.close()
