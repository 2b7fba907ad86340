"""One case of :mod:`benchmarks.exchange.cost` at ten times the size."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from benchmarks.contest import Contest, Sample, Trial
from benchmarks.exchange import mesh
from benchmarks.exchange.cases import against_flight
from benchmarks.exchange.inputs import LINEITEM, Input
from benchmarks.settings import Settings

ROWS = Input(LINEITEM, 8192)
PASSES = 10
GROWTH = f"over the cost at {ROWS.mib} MiB"
METHOD = f"""\
The method is that of the [cost by batch size](#cost-by-batch-size), but each process sends its
batches {PASSES} times in one exchange. Each trial first runs an exchange of the usual size, for
comparison. The two contestants that keep the rows hold 5 GiB each."""


def contests(settings: Settings) -> Iterator[Contest]:
    """The one contest."""
    title = f"{PASSES * ROWS.mib:,} MiB per process: {ROWS.shape} in batches of {ROWS.batch_rows:,}"
    yield against_flight(title, partial(_trials, settings))


@contextmanager
def _trials(settings: Settings, name: str) -> Iterator[Trial]:
    def trial() -> Sample:
        usual = nodes.run(nodes.batches).cpu_per_gib
        large = nodes.run(PASSES * nodes.batches).cpu_per_gib
        return Sample(large, {GROWTH: large / usual})

    with mesh.connected(settings, name, ROWS) as nodes:
        nodes.run(PASSES * nodes.batches)
        yield trial
