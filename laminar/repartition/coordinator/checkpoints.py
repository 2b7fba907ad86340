"""Resume checkpoints: the workers of a long run periodically finish their files.

Invariant: a manifest lists only durable files, and accounts for every row in them.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

import anyio.to_thread

from laminar.batch.planner.request import PlanRequest
from laminar.errors import OutputError
from laminar.io.read.plan import Plan
from laminar.io.target import File
from laminar.repartition.manifest import Manifest
from laminar.repartition.scheduler import Order, Scheduler

SHARE: Final = 1 / 16
"""Minimum interval between checkpoints, as a fraction of the elapsed time. Files grow as a run gets
longer, and a failure loses at most about this fraction of the work."""


def next_checkpoint_s(now_s: float, every_s: float) -> float:
    """The time of the checkpoint after one at ``now_s``, both in seconds since the run started."""
    return now_s + max(every_s, now_s * SHARE)


class ResumeCheckpoints:
    """Schedules the resume checkpoints of a run.

    ``started`` is its start time by ``time.perf_counter``; ``save`` stores a manifest.
    """

    def __init__(self, request: PlanRequest, started: float, save: Callable[[bytes], None]) -> None:
        self.rows = sum(file.rows for file in request.files)
        """Rows in the files that the manifest lists."""
        self._saved_files = len(request.files)
        self._request = request
        self._save = save
        self._started = started
        self._due_s = request.spec.save_every_s if request.spec.has_checkpoints else math.inf
        self._in_progress = False

    async def next(
        self, plan: Plan, scheduler: Scheduler, files: Mapping[str, File]
    ) -> list[Order]:
        """Start a checkpoint if one is due; write the manifest once all workers have completed it.

        Raises :class:`~laminar.errors.OutputError` if the manifest cannot be written.
        """
        now_s = time.perf_counter() - self._started
        if self._due_s <= now_s:
            if self._request.spec.seed is None:
                self._due_s, self._in_progress = math.inf, True
                return scheduler.start_checkpoint()
            # A random shuffle finishes whole shards, and reports them without being asked.
            self._in_progress = len(files) > self._saved_files
        if self._in_progress and scheduler.checkpoint_complete:
            self._in_progress = False
            self._saved_files = len(files)
            if files:
                request = replace(self._request, files=tuple(files.values()))
                manifest = Manifest.of(request, plan, scheduler.in_files, scheduler.rows)
                before, self.rows = self.rows, sum(file.rows for file in files.values())
                try:
                    await anyio.to_thread.run_sync(self._save, manifest.encode())
                except OutputError:  # not on cancellation: the write still completes
                    self.rows = before
                    raise
            now_s = time.perf_counter() - self._started
            self._due_s = next_checkpoint_s(now_s, self._request.spec.save_every_s)
        return []
