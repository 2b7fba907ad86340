"""Decides about calls of the user's code that raise, hang or stand out. Pure."""

from __future__ import annotations

import bisect
import math
import random
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Final

from laminar.batch.protocol import RunningCall
from laminar.batch.scheduling.stages import TaskId
from laminar.io.memory_budget import FIXED_PART_BYTES
from laminar.support.backoff import backoff_s
from laminar.support.units import duration, size

BACKOFF_S: Final = (1.0, 60.0)
"""The first and the longest pause before a retry."""

SLOW_FACTOR: Final = 10
SLOW_MIN_S: Final = 5.0
SLOW_WITHOUT_PEERS_S: Final = 300.0
"""While no call of the stage has finished, a call is logged after this time."""

MEMORY_FACTOR: Final = 2
WARNINGS_MAX: Final = 10
"""For each stage and each cause."""

SILENT_GRACE_S: Final = 2.0
"""A call that holds the interpreter lock stops its worker's reports. It is ended this much later
than others, because a late report might show that it has waited for its input."""


def excessive_bytes(memory_limit_bytes: int) -> int:
    """The size of a worker from which its calls are logged."""
    return MEMORY_FACTOR * memory_limit_bytes + FIXED_PART_BYTES


class CallPolicy:
    """The calls of one job."""

    def __init__(
        self, retries: int, timeout_s: float | None, memory_limit_bytes: int, rng: random.Random
    ) -> None:
        self.retries, self.timeout_s = retries, timeout_s or math.inf
        self._memory_limit_bytes, self._rng = memory_limit_bytes, rng
        self._failures: Counter[tuple[TaskId, int | None]] = Counter()
        self._seconds: dict[int, list[float]] = defaultdict(list)
        self._warned: dict[tuple[int, str], set[object]] = defaultdict(set)

    def failed(self, task: TaskId, partition: int | None) -> tuple[int, float | None]:
        """How often this call has failed, and the pause before its retry; None for no retry."""
        self._failures[task, partition] += 1
        if (failures := self._failures[task, partition]) > self.retries:
            return failures, None
        return failures, backoff_s(failures - 1, *BACKOFF_S, self._rng)

    def finished(self, task: TaskId, call_s: float) -> None:
        """A task's calls have taken this long on average."""
        bisect.insort(self._seconds[task.stage], call_s)

    def has_timed_out(self, call: RunningCall, silent_s: float) -> bool:
        """``call`` is from a report that is ``silent_s`` old."""
        return call.seconds + max(0.0, silent_s - SILENT_GRACE_S) >= self.timeout_s

    def warnings(self, task: TaskId, call: RunningCall, rss_bytes: int) -> Iterator[str]:
        """What is new and notable about a call, to follow its name in a sentence."""
        peers, running = self._seconds[task.stage], f"has run for {duration(call.seconds)}"
        median_s = peers[len(peers) // 2] if peers else None
        slow_s = SLOW_WITHOUT_PEERS_S if median_s is None else SLOW_FACTOR * median_s
        if call.seconds >= max(SLOW_MIN_S, slow_s) and self._is_new(task, call, "time"):
            others = "none has finished" if median_s is None else f"most take {duration(median_s)}"
            remedy = "; task_timeout_s would end it" * (self.timeout_s == math.inf)
            yield f"is slow: it {running}, and of the other calls {others}{remedy}"
        limit = self._memory_limit_bytes
        if rss_bytes > excessive_bytes(limit) and self._is_new(task, call, "memory"):
            yield (
                f"is running in a worker of {size(rss_bytes)}, far above the memory limit of "
                f"{size(limit)}: raise partitions or the limit"
            )

    def _is_new(self, task: TaskId, call: RunningCall, cause: str) -> bool:
        warned, key = self._warned[task.stage, cause], (task, call.partition)
        if is_new := len(warned) < WARNINGS_MAX and key not in warned:
            warned.add(key)
        return is_new
