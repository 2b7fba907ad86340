"""What watermarks and barriers add to the CPU time of an exchange of small batches."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.errors import ChildError
from benchmarks.exchange import mesh
from benchmarks.exchange.cases import UNIT
from benchmarks.exchange.inputs import SHAPES, Input
from benchmarks.exchange.mesh import ASYNC, BLOCKING
from benchmarks.settings import Settings

BATCH_ROWS = 1024
PASSES = 5
BARRIER_SECONDS, BARRIER_SECONDS_QUICK = 1.0, 0.01
COST_MAX = 1.25
"""The CPU time with watermarks and barriers, over that without."""
BARRIERS = "barriers aligned"
METHOD = f"""\
The method is that of the [cost by batch size](#cost-by-batch-size), in batches of {BATCH_ROWS:,}
rows. Each process sends its batches {PASSES} times, so that a trial spans barriers. A *marked*
exchange has a rising watermark after every batch, and a barrier each second; every process must
receive the last watermark. A ratio of 0.8 means that they add a quarter to the CPU time."""


def contests(settings: Settings) -> Iterator[Contest]:
    """One for each shape."""
    marked = {name: f"{name}, marked" for name in (ASYNC, BLOCKING)}
    for shape in SHAPES:
        start = partial(trials, settings, Input(shape, BATCH_ROWS))
        groups = [
            [
                Contestant(ours, partial(start, name, marked=True), ours=True),
                Contestant(name, partial(start, name, marked=False)),
            ]
            for name, ours in marked.items()
        ]
        targets = {(ours, name): 1 / COST_MAX for name, ours in marked.items()}
        yield Contest(f"Watermarks and barriers: {shape}", UNIT, False, groups, targets)


@contextmanager
def trials(settings: Settings, rows: Input, name: str, *, marked: bool) -> Iterator[Trial]:
    """Those of one interface."""
    barrier_s = BARRIER_SECONDS_QUICK if settings.quick else BARRIER_SECONDS

    def trial() -> Sample:
        batches = PASSES * nodes.batches
        done = nodes.run(batches, barrier_s=barrier_s if marked else None)
        if marked and any(report["watermark"] != batches - 1 for report in done.reports):
            raise ChildError(f"watermark {batches - 1} has not reached every process")
        return Sample(done.cpu_per_gib, {BARRIERS: min(len(it["aligned"]) for it in done.reports)})

    with mesh.connected(settings, name, rows) as nodes:
        yield trial
