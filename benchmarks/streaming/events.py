"""Nexmark events as Parquet files, generated once.

``TABLE.parquet`` is in time order. ``TABLE/`` has the same row groups, dealt out to one file per
worker, because Flink does not split a local file and assigns files in no particular order.
"""

from __future__ import annotations

import shutil
import subprocess
from functools import cache
from pathlib import Path

import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq

from benchmarks.errors import PeerMissing

WORKERS = 2
GENERATED_EVENTS = 1_000_000
ROWS_PER_GROUP = 131_072
COLUMNS = {
    "bid": ["auction", "bidder", "price", "date_time"],
    "auction": ["id", "seller", "category", "date_time"],
    "person": ["id", "name", "city", "state", "date_time"],
}
PERCENT = {"bid": 92, "auction": 6, "person": 2}
IDS = pl.col("^(auction|bidder|id|seller)$")
ID_STEP = 123 * 10**6
"""Query 2 selects multiples of 123."""


def row_count(events: int, tables: tuple[str, ...]) -> int:
    """The number of rows that ``tables`` have among ``events``."""
    return events * sum(PERCENT[table] for table in tables) // 100


def folder_of(cache: Path, events: int, tables: tuple[str, ...]) -> Path:
    """The folder with these tables. Generated events repeat with later times and new ids."""
    folder = cache / f"nexmark-events-{events}"
    for table in tables:
        if not (folder / f"{table}.parquet").exists():
            generated = _generate(min(events, GENERATED_EVENTS))
            times = generated["bid"]["date_time"]
            span = times[-1] - times[0]
            rows = pl.concat(
                generated[table].with_columns(IDS + n * ID_STEP, pl.col("date_time") + n * span)
                for n in range(-(-events // GENERATED_EVENTS))
            ).head(row_count(events, (table,)))
            rows = rows.cast({"date_time": pl.Datetime("ms")})
            _write(rows.to_arrow(compat_level=pl.CompatLevel.oldest()), folder / table)
    return folder


def _write(rows: pa.Table, path: Path) -> None:
    size = min(ROWS_PER_GROUP, len(rows) // WORKERS)
    groups = [rows.slice(start, size) for start in range(0, len(rows), size)]
    path.mkdir(parents=True, exist_ok=True)
    for worker in range(WORKERS):
        pq.write_table(pa.concat_tables(groups[worker::WORKERS]), path / f"{worker}.parquet", size)
    pq.write_table(rows, path.with_suffix(".unfinished"), size)
    path.with_suffix(".unfinished").rename(path.with_suffix(".parquet"))


@cache
def _generate(events: int) -> dict[str, pl.DataFrame]:
    """Parse the generator's lines, such as ``{"Bid": {…}}``. Times start at 0."""
    if shutil.which("nexmark") is None:
        raise PeerMissing("nexmark is not installed: cargo install nexmark --features bin")
    lines = pl.read_ndjson(subprocess.check_output(["nexmark", f"--number={events}", "--no-wait"]))
    tables = {
        table: lines[table.title()].drop_nulls().struct.unnest().select(columns)
        for table, columns in COLUMNS.items()
    }
    time = pl.col("date_time") - tables["person"]["date_time"][0]
    return {table: rows.with_columns(time) for table, rows in tables.items()}
