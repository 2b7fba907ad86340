"""Saves: when the workers of a long run finish their files, for another run to resume from.

Invariant: a manifest names files that are on the disk, and all that is in them.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

import anyio.to_thread

from laminar.errors import OutputError
from laminar.io.read.plan import Plan
from laminar.io.target import File
from laminar.repartition.manifest import Manifest
from laminar.repartition.protocol import PlanRequest
from laminar.repartition.scheduler import Order, Scheduler

SHARE: Final = 1 / 16
"""Of the time that a run has taken, at least so much is between two saves: the longer it takes, the
larger its files get, and it never loses more than about that share."""


def next_save_s(now_s: float, every_s: float) -> float:
    """When to save after a save at ``now_s``; both since the start of the run."""
    return now_s + max(every_s, now_s * SHARE)


class Saves:
    """Of one run, begun at ``started`` by ``time.perf_counter``; ``save`` keeps a manifest."""

    def __init__(self, request: PlanRequest, started: float, save: Callable[[bytes], None]) -> None:
        self.rows = sum(file.rows for file in request.files)
        """How many are in the files of the manifest."""
        self._request = request
        self._save = save
        self._started = started
        self._due_s = request.spec.save_every_s if request.spec.has_saves else math.inf
        self._under_way = False

    async def next(
        self, plan: Plan, scheduler: Scheduler, files: Mapping[str, File]
    ) -> list[Order]:
        """What follows now: orders to save when it is time, and a manifest when all have.

        Raises :class:`~laminar.errors.OutputError` when that cannot be written.
        """
        now_s = time.perf_counter() - self._started
        if self._due_s <= now_s:
            self._due_s, self._under_way = math.inf, True
            return scheduler.save()
        if self._under_way and scheduler.all_saved:
            self._under_way = False
            if files:
                request = replace(self._request, files=tuple(files.values()))
                manifest = Manifest.of(request, plan, scheduler.in_files, scheduler.rows)
                before, self.rows = self.rows, sum(file.rows for file in files.values())
                try:
                    await anyio.to_thread.run_sync(self._save, manifest.encode())
                except OutputError:  # but not when this is cancelled: it is written all the same
                    self.rows = before
                    raise
            now_s = time.perf_counter() - self._started
            self._due_s = next_save_s(now_s, self._request.spec.save_every_s)
        return []
