"""The driver of a job on a large cluster: its CPU time and memory."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.peers.simulated_tasks import STAGES_PER_LOSS, THREADS
from benchmarks.process import Child
from benchmarks.settings import Settings

TIMEOUT_SECONDS = 900

METHOD = f"""\
The production driver, with its scheduler, messages and handles, runs against simulated workers of
{THREADS} threads, whose own time is subtracted. Each stage reads all outputs of the one before,
and has as many partitions as tasks. A worker is lost in every {STAGES_PER_LOSS}th stage."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Without a warm-up, because a trial has its own process."""
    workers, stages, tasks = (10, 3, 40) if settings.quick else (250, 100, 1000)
    trial = partial(_trial, settings, workers=workers, stages=stages, tasks=tasks)
    yield Contest(
        title=f"{workers} workers, {stages} stages of {tasks:,} tasks",
        unit="CPU seconds",
        higher_is_better=False,
        groups=[[Contestant.from_trial("Laminar", trial, ours=True)]],
        warm_ups=0,
    )


def _trial(settings: Settings, **size: int) -> Sample:
    child = Child("simulated_tasks:run", settings.logs, **size)
    try:
        report = child.expect(TIMEOUT_SECONDS)
    finally:
        child.stop()
    return Sample(report["seconds"], {"MiB": report["bytes"] / 2**20, "retries": report["retries"]})
