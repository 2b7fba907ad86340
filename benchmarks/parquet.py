"""Parquet files to Parquet files, snappy both, partitioned by a key: seconds."""

from __future__ import annotations

import json
import os
import shutil
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from benchmarks import data
from benchmarks.batch.verify import scan, verify
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.process import Child, laminar_command, run_command
from benchmarks.settings import Settings
from laminar.hosting.cores import default_workers

KEY = "l_orderkey"
PARTITIONS = 16
WORKERS = 2
SCALE, SCALE_QUICK = 1.0, 0.1
TRIAL_TIMEOUT_SECONDS = 400.0
OURS = "laminar shuffle"
DUCKDB, DASK, SPARK = "DuckDB COPY", "Dask to_parquet", "Spark write.parquet"
POLARS = "polars sink_parquet"
ENTRIES = {POLARS: "polars", DUCKDB: "duckdb", DASK: "dask", SPARK: "spark"}
TARGETS = {POLARS: 1.2, DUCKDB: 1.2}
WITHOUT_START = "without start"
WRITTEN = "MB written"


def contests(settings: Settings) -> Iterator[Contest]:
    """Only the first has a warm-up: then the caches are warm, or a trial takes half a minute."""
    yield lineitem(settings, SCALE, PARTITIONS, TARGETS | {DASK: 4.0, SPARK: 4.0})
    for scale, partitions in (SCALE, 1024), (10 * SCALE, PARTITIONS), (10 * SCALE, 1024):
        yield replace(lineitem(settings, scale, partitions, TARGETS), warm_ups=0)


def scaled(settings: Settings, scale: float) -> float:
    """The scale factor to use instead of ``scale``."""
    return scale / 100 if settings.quick else scale


def lineitem(
    settings: Settings,
    scale: float,
    partitions: int,
    targets: Mapping[str, float],
) -> Contest:
    """Laminar against the peers in ``targets``; each uses all cores."""
    scale = scaled(settings, scale)
    job = (data.lineitem(settings.cache, scale), KEY, settings, partitions)
    threads = default_workers()
    peers = [
        Contestant.from_trial(name, partial(peer_trial, f"{ENTRIES[name]}:parquet", *job, threads))
        for name in targets
    ]
    return Contest(
        title=f"Parquet to Parquet: lineitem SF {scale:g} by {KEY} into {partitions:,}",
        unit="seconds",
        higher_is_better=False,
        groups=[[Contestant.from_trial(OURS, partial(our_trial, *job, None), ours=True), *peers]],
        targets={(OURS, peer): times for peer, times in targets.items()},
        remark=(
            "Whole processes are timed, until the files are on the disk: Laminar with its default "
            "options, and the others with a thread or worker per core; snappy. Outputs are "
            "compared with the input by a checksum of all values, and each key must be in one "
            "partition."
        ),
    )


def peer_trial(
    entry: str,
    source: Path,
    by: str,
    settings: Settings,
    partitions: int = PARTITIONS,
    workers: int = WORKERS,
) -> Sample:
    """One verified run of a peer."""
    output = fresh_output(settings)
    sample = run_peer(entry, str(source), by, str(output), settings, partitions, workers)
    started = time.monotonic()
    os.sync()  # Laminar's time includes this
    seconds = sample.value + time.monotonic() - started
    verify(entry, output, f"from {scan(source)}", by, partitions)
    return Sample(seconds, {**sample.notes, WRITTEN: _megabytes(output)})


def run_peer(
    entry: str,
    source: str,
    by: str,
    output: str,
    settings: Settings,
    partitions: int = PARTITIONS,
    workers: int = WORKERS,
) -> Sample:
    """Run a peer, timed from the start of its process to its exit."""
    started = time.monotonic()
    child = Child(
        entry,
        settings.logs,
        source=source,
        by=by,
        partitions=partitions,
        workers=workers,
        output=output,
        scratch=str(settings.scratch),
    )
    try:
        inner = child.expect(TRIAL_TIMEOUT_SECONDS)["seconds"]
        seconds = child.wait(TRIAL_TIMEOUT_SECONDS) - started
    finally:
        child.stop()
    return Sample(seconds, {WITHOUT_START: inner})


def our_trial(
    source: Path,
    by: str,
    settings: Settings,
    partitions: int = PARTITIONS,
    workers: int | None = WORKERS,
    *,
    options: Sequence[str] = (),
    laminar: Sequence[str] = (),
) -> Sample:
    """One verified run of ``laminar shuffle``; ``laminar`` replaces the installed command."""
    output = fresh_output(settings)
    command = [
        *(laminar or laminar_command()),
        "shuffle",
        str(source),
        "--by",
        by,
        "--out",
        str(output),
    ]
    command += ["--partitions", str(partitions), "--compression", "snappy", "--json", *options]
    command += ["--workers", str(workers)] if workers else []
    finished = run_command(command, timeout_seconds=TRIAL_TIMEOUT_SECONDS)
    verify(" ".join(command), output, f"from {scan(source)}", by, partitions)
    inner = json.loads(finished.stdout)["seconds"]
    return Sample(finished.seconds, {WITHOUT_START: inner, WRITTEN: _megabytes(output)})


def fresh_output(settings: Settings) -> Path:
    """The output path, after the last trial's output is deleted and the disk is synced."""
    output = settings.scratch / "parquet"
    shutil.rmtree(output, ignore_errors=True)
    settings.scratch.mkdir(parents=True, exist_ok=True)
    os.sync()
    return output


def _megabytes(output: Path) -> float:
    return sum(file.stat().st_size for file in output.rglob("*.parquet")) / 1e6
