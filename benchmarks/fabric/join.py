"""The join of the examples, against the shuffles of the schedulers that run it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

import duckdb

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.parquet import TRIAL_TIMEOUT_SECONDS, scaled
from benchmarks.process import Child, ChildError
from benchmarks.settings import Settings
from examples.tpch_join import COLUMNS, PARTITIONS, SPLITS

QUERY = """
    select o_orderpriority, l_shipmode, count(*), sum(l_quantity)
    from read_parquet($orders) o join read_parquet($lineitem) l on o_orderkey = l_orderkey
    group by all order by all
"""
METHOD = f"""\
`examples/tpch_join.py` joins two columns of orders to three of lineitem, and aggregates the result
into 35 rows, which are compared with DuckDB's. Each contestant has a warm cluster of two workers,
reads each Parquet file in the same {SPLITS} splits, and shuffles both tables into
{PARTITIONS} partitions. The time covers reading, shuffling, joining and aggregating, so it also
reflects the join engine, which is polars in the example. The peers read quantities as floats,
because pandas is slow with decimals. Laminar's nodes share a key, so that, like the peers, they do
not validate the values that they receive."""
PEERS = {
    "Dask": ("Dask P2P merge", "Dask uses pandas. Its shuffle files stay in the page cache."),
    "Ray": (
        "Ray Data join",
        "Ray Data shuffles without compression, and its blocks are aggregated by polars.",
    ),
}


def contests(settings: Settings) -> Iterator[Contest]:
    """One for each scheduler."""
    scale = scaled(settings, 1)
    for scheduler, (peer, remark) in PEERS.items():
        ours = f"Laminar in {scheduler} tasks"
        start = partial(trials, settings, scheduler)
        group = [
            Contestant(ours, partial(start, ours=True), ours=True),
            Contestant(peer, partial(start, ours=False)),
        ]
        yield Contest(
            title=f"Join in {scheduler} tasks: orders and lineitem SF {scale:g}",
            unit="seconds",
            higher_is_better=False,
            groups=[group],
            targets={(ours, peer): 3},
            remark=remark,
        )


@contextmanager
def trials(
    settings: Settings, scheduler: str, *, ours: bool, inside: Sequence[str] = ()
) -> Iterator[Trial]:
    """Start a cluster, and yield one checked join; ``inside`` prefixes the driver's command."""
    scale = scaled(settings, 1)
    tables = {
        name: str(data.tpch(settings.cache, name, scale) / f"{name}.parquet") for name in COLUMNS
    }
    with duckdb.connect() as database:
        expected = list(map(list, database.execute(QUERY, tables).fetchall()))

    def trial() -> Sample:
        child.send(join=True)
        report = child.expect(TRIAL_TIMEOUT_SECONDS)
        if report["rows"] != expected:
            raise ChildError(f"the join returned {report['rows']}, expected {expected}")
        return Sample(report["seconds"])

    job = {"scheduler": scheduler, "ours": ours, "tables": tables, "scratch": str(settings.scratch)}
    child = Child("task_joins:serve", settings.logs, inside=inside, **job)
    try:
        child.expect(TRIAL_TIMEOUT_SECONDS)
        yield trial
    finally:
        child.stop()
