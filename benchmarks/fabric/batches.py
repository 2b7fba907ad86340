"""The cost of inserting small batches into many partitions."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count

import pyarrow as pa

import laminar
from benchmarks.contest import Contest, Contestant, Measure, Sample, Trial
from benchmarks.fabric.rows import COLLECTIVE, KEY, RETAINED, Tally, check_delivery, numbered
from benchmarks.settings import Settings

ROWS, ROWS_QUICK = 1 << 21, 1 << 15
SMALL_ROWS = 2048
PARTITIONS = 1024
SMALL, LARGE = f"batches of {SMALL_ROWS:,} rows", "one batch"
WRITING = "of which writing"
METHOD = f"""\
One blocking node partitions {ROWS:,} rows of 64 bytes in memory, and reads each partition
separately. `node.shuffle` gets one `insert` per batch, and `write_shuffle` an iterator. The figures
are the CPU time of the process. Row counts and key sums are checked."""


def contests(settings: Settings) -> Iterator[Contest]:
    """One for each kind of shuffle."""
    rows = ROWS_QUICK if settings.quick else ROWS
    for kind in (COLLECTIVE, RETAINED):
        small = Contestant(SMALL, partial(_trials, kind, rows, SMALL_ROWS), ours=True)
        yield Contest(
            title=f"Small batches into {PARTITIONS:,} partitions: {kind}",
            unit="ns per row",
            higher_is_better=False,
            groups=[[small, Contestant(LARGE, partial(_trials, kind, rows, rows))]],
            targets={(SMALL, LARGE): 0.5},
            measures=[Measure(WRITING)],
        )


@contextmanager
def _trials(kind: str, rows: int, batch_rows: int) -> Iterator[Trial]:
    batches = [numbered(number, batch_rows) for number in range(rows // batch_rows)]
    options, epochs = {"by": KEY, "partitions": PARTITIONS}, count()

    @contextmanager
    def collective() -> Iterator[Iterator[pa.RecordBatchReader]]:
        with node.shuffle("rows", nodes=[node.id], epoch=next(epochs), **options) as shuffle:
            for batch in batches:
                shuffle.insert(batch)
            shuffle.finish()
            yield (reader for _, reader in shuffle)

    @contextmanager
    def retained() -> Iterator[Iterator[pa.RecordBatchReader]]:
        output = node.write_shuffle("rows", iter(batches), **options)
        yield (node.read_shuffle(output, partition) for partition in range(PARTITIONS))
        node.drop_shuffle("rows")

    def trial() -> Sample:
        started = time.process_time()
        with collective() if kind == COLLECTIVE else retained() as readers:
            writing = time.process_time() - started
            received = [batch for reader in readers for batch in reader]
        seconds = time.process_time() - started
        check_delivery(Tally().add(batches), Tally().add(received))
        return Sample(seconds * 1e9 / rows, {WRITING: writing * 1e9 / rows})

    with laminar.connect(laminar.NodeConfig("a")) as node:
        yield trial
