"""Accumulates the statistics of one stage as its tasks end, and detects a hot key. Pure."""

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
"""A key is hot if it has at least ``HOT_SHARE`` of the sampled rows, ``HOT_SAMPLE_MIN`` sampled
rows, and ``HOT_FACTOR`` times the rows of the rarest key in the samples."""

KEYS_MAX: Final = 1000
"""The number of most frequent keys that a stage keeps whenever it has counted twice as many."""


class KeySample(NamedTuple):
    """The number of sampled rows, and the most frequent keys among them, as text."""

    rows: int = 0
    keys: Mapping[str, int] = {}


class TaskResult(NamedTuple):
    """The size of an attempt's output, and the spilled bytes that the attempt reported.

    Attempts on one worker share their buffers. An attempt reports all that its job has spilled
    there since the last report, so only the sum over many attempts is meaningful.
    """

    rows: int
    size_bytes: int
    spilled_bytes: int = 0


class StageRecord:
    """The running totals of one stage.

    ``planned`` has the fields that are known at the start. ``name_of`` describes a task to users.
    """

    def __init__(self, planned: StageProgress, name_of: Callable[[int], str]) -> None:
        self.ended_s: float | None = None
        self._planned = planned
        self._name_of = name_of
        self._first_attempt_s = math.inf
        self._started_tasks: set[int] = set()
        self._results: dict[int, tuple[TaskResult, float]] = {}
        """The latest result of each finished task, and the seconds that it took."""
        self._rows = 0
        self._size_bytes = 0
        self._spilled_bytes = 0
        self._retries = 0
        self._times = TaskTimes()
        self._lost_s = 0.0
        self._durations_s: list[float] = []
        """The durations of the finished attempts, in ascending order."""
        self._longest = (0.0, 0)
        """The duration and the task of the longest finished attempt."""
        self._sampled_rows = 0
        self._rows_by_key: Counter[str] = Counter()

    def record_start(self, task: int, now: float) -> bool:
        """Record the start of an attempt of ``task``; return whether it is a retry."""
        self._first_attempt_s = min(self._first_attempt_s, now)
        is_retry = task in self._started_tasks
        if is_retry:
            self._retries += 1
        self._started_tasks.add(task)
        return is_retry

    def record_result(self, task: int, result: TaskResult, times: TaskTimes) -> None:
        """Add the result of ``task``. An earlier result is replaced, and its time is lost."""
        if task in self._results:
            earlier_result, earlier_s = self._results[task]
            self._rows -= earlier_result.rows
            self._size_bytes -= earlier_result.size_bytes
            self._lost_s += earlier_s
        seconds = times.total
        self._results[task] = (result, seconds)
        self._rows += result.rows
        self._size_bytes += result.size_bytes
        self._spilled_bytes += result.spilled_bytes
        self._times = self._times.plus(times)
        bisect.insort(self._durations_s, seconds)
        self._longest = max(self._longest, (seconds, task))

    def add_lost_time(self, seconds: float) -> None:
        """Count time that gave no result: a failed attempt, or the backoff before a retry."""
        self._lost_s += seconds

    def add_sample(self, sample: KeySample) -> None:
        """Count the sampled keys of a task's output."""
        self._sampled_rows += sample.rows
        self._rows_by_key.update(sample.keys)
        if len(self._rows_by_key) > 2 * KEYS_MAX:
            self._rows_by_key = Counter(dict(self._rows_by_key.most_common(KEYS_MAX)))

    def snapshot(self, now: float) -> StageProgress:
        """The stage's statistics at time ``now``."""
        started_s = self._planned.started_s
        end_s = now if self.ended_s is None else self.ended_s
        wait_ended_s = min(self._first_attempt_s, self.ended_s or now)
        longest_s, longest_task = self._longest
        median_s = 0.0
        longest_name = ""
        if self._durations_s:
            median_s = self._durations_s[(len(self._durations_s) - 1) // 2]
            longest_name = self._name_of(longest_task)
        hot_key, hot_key_share = self._hot_key()
        return replace(
            self._planned,
            seconds=end_s - started_s,
            waiting_s=wait_ended_s - started_s,
            is_finished=self.ended_s is not None,
            tasks_finished=len(self._results),
            rows=self._rows,
            size_bytes=self._size_bytes,
            spilled_bytes=self._spilled_bytes,
            retries=self._retries,
            median_s=median_s,
            largest_s=longest_s,
            largest_task=longest_name,
            reading_s=self._times.reading,
            fetching_s=self._times.fetching,
            computing_s=self._times.computing,
            writing_s=self._times.writing,
            store_wait_s=self._times.store_wait,
            lost_s=self._lost_s,
            hot_key=hot_key,
            hot_key_share=hot_key_share,
        )

    def _hot_key(self) -> tuple[str, float]:
        """The hot key and its share of the sampled rows; ``("", 0.0)`` if no key is hot."""
        if not self._rows_by_key:
            return "", 0.0
        [(key, rows)] = self._rows_by_key.most_common(1)
        threshold = max(HOT_SAMPLE_MIN, HOT_SHARE * self._sampled_rows)
        if len(self._rows_by_key) > 1:
            rarest_key_rows = min(self._rows_by_key.values())
            threshold = max(threshold, HOT_FACTOR * rarest_key_rows)
        if rows < threshold:
            return "", 0.0
        return key, rows / self._sampled_rows
