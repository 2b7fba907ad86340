"""The same number of values in few columns and in many: CPU seconds."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from benchmarks.batch import shaped_jobs
from benchmarks.batch.shaped_jobs import DISTINCT_VALUES, WIDE_COLUMNS, WIDE_VALUES
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.peers.whole_jobs import CORES, PARTITIONS
from benchmarks.settings import Settings

NARROW_COLUMNS = 20
JOBS = {"File shuffle": ("shuffle", "polars", 2.5), "Sort": ("sort", "DuckDB", 2)}
"""Our job, its peer, and how much more the wide table may cost than the narrow one."""

METHOD = f"""\
A Parquet file has a unique key, and columns of {DISTINCT_VALUES} distinct numbers, half of them as
text. The file shuffle writes {PARTITIONS} partitions, and the sort is a query that orders all rows
by one column. The value is the CPU time of all processes, with their start, on {CORES} workers or
threads. Only Laminar has a memory limit. The first output of each contestant is compared with the
input, value by value."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Each job at two sizes."""
    for factor in (1, 10):
        for title, (job, peer, cost_max) in JOBS.items():
            group = [
                Contestant.from_trial(
                    f"{engine}, {columns:,} columns",
                    partial(_trial, settings, engine_job, columns, factor),
                    ours=engine_job == job and columns == WIDE_COLUMNS,
                )
                for engine, engine_job in (("Laminar", job), (peer, f"{peer} {job}"))
                for columns in (WIDE_COLUMNS, NARROW_COLUMNS)
            ]
            yield Contest(
                f"{title} of {WIDE_VALUES * factor // 10**6} million values",
                "CPU seconds",
                higher_is_better=False,
                groups=[group],
                targets={(group[0].name, group[1].name): 1 / cost_max},
                warm_ups=int(factor == 1),
                repeats=None if factor == 1 else 1,
            )


def _trial(settings: Settings, job: str, columns: int, factor: int) -> Sample:
    source = shaped_jobs.wide_table(settings, columns, factor)
    return Sample(shaped_jobs.trial(settings, job, source).value)
