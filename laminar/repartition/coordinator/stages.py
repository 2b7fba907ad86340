"""Presents a shuffle as two stages of tasks, like any other job. Pure.

A task of the first stage is one read, whose rows the workers write as they arrive. A task of the
second is one worker's writing of the rows that it still holds at the end.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from laminar.batch.report.progress import Progress
from laminar.batch.report.stage_record import KeySample, TaskResult
from laminar.batch.request.spec import JobSpec
from laminar.batch.scheduling.stages import TaskId
from laminar.batch.summary import StageProgress
from laminar.io.target import File
from laminar.repartition.protocol import Done, Finished
from laminar.repartition.scheduler import Read
from laminar.support.task_times import TaskTimes

READING: Final = 1
FINISHING: Final = 2


class ShuffleStages:
    """Times are seconds since the start of the job. The attempt of a read has its number."""

    def __init__(self, spec: JobSpec) -> None:
        self.progress, self._spec = Progress(), spec
        self._running: dict[int, set[int]] = defaultdict(set)
        self._finishing: dict[int, tuple[int, float]] = {}
        """By worker: its attempt in the second stage, and the start of that."""
        self._finishes = 0

    def planned(self, reads: int, now: float) -> None:
        """The first stage starts."""
        description = f"input → hash by {', '.join(self._spec.by)}"
        if self._spec.seed is not None:
            description = "input → random order"
        self.progress.stage_added(StageProgress(READING, description, tasks=reads, started_s=now))

    def read_assigned(self, worker: int, read: Read, now: float) -> None:
        """The read may wait on its worker."""
        self._running[worker].add(read.number)
        self.progress.attempt_started(read.number, worker, TaskId(READING, read.split), now)

    def read_done(self, worker: int, done: Done, now: float) -> None:
        """All its rows are sent."""
        self._running[worker].discard(done.read)
        result = TaskResult(done.rows, done.size_bytes)
        self.progress.attempt_finished(done.read, result, done.times, now)

    def interrupted(self, worker: int, now: float, *, is_lost: bool) -> None:
        """The worker is lost, or others take over its reads."""
        for attempt in self._running.pop(worker, ()):
            self.progress.attempt_ended(
                attempt, "failed" if is_lost else "cancelled", now, is_lost=is_lost
            )

    def finishing(self, worker: int, now: float) -> None:
        """The worker has all its rows."""
        if not self._finishes:
            stage = StageProgress(FINISHING, "stage 1 → files", inputs=(READING,), started_s=now)
            self.progress.stage_added(replace(stage, tasks=self._spec.workers), "worker {}".format)
        self._finishes += 1
        self._finishing[worker] = -self._finishes, now
        self._running[worker].add(-self._finishes)
        self.progress.stage_completed(READING, now)
        self.progress.attempt_started(-self._finishes, worker, TaskId(FINISHING, worker), now)

    def finished(self, worker: int, report: Finished, files: Iterable[File], now: float) -> None:
        """``files`` are all that the worker has written."""
        attempt, started_s = self._finishing.pop(worker)
        sizes = [(file.rows, file.size_bytes) for file in files]
        result = TaskResult(sum(rows for rows, _ in sizes), sum(size for _, size in sizes))
        times = TaskTimes(writing=now - started_s)
        self.progress.attempt_finished(attempt, result, times, now)
        if self._spec.partitions > 1:
            self.progress.sampled(READING, KeySample(report.sampled_rows, report.sampled_keys))
        if not self._finishing:
            self.progress.stage_completed(FINISHING, now)
