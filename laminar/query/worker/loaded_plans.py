"""A worker's cache of deserialized plans, through which tasks share broadcast hash tables.

Invariant: no partition of a loaded plan runs twice, since operators keep state. Tasks share a
plan only if their broadcast inputs have the same digests, and thus the same rows.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from threading import Condition, Lock
from typing import Any, NamedTuple

import pyarrow as pa

from laminar.query.engine import CANCELLATION_POLL_S


class PlanRequest(NamedTuple):
    """Identifies the plan that a task runs. Tasks with equal requests can share a loaded plan."""

    key: Hashable
    stage: int
    broadcast_bytes: int
    only_scans: bool
    """Whether the task reads no shuffled rows, which could need all the memory."""


@dataclass(slots=True, eq=False)
class LoadedPlan:
    """An entry of the cache. The first task loads ``plan`` while it holds ``lock``."""

    request: PlanRequest
    prefix: str
    """The prefix of the names of the plan's input files."""
    plan: Any = None
    batch_rows: int = 0
    """The batch size that suits the rows of the plan's broadcasts."""
    broadcasts: dict[str, Path | pa.Table] = field(default_factory=dict)
    """The files of the plan's broadcasts, by their names in the plan."""
    repeated_scans: set[str] | None = None
    """The scanned columns in which tasks look for wide values, once that is known."""
    cleanup: ExitStack = field(default_factory=ExitStack)
    """Deletes the files of the plan's broadcasts."""
    lock: Lock = field(default_factory=Lock)
    started_partitions: set[int] = field(default_factory=set)
    users: int = 0
    has_failed: bool = False
    scan_ns: int = 0
    spilled_bytes: int = 0
    """The scan time and the spills that tasks have reported so far."""

    def can_run(self, partition: int) -> bool:
        """Whether a task can still execute this partition of the plan."""
        return not self.has_failed and partition not in self.started_partitions


class LoadedPlans:
    """Plans whose broadcasts together fit in ``bytes_max``. A single plan may exceed that."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._plans: list[LoadedPlan] = []
        self._changed = Condition()
        self._numbers = count()

    @contextmanager
    def acquire(
        self, request: PlanRequest, partition: int, check_cancelled: Callable[[], None]
    ) -> Iterator[LoadedPlan]:
        """Reserve a partition of a plan, waiting for memory unless ``check_cancelled`` raises."""
        with self._changed:
            while (loaded := self._find_or_add(request, partition)) is None:
                check_cancelled()
                self._changed.wait(CANCELLATION_POLL_S)
            loaded.users += 1
            loaded.started_partitions.add(partition)
        try:
            yield loaded
        except BaseException:
            loaded.has_failed = True  # DataFusion would repeat the error of a shared build side
            raise
        finally:
            with self._changed:
                loaded.users -= 1
                self._changed.notify_all()

    def _find_or_add(self, request: PlanRequest, partition: int) -> LoadedPlan | None:
        """Return an entry for the request, or None if the plans in use leave no memory for one."""
        for loaded in self._plans:
            if loaded.request == request and loaded.can_run(partition):
                return loaded
        # Plans of later stages stay if possible: those stages continue after a rerun of this one.
        self.close_idle(request.stage)
        can_keep_later_plans = request.only_scans and self._has_room(request.broadcast_bytes)
        if not can_keep_later_plans:
            self.close_idle()
        if not self._has_room(request.broadcast_bytes):
            return None
        loaded = LoadedPlan(request, prefix=f"input-{next(self._numbers)}-")
        self._plans.append(loaded)
        return loaded

    def _has_room(self, size_bytes: int) -> bool:
        used_bytes = sum(loaded.request.broadcast_bytes for loaded in self._plans)
        if used_bytes == 0 or size_bytes == 0:
            return True
        return used_bytes + size_bytes <= self._bytes_max

    def close_idle(self, last_stage: float = math.inf) -> None:
        """Free the plans that no task uses, apart from those of stages after ``last_stage``."""
        with self._changed:
            for loaded in self._plans.copy():
                if loaded.users == 0 and loaded.request.stage <= last_stage:
                    self._plans.remove(loaded)
                    loaded.plan = None
                    loaded.cleanup.close()
