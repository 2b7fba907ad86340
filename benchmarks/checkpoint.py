"""What checkpoints cost, and how long one takes when idle and when all windows are full."""

from __future__ import annotations

import shutil
import statistics
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.nexmark import EVENTS, EVENTS_QUICK, run_child
from benchmarks.process import Child
from benchmarks.settings import Settings

EVERY_SECOND, NONE = "Laminar flow, a checkpoint every second", "Laminar flow, none"
HOUR_S = 3600.0
TIMES = 40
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
    yield _cost(settings)
    yield _duration(settings, "Checkpoints behind slow operators", 8, 0.05)
    yield _duration(settings, "Checkpoints behind small windows", 1, 0.01)


def _cost(settings: Settings) -> Contest:
    events = EVENTS_QUICK if settings.quick else EVENTS
    times = 1 if settings.quick else TIMES
    bids = data.nexmark(settings.cache, events) / "bid.parquet"
    rows = times * data.rows_of(bids)
    source = settings.cache / "nexmark-again"
    shutil.rmtree(source, ignore_errors=True)
    (source / "bid").mkdir(parents=True)
    for time in range(times):
        (source / "bid" / f"{time:02}.parquet").hardlink_to(bids)
    run = partial(
        run_child, "laminar_flow:nexmark", rows, settings, query="sum", source=str(source)
    )
    return Contest(
        title="A checkpoint every second, and none",
        unit="rows/s",
        higher_is_better=True,
        groups=[
            [
                Contestant.afresh(EVERY_SECOND, run, ours=True),
                Contestant.afresh(NONE, partial(run, every_s=HOUR_S)),
            ]
        ],
        targets={(EVERY_SECOND, NONE): 0.95},
        remark=(
            f"Nexmark's sum of all bids for each auction, as above: {rows:,} rows, which are "
            f"{times} times the same, so that there are not ever more auctions."
        ),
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
                Contestant.afresh(name, partial(trial, *kind), ours=name == UNALIGNED)
                for name, kind in KINDS.items()
            ]
        ],
        targets={(UNALIGNED, IDLE): 0.1},
        remark=(
            "A job on two nodes in one process. Each sends as fast as it can into one exchange, "
            f"whose operators take {1000 * busy_s:g} ms for a batch of half a MiB; idle: nothing "
            "is sent. The time is from the announcement of a checkpoint until it is recorded. An "
            f"aligned barrier waits for all rows in the windows of {window_mib} MiB. An "
            "unaligned one overtakes them, and those that the last one had not overtaken are "
            "written."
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
        told = child.expect(STEP_TIMEOUT_SECONDS)["checkpoints"][WARM_CHECKPOINTS:]
    seconds, sizes = zip(*told, strict=True)
    return Sample(1000 * statistics.median(seconds), {"MiB": statistics.median(sizes) / MIB})
