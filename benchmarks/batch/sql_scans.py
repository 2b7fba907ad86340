"""Queries for which Laminar turns off or corrects a feature of DataFusion: CPU seconds."""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from benchmarks import data
from benchmarks.batch.sql import OURS, expected_rows, same_rows
from benchmarks.batch.sql_corrections import COST_MAX, PEER, run_datafusion, run_laminar
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.errors import ChildError
from benchmarks.parquet import scaled
from benchmarks.peers.sql import CORES, rows_of
from benchmarks.settings import Settings

FILE_ROWS = 500_000
ROW_GROUP_ROWS = 100_000
FILES_PER_SCALE = 4
NUMBER_COLUMNS = 30
ALLOWANCE_S = 1
OVER_LIMIT = f"queries above {COST_MAX} times {PEER}'s CPU plus {ALLOWANCE_S} s"

SUMS = ", ".join(f"sum(n0 + {number})" for number in range(90))
QUERIES = {
    "newest rows": "select * from events order by time desc limit 10",
    "newest matching rows": "select * from events where n1 < 100 order by time desc limit 10",
    "best scores": "select * from events order by score desc limit 10",
    "selective filter": "select * from events where visitor = 4242 order by time",
    "latest match": "select max(time) from events where url like '%42%'",
    "extreme floats": "select min(score), max(score) from events",
    "latest visitors": "select visitor, max(time) from events group by 1 order by 2 desc limit 10",
    "first ranks": "select time, rank() over (order by time) from events order by time limit 10",
    "one field": "select max(details['size']) from events where n1 < 500",
    "small join": """
        select sum(n2) from events
        join (select day from events where n0 + n1 + n2 < 30 and day < 3) few using (day)""",
    "distinct groups": "select count(*) from (select distinct visitor, n0 from events)",
    "90 sums": f"select {SUMS} from events",
}

METHOD = f"""\
Each query needs a feature of DataFusion that Laminar turns off or corrects, such as dynamic filters
and unchecked sums. The table has {FILES_PER_SCALE * FILE_ROWS:,} rows per unit of scale,
in order of time, with
{NUMBER_COLUMNS + 6} columns. The values are the CPU time of all processes, for each query in a new
context with two workers or in a new session. Results are compared with DuckDB's."""


def contests(settings: Settings) -> Iterator[Contest]:
    """All queries at two sizes. The peer runs first, because it sets the limit of each query."""
    for size in (1, 10):
        scale = scaled(settings, size)
        trial = partial(_trial, settings, scale, {})
        group = [
            Contestant.from_trial(name, partial(trial, name), ours=name == OURS)
            for name in (PEER, "DuckDB", OURS)
        ]
        yield Contest(
            f"Selective queries on a wide table, SF {scale:g}",
            "CPU seconds",
            higher_is_better=False,
            groups=[group],
            ceilings={OVER_LIMIT: 0},
            warm_ups=0,
        )


def _trial(settings: Settings, scale: float, limits: dict[str, float], engine: str) -> Sample:
    folder = data.generated(settings.cache / f"events-sf{scale:g}", partial(_write_events, scale))
    tables = {"events": str(folder)}
    run = {OURS: run_laminar, PEER: run_datafusion, "DuckDB": _run_duckdb}[engine]
    seconds = {}
    for title, query in QUERIES.items():
        result, seconds[title] = run(query, tables)
        answer = settings.cache / f"events-answer-{title}-sf{scale:g}.pickle"
        if not same_rows(rows_of(result), expected_rows(query, tables, answer)):
            raise ChildError(f"the result of {title!r} differs from DuckDB's")
        if engine == PEER:
            limits[title] = COST_MAX * seconds[title] + ALLOWANCE_S
    over_limit = sum(seconds[title] > limits[title] for title in QUERIES)
    return Sample(sum(seconds.values()), {OVER_LIMIT: over_limit, **seconds})


def _run_duckdb(query: str, tables: dict[str, str]) -> tuple[pa.Table, float]:
    with duckdb.connect(config={"threads": CORES}) as connection:
        connection.read_parquet(f"{tables['events']}/*.parquet").create_view("events")
        before = time.process_time()
        return connection.sql(query).to_arrow_table(), time.process_time() - before


def _write_events(scale: float, folder: Path) -> None:
    rng = np.random.default_rng(0)
    total_rows = int(scale * FILES_PER_SCALE * FILE_ROWS)
    urls = pa.array([f"https://example.com/articles/{number:020}" for number in range(50_000)])
    for start in range(0, total_rows, FILE_ROWS):
        seconds = np.arange(start, min(total_rows, start + FILE_ROWS))
        numbers = rng.integers(0, 1000, (NUMBER_COLUMNS, len(seconds)))
        url = urls.take(rng.integers(0, len(urls), len(seconds)))
        columns = {
            "time": pa.array(seconds * 10**6, pa.timestamp("us")),
            "day": seconds // 86_400,
            "visitor": rng.integers(0, total_rows // 10, len(seconds)),
            "score": rng.random(len(seconds)),
            "url": url,
            "details": pa.StructArray.from_arrays([pa.array(numbers[0]), url], ["size", "source"]),
            **{f"n{index}": column for index, column in enumerate(numbers)},
        }
        path = folder / f"{start // FILE_ROWS:04}.parquet"
        pq.write_table(pa.table(columns), path, row_group_size=ROW_GROUP_ROWS)
