"""Identity functions against jobs that write the same rows without one: CPU seconds."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path

import polars as pl

import laminar
from benchmarks import data
from benchmarks.batch.documents import documents
from benchmarks.batch.verify import scan, verify
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.parquet import KEY, fresh_output, scaled
from benchmarks.settings import Settings

WORKERS = 2

METHOD = f"""\
Functions that return their input, with {WORKERS} workers: `map_partitions` against Laminar's file
shuffle, and `map_batches` against a streaming copy in polars. The inputs are lineitem SF 1, and the
1.4 GiB of documents of the [random shuffle](files.md#random-shuffle). The value is the CPU time of
all processes, with the workers' start, until the files are on the disk. Results are compared with
the input by a checksum, and a shuffle must have each key in one partition."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Few large partitions, many small ones, wide rows, and no shuffle."""
    lineitem = data.lineitem(settings.cache, scaled(settings, 1))
    texts = documents(settings.cache, scaled(settings, 1))
    for title, source, key, partitions, cost_max in [
        ("16 partitions", lineitem, KEY, 16, 1.25),
        ("1,024 partitions", lineitem, KEY, 1024, 1.6),
        ("Documents, 32 partitions", texts, "id", 32, 1.25),
    ]:
        options = {"by": key, "partitions": partitions, "workers": WORKERS}
        jobs = {
            "map_partitions": partial(
                laminar.map_partitions, lambda rows: rows, {"rows": source}, **options
            ),
            "run_shuffle": partial(laminar.run_shuffle, source, **options),
        }
        yield _contest(title, jobs, partial(_trial, settings, source, key, partitions), cost_max)
    jobs = {
        "map_batches": partial(laminar.map_batches, lambda batch: batch, texts, workers=WORKERS),
        "polars sink_parquet": partial(_copy, texts),
    }
    yield _contest("Documents, no shuffle", jobs, partial(_trial, settings, texts, "", 0), 1.25)


def _contest(
    title: str,
    jobs: Mapping[str, Callable[..., object]],
    trial: Callable[..., Sample],
    cost_max: float,
) -> Contest:
    ours, theirs = jobs
    group = [
        Contestant.from_trial(name, partial(trial, name, job), ours=name == ours)
        for name, job in jobs.items()
    ]
    return Contest(title, "CPU seconds", False, [group], {(ours, theirs): 1 / cost_max}, warm_ups=0)


def _copy(source: Path, out: Path) -> None:
    options = {"compression": "snappy", "row_group_size": 5000, "sync_on_close": "all"}
    pl.scan_parquet(source).sink_parquet(out / "0.parquet", mkdir=True, **options)


def _trial(
    settings: Settings,
    source: Path,
    key: str,
    partitions: int,
    name: str,
    job: Callable[..., object],
) -> Sample:
    output = fresh_output(settings)
    before = os.times()
    job(out=output)
    seconds = sum(os.times()[:4]) - sum(before[:4])
    verify(name, output, f"from {scan(source)}", key, partitions)
    return Sample(seconds)
