"""Shuffles of many small Parquet files, and of one large CSV file."""

from __future__ import annotations

import resource
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import duckdb
import pyarrow.parquet as pq

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.parquet import (
    DUCKDB,
    ENTRIES,
    KEY,
    OURS,
    PARTITIONS,
    POLARS,
    our_trial,
    peer_trial,
    scaled,
)
from benchmarks.settings import Settings

FILES = 10_000
CSV_SCALE = 1.4

METHOD = f"""\
Lineitem is shuffled by `{KEY}` into {PARTITIONS} Parquet files with snappy. Whole processes are
timed, until the files are on the disk: Laminar with its default options, and the others with a
thread per core. Outputs are compared with the input by a checksum of all values."""


def contests(settings: Settings) -> Iterator[Contest]:
    """The first counts CPU time, which is what a cluster pays for each file."""

    def group(source: Path, *, by_cpu: bool) -> list[Contestant]:
        trials = {OURS: partial(our_trial, source, KEY, settings, workers=None)}
        for name in (POLARS, DUCKDB):
            trials[name] = partial(peer_trial, f"{ENTRIES[name]}:parquet", source, KEY, settings)
        return [
            Contestant.from_trial(
                name, partial(cpu_seconds, it) if by_cpu else it, ours=name == OURS
            )
            for name, it in trials.items()
        ]

    count = int(scaled(settings, FILES))
    yield Contest(
        title=f"{count:,} Parquet files of 600 rows",
        unit="CPU seconds",
        higher_is_better=False,
        groups=[group(_small_files(settings, count), by_cpu=True)],
        targets=dict.fromkeys([(OURS, POLARS), (OURS, DUCKDB)], 0.6),
    )
    yield Contest(
        title=f"One CSV file of {scaled(settings, 1):g} GB",
        unit="seconds",
        higher_is_better=False,
        groups=[group(csv_file(settings), by_cpu=False)],
        targets=dict.fromkeys([(OURS, POLARS), (OURS, DUCKDB)], 1.0),
        remark="Each engine infers the types, including dates.",
    )


def _small_files(settings: Settings, count: int) -> Path:
    def write(folder: Path) -> None:
        rows = pq.read_table(data.lineitem(settings.cache, scaled(settings, 1)))
        rows, step = rows.cast(data.without_views(rows.schema)), len(rows) // count
        for number in range(count):
            pq.write_table(rows.slice(number * step, step), folder / f"{number}.parquet")

    return data.generated(settings.cache / f"lineitem-{count}-files", write)


def csv_file(settings: Settings) -> Path:
    """Lineitem, as DuckDB writes it."""

    def write(folder: Path) -> None:
        rows = duckdb.read_parquet(f"{data.lineitem(settings.cache, scale)}/*.parquet")
        rows.write_csv(str(folder / "lineitem.csv"))

    scale = scaled(settings, CSV_SCALE)
    return data.generated(settings.cache / f"lineitem-sf{scale:g}-csv", write) / "lineitem.csv"


def cpu_seconds(trial: Trial) -> Sample:
    """The CPU time of the processes that ``trial`` waits for, and of those that they wait for."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    sample = trial()
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    seconds = after.ru_utime - before.ru_utime + after.ru_stime - before.ru_stime
    return Sample(seconds, {"elapsed": sample.value})
