"""``laminar.sql`` on an input ten times its memory limit: the peak RSS of the largest process."""

from __future__ import annotations

import json
import shutil
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pyarrow.parquet as pq

from benchmarks.batch.large_queries import QUERIES, ROW_BYTES, Query, keys_for, tables, write_tables
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.errors import ChildError
from benchmarks.process import laminar_command, run_command
from benchmarks.settings import Settings
from laminar.io.memory_budget import FIXED_PART_BYTES, MIB

LIMIT_MIB = 256
TIMEOUT_SECONDS = 300.0
SAMPLE_SECONDS = 0.05

METHOD = f"""\
Each query runs once with `laminar sql --workers 2 --memory-limit {LIMIT_MIB}MiB`, and its result is
checked. The input is Parquet with rows of {ROW_BYTES} bytes, a key and a text, and is ten times the
limit in memory; a join has half of it on each side. The value is the kernel's high-water mark for
the largest process, driver included, which may exceed the limit by {FIXED_PART_BYTES >> 20} MiB."""


def contests(settings: Settings) -> Iterator[Contest]:
    """One contest, without peers."""
    n = keys_for(LIMIT_MIB * MIB * (1 if settings.quick else 10))
    yield Contest(
        title=f"SQL on ten times the memory limit of {LIMIT_MIB} MiB",
        unit="MiB, peak RSS of the largest process",
        higher_is_better=False,
        groups=[
            [Contestant.from_trial(name, partial(_trial, query, n, settings), ours=True)]
            for name, query in QUERIES.items()
        ],
        ceilings={None: LIMIT_MIB + FIXED_PART_BYTES // MIB},
        repeats=1,
        warm_ups=0,
    )


def _trial(query: Query, n: int, settings: Settings) -> Sample:
    command = [*laminar_command(), "sql", query.text, "--json"]
    command += ["--workers", "2", "--memory-limit", f"{LIMIT_MIB}MiB"]
    command += [f"--input={name}={path}" for name, path in _inputs(settings.cache, n).items()]
    settings.scratch.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=settings.scratch) as scratch:
        out = Path(scratch, "result")
        finished = run_command(
            [*command, f"--out={out}"],
            timeout_seconds=TIMEOUT_SECONDS,
            sample_seconds=SAMPLE_SECONDS,
        )
        files = map(pq.ParquetFile, sorted(out.glob("*.parquet")))
        if not query.is_answer((batch for file in files for batch in file.iter_batches()), n):
            raise ChildError("the result is wrong")
    summary = json.loads(finished.stdout)
    peak = max(summary["peak_rss_bytes"], finished.peak_rss_bytes)
    return Sample(peak / MIB, {"seconds": summary["seconds"]})


def _inputs(cache: Path, n: int) -> dict[str, Path]:
    folder = cache / f"sql-memory-{n}"
    if not folder.exists():
        temporary = folder.with_suffix(".unfinished")
        shutil.rmtree(temporary, ignore_errors=True)
        write_tables(temporary, n)
        temporary.rename(folder)
    return tables(folder)
