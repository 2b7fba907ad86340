"""Queries that Laminar corrects, against DataFusion on the same text: CPU seconds."""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

import laminar
from benchmarks import data
from benchmarks.batch.sql import OURS, expected_rows, same_rows
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.errors import ChildError
from benchmarks.parquet import scaled
from benchmarks.process import own_cpu_seconds
from benchmarks.settings import Settings

PEER = "DataFusion"
COST_MAX = 3
WIDE_COLUMNS, WIDE_ROWS = 200, 20_000

COUNTED = (
    *("l_orderkey", "l_partkey", "l_suppkey", "o_custkey", "l_quantity", "l_discount", "l_tax"),
    *("l_shipdate", "o_orderdate", "l_shipmode", "l_shipinstruct", "o_clerk"),
)
BRANCHES = " union all ".join(f"select * from wide where c1 > {number}" for number in range(50))
QUERIES = {
    "Twelve distinct counts on a join": f"""
        select o_orderpriority, {", ".join(f"count(distinct {column})" for column in COUNTED)}
        from lineitem join orders on l_orderkey = o_orderkey group by 1 order by 1""",
    "A moving average of 90 rows": """
        select sum(average) from (
            select avg(l_extendedprice::double) over (
                partition by l_suppkey order by l_orderkey, l_linenumber rows 89 preceding
            ) as average from lineitem)""",
    "50 unions of a wide table": f"select c0, sum(c2) from ({BRANCHES}) group by 1 order by 1",
}

METHOD = f"""\
Laminar rewrites these queries, for bounded memory, exact sliding sums and sums that cannot
overflow. DataFusion runs them as they are, in one process and without a memory limit. The tables
are those of TPC-H, and one of {WIDE_COLUMNS} columns with {WIDE_ROWS:,} rows per unit of scale. The
value is the CPU time of all processes for planning and running the query, in a new context with
two workers or a new session. Results are compared with DuckDB's."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Each query at two sizes."""
    for number, (title, query) in enumerate(QUERIES.items()):
        for size in (1, 10):
            scale = scaled(settings, size)
            trial = partial(_trial, settings, scale, number, query)
            group = [
                Contestant.from_trial(name, partial(trial, name), ours=name == OURS)
                for name in (OURS, PEER)
            ]
            yield Contest(
                f"{title}, SF {scale:g}",
                "CPU seconds",
                higher_is_better=False,
                groups=[group],
                targets={(OURS, PEER): 1 / COST_MAX},
                warm_ups=0,
                repeats=None if size == 1 else 1,
            )


def _trial(settings: Settings, scale: float, number: int, query: str, engine: str) -> Sample:
    tables = {name: str(data.tpch(settings.cache, name, scale)) for name in ("lineitem", "orders")}
    tables["wide"] = _wide_table(settings, scale)
    result, seconds = (run_laminar if engine == OURS else run_datafusion)(query, tables)
    answer = settings.cache / f"corrections-answer-{number}-sf{scale:g}.pickle"
    rows = [tuple(row.values()) for row in result.to_pylist()]
    if not same_rows(rows, expected_rows(query, tables, answer)):
        raise ChildError("the result differs from DuckDB's")
    return Sample(seconds)


def run_laminar(query: str, tables: dict[str, str]) -> tuple[pa.Table, float]:
    with laminar.Context(tables, workers=2) as context:
        before = own_cpu_seconds()
        return context.sql(query).read_all(), own_cpu_seconds() - before


def run_datafusion(query: str, tables: dict[str, str]) -> tuple[pa.Table, float]:
    from datafusion import SessionContext

    session = SessionContext()
    for name, folder in tables.items():
        session.register_parquet(name, folder)
    before = time.process_time()
    return session.sql(query).to_arrow_table(), time.process_time() - before


def _wide_table(settings: Settings, scale: float) -> str:
    path = settings.cache / f"wide-sf{scale:g}" / "0.parquet"
    if not path.exists():
        values = np.random.default_rng(0).integers(0, 1000, (WIDE_COLUMNS, int(WIDE_ROWS * scale)))
        path.parent.mkdir(parents=True, exist_ok=True)
        pq.write_table(pa.table({f"c{at}": column for at, column in enumerate(values)}), path)
    return str(path.parent)
