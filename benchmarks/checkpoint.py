"""What checkpoints cost, and how long one takes when idle and when all windows are full."""

from __future__ import annotations

import shutil
import statistics
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.process import Child
from benchmarks.settings import Settings
from benchmarks.streaming.engines import OURS, Engines, Task

EVERY_SECOND, NONE = "checkpoint every second", "final checkpoint only"
HOUR_S = 3600.0
TASK = Task("sum", 60_000_000)
CHECKPOINTS, CHECKPOINTS_QUICK = 10, 3
WARM_CHECKPOINTS = 2
STEP_TIMEOUT_SECONDS = 120.0
MIB = 1 << 20
IDLE, UNALIGNED = "Laminar, idle", "Laminar, windows full, unaligned"
KINDS = {
    UNALIGNED: (True, True),
    IDLE: (False, False),
    "Laminar, windows full, aligned": (True, False),
}
"""Whether the windows are full, and whether barriers overtake."""


def contests(settings: Settings) -> Iterator[Contest]:
    """What checkpoints cost, and how long they take."""
    with Engines(settings) as engines:
        yield _cost(engines)
    yield _duration(settings, "Checkpoint duration with slow operators", 8, 0.05)
    yield _duration(settings, "Checkpoint duration with small windows", 1, 0.01)


def _cost(engines: Engines) -> Contest:
    often = engines.contestant(OURS, TASK)
    once = engines.contestant(OURS, TASK, checkpoint_every_s=HOUR_S)
    return Contest(
        title="Checkpoint overhead",
        unit="M rows/s",
        higher_is_better=True,
        groups=[[replace(often, name=EVERY_SECOND), replace(once, name=NONE, ours=False)]],
        targets={(EVERY_SECOND, NONE): 0.95},
        remark=f"The running sum of {TASK.rows:,} Nexmark bids, checked against DuckDB.",
        warm_ups=0,
    )


def _duration(settings: Settings, title: str, window_mib: int, busy_s: float) -> Contest:
    trial = partial(_trial, settings, window_mib * MIB, busy_s)
    return Contest(
        title=title,
        unit="ms, p50",
        higher_is_better=False,
        groups=[
            [
                Contestant.from_trial(name, partial(trial, *kind), ours=name == UNALIGNED)
                for name, kind in KINDS.items()
            ]
        ],
        targets={(UNALIGNED, IDLE): 0.1},
        remark=(
            "Two nodes in one process saturate an exchange whose operators take "
            f"{1000 * busy_s:g} ms per 0.5 MiB batch; when idle, they send nothing. Timed from the "
            "trigger of a checkpoint to its commit. An aligned barrier waits for the rows in the "
            f"{window_mib} MiB flow-control windows; an unaligned barrier overtakes them, and they "
            "are stored with the checkpoint."
        ),
        repeats=min(settings.repeats, 3),
        warm_ups=0,
    )


def _trial(
    settings: Settings, window_bytes: int, busy_s: float, full: bool, unaligned: bool
) -> Sample:
    folder = settings.scratch / "checkpoints"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    count = CHECKPOINTS_QUICK if settings.quick else CHECKPOINTS
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        child = Child(
            "laminar_checkpoint:durations",
            settings.logs,
            folder=str(folder),
            checkpoints=WARM_CHECKPOINTS + count,
            full=full,
            window_bytes=window_bytes,
            busy_s=busy_s,
            unaligned=unaligned,
        )
        stack.callback(child.stop)
        measured = child.expect(STEP_TIMEOUT_SECONDS)["checkpoints"][WARM_CHECKPOINTS:]
    seconds, sizes = zip(*measured, strict=True)
    return Sample(1000 * statistics.median(seconds), {"MiB": statistics.median(sizes) / MIB})
