"""Retries, timeouts and warnings for calls of the user's functions. Pure.

In ``map_partitions``, a task makes one *call* for each of its partitions. In a query with UDFs, the
whole task counts as one call, whose partition is None.
"""

from __future__ import annotations

import bisect
import math
import random
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Final, TypeAlias

from msgspec import Struct

from laminar.batch.scheduling.stages import TaskId
from laminar.io.memory_budget import FIXED_PART_BYTES
from laminar.support.backoff import backoff_s
from laminar.support.units import duration, size

_CallId: TypeAlias = tuple[TaskId, int | None]
"""The task and the partition of a call."""

BACKOFF_S: Final = (1.0, 60.0)
"""The first and the longest pause before a retry."""

SLOW_FACTOR: Final = 10
SLOW_MIN_S: Final = 5.0
"""A call is logged as slow after ``SLOW_FACTOR`` times the median, but not before this time."""

SLOW_WITHOUT_PEERS_S: Final = 300.0
"""While no call of the stage has finished, a call is logged after this time."""

MEMORY_FACTOR: Final = 2
WARNINGS_MAX: Final = 10
"""The most calls that are logged for each stage and each cause (time or memory)."""

SILENT_GRACE_S: Final = 2.0
"""The extra time before a call times out if its worker sends no reports, as when the call holds the
interpreter lock. A late report might show that the call has only waited for its input."""


def excessive_bytes(memory_limit_bytes: int) -> int:
    """The resident size of a worker above which its running calls are logged."""
    return MEMORY_FACTOR * memory_limit_bytes + FIXED_PART_BYTES


class RunningCall(Struct, frozen=True):
    """A call of the user's code that has not returned."""

    partition: int | None
    """The partition that the call processes; None if the call is the whole task."""
    seconds: float = 0.0
    """How long the call has run, without the time to read its input and write its output."""
    stack: str = ""


class CallPolicy:
    """Tracks the failures and durations of one job's calls, and decides what follows from them."""

    def __init__(
        self, retries: int, timeout_s: float | None, memory_limit_bytes: int, rng: random.Random
    ) -> None:
        self.retries = retries
        self.timeout_s = timeout_s or math.inf
        self._memory_limit_bytes = memory_limit_bytes
        self._rng = rng
        self._failures: Counter[_CallId] = Counter()
        self._durations_s: dict[int, list[float]] = defaultdict(list)
        """For each stage, the mean call time of each finished task, in ascending order."""
        self._logged_calls: dict[tuple[int, str], set[_CallId]] = defaultdict(set)
        """The calls that have had a warning, by stage and cause."""

    def record_failure(self, task: TaskId, partition: int | None) -> tuple[int, float | None]:
        """Count a failure of a call.

        Returns the call's failures so far, and the seconds until its retry, or None for no retry.
        """
        self._failures[task, partition] += 1
        failures = self._failures[task, partition]
        if failures > self.retries:
            return failures, None
        return failures, backoff_s(failures - 1, *BACKOFF_S, self._rng)

    def record_duration(self, task: TaskId, mean_call_s: float) -> None:
        """Record the mean duration of the calls of a finished task."""
        bisect.insort(self._durations_s[task.stage], mean_call_s)

    def has_timed_out(self, call: RunningCall, silent_s: float) -> bool:
        """Whether ``call``, as reported ``silent_s`` seconds ago, has reached the timeout."""
        unreported_s = max(0.0, silent_s - SILENT_GRACE_S)
        return call.seconds + unreported_s >= self.timeout_s

    def warnings(self, task: TaskId, call: RunningCall, rss_bytes: int) -> Iterator[str]:
        """Yield the new warnings about a running call, each to follow its name: "is slow: …"."""
        median_s = None
        slow_s = SLOW_WITHOUT_PEERS_S
        if durations_s := self._durations_s[task.stage]:
            median_s = durations_s[len(durations_s) // 2]
            slow_s = SLOW_FACTOR * median_s
        if call.seconds >= max(SLOW_MIN_S, slow_s) and self._admit_warning(task, call, "time"):
            yield self._describe_slow_call(call, median_s)

        limit_bytes = self._memory_limit_bytes
        if rss_bytes > excessive_bytes(limit_bytes) and self._admit_warning(task, call, "memory"):
            yield (
                f"is running in a worker of {size(rss_bytes)}, far above the memory limit of "
                f"{size(limit_bytes)}: raise partitions or the limit"
            )

    def _describe_slow_call(self, call: RunningCall, median_s: float | None) -> str:
        others = "none has finished" if median_s is None else f"most take {duration(median_s)}"
        text = f"is slow: it has run for {duration(call.seconds)}, and of the other calls {others}"
        if self.timeout_s == math.inf:
            text += "; task_timeout_s would end it"
        return text

    def _admit_warning(self, task: TaskId, call: RunningCall, cause: str) -> bool:
        """Count a warning; return False if it is a repetition, or the stage has had enough."""
        logged_calls = self._logged_calls[task.stage, cause]
        call_id = (task, call.partition)
        if len(logged_calls) >= WARNINGS_MAX or call_id in logged_calls:
            return False
        logged_calls.add(call_id)
        return True
