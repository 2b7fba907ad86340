"""The figures of one stage, as its tasks end. Pure."""

from __future__ import annotations

import bisect
import math
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from laminar.batch.summary import StageProgress
from laminar.support.task_times import TaskTimes

HOT_SHARE: Final = 0.1
HOT_SAMPLE_MIN: Final = 10
HOT_FACTOR: Final = 3
"""A hot key also has this multiple of the rows of the rarest key that the samples name."""

KEYS_MAX: Final = 1000


class KeySample(NamedTuple):
    """The number of sampled rows, and the most frequent keys among them, as text."""

    rows: int = 0
    keys: Mapping[str, int] = {}


class TaskResult(NamedTuple):
    """What an attempt has produced."""

    rows: int
    size_bytes: int
    spilled_bytes: int = 0


class StageRecord:
    """``planned`` has what is known at its start. ``name_of`` describes a task to the user."""

    def __init__(self, planned: StageProgress, name_of: Callable[[int], str]) -> None:
        self.planned, self._name_of = planned, name_of
        self.ended_s: float | None = None
        self._first_s = math.inf
        self._started: set[int] = set()
        self._results: dict[int, tuple[TaskResult, float]] = {}
        self._totals: Counter[str] = Counter()
        self._times, self._lost_s = TaskTimes(), 0.0
        self._seconds: list[float] = []
        self._largest = 0.0, 0
        self._sampled_rows, self._keys = 0, Counter[str]()

    def started(self, task: int, now: float) -> bool:
        """Returns whether it is a retry."""
        self._first_s = min(self._first_s, now)
        self._totals["retries"] += (is_retry := task in self._started)
        self._started.add(task)
        return is_retry

    def finished(self, task: int, result: TaskResult, times: TaskTimes) -> None:
        """The result replaces an earlier one of the task."""
        earlier, earlier_s = self._results.get(task, (TaskResult(0, 0), 0.0))
        self._results[task] = result, times.total
        self._totals["rows"] += result.rows - earlier.rows
        self._totals["size_bytes"] += result.size_bytes - earlier.size_bytes
        self._totals["spilled_bytes"] += result.spilled_bytes
        self._lost_s += earlier_s
        self._times = self._times.plus(times)
        bisect.insort(self._seconds, times.total)
        self._largest = max(self._largest, (times.total, task))

    def failed(self, seconds: float) -> None:
        """An attempt has run for so long without a result."""
        self._lost_s += seconds

    def sampled(self, sample: KeySample) -> None:
        """Add the keys of a task's output."""
        self._sampled_rows += sample.rows
        self._keys.update(sample.keys)
        if len(self._keys) > 2 * KEYS_MAX:
            self._keys = Counter(dict(self._keys.most_common(KEYS_MAX)))

    def at(self, now: float) -> StageProgress:
        """The figures so far."""
        largest_s, largest = self._largest
        hot_key, hot_share = self._hot_key()
        return replace(
            self.planned,
            seconds=(now if self.ended_s is None else self.ended_s) - self.planned.started_s,
            waiting_s=min(self._first_s, self.ended_s or now) - self.planned.started_s,
            is_finished=self.ended_s is not None,
            tasks_finished=len(self._results),
            rows=self._totals["rows"],
            size_bytes=self._totals["size_bytes"],
            spilled_bytes=self._totals["spilled_bytes"],
            retries=self._totals["retries"],
            median_s=self._seconds[(len(self._seconds) - 1) // 2] if self._seconds else 0.0,
            largest_s=largest_s,
            largest_task=self._name_of(largest) if self._seconds else "",
            reading_s=self._times.reading,
            fetching_s=self._times.fetching,
            computing_s=self._times.computing,
            writing_s=self._times.writing,
            store_wait_s=self._times.store_wait,
            lost_s=self._lost_s,
            hot_key=hot_key,
            hot_key_share=hot_share,
        )

    def _hot_key(self) -> tuple[str, float]:
        for key, rows in self._keys.most_common(1):
            rarest = min(self._keys.values()) if len(self._keys) > 1 else 0
            if rows >= max(HOT_SAMPLE_MIN, HOT_SHARE * self._sampled_rows, HOT_FACTOR * rarest):
                return key, rows / self._sampled_rows
        return "", 0.0
