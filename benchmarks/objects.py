"""Parquet files in S3 to Parquet files in S3, by a key into 16: seconds."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pyarrow.dataset
from pyarrow.fs import S3FileSystem, copy_files

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.parquet import (
    KEY,
    PARTITIONS,
    SCALE,
    SCALE_QUICK,
    WITHOUT_START,
    WORKERS,
    run_peer,
)
from benchmarks.process import ChildError, PeerMissing, laminar_command, run_command
from benchmarks.replicas import free_addresses
from benchmarks.settings import Settings

DUCKDB_VARIABLE = "DUCKDB_S3_PYTHON"
OURS, DUCKDB, DASK, SPARK = "laminar shuffle", "DuckDB COPY", "Dask", "Spark"
RAY, RAY_BY_DISK = "Ray Data", "Ray Data, by disk"
PEERS = {
    DASK: "dask:parquet",
    SPARK: "spark:parquet",
    RAY: "ray:parquet",
    RAY_BY_DISK: "ray:parquet_by_disk",
}
TARGETS = {(OURS, DUCKDB): 1.2, **{(OURS, peer): 4.0 for peer in PEERS}}
SCALE_LARGE = 5
START_SECONDS = 10.0
TIMEOUT_SECONDS = 400.0
SOURCE, OUTPUT = "s3://lake/lineitem", "s3://lake/out"


def contests(settings: Settings) -> Iterator[Contest]:
    """Laminar against each of five, and against the fastest where the start counts for less."""
    yield _contest(settings, SCALE_QUICK if settings.quick else SCALE, PEERS)
    if not settings.quick:
        yield _contest(settings, SCALE_LARGE, {})


def _contest(settings: Settings, scale: float, others: Mapping[str, str]) -> Contest:
    source = data.lineitem_plain_strings(settings.cache, scale)
    rows = pyarrow.dataset.dataset(source).count_rows()
    runs: dict[str, Trial] = {OURS: partial(_run, _laminar), DUCKDB: partial(_run, _duckdb)}
    for name, entry in others.items():
        runs[name] = partial(run_peer, entry, SOURCE, KEY, OUTPUT, settings)
    ours, *peers = (
        Contestant(name, partial(_start, name, run, source, rows, settings), ours=name == OURS)
        for name, run in runs.items()
    )
    return Contest(
        title=f"S3 to S3: lineitem SF {scale:g} by {KEY} into {PARTITIONS}",
        unit="seconds",
        higher_is_better=False,
        groups=[[ours, peer] for peer in peers],
        targets=TARGETS,
        remark=(
            "As from Parquet to Parquet, but the files are in a service that speaks S3 "
            "(versitygw), on the same two cores. The output's rows are counted after each trial."
        ),
    )


def _run(command: Callable[[], list[str]]) -> Sample:
    finished = run_command(command(), timeout_seconds=TIMEOUT_SECONDS)
    return Sample(finished.seconds, {WITHOUT_START: json.loads(finished.stdout)["seconds"]})


def _laminar() -> list[str]:
    command = [*laminar_command(), "shuffle", SOURCE, "--by", KEY, "--out", OUTPUT, "--json"]
    return [*command, "--partitions", str(PARTITIONS), "--workers", str(WORKERS)]


def _duckdb() -> list[str]:
    python = os.environ.get(DUCKDB_VARIABLE)
    if python is None:
        raise PeerMissing(f"DuckDB's extension for S3: name its interpreter in {DUCKDB_VARIABLE}")
    script = Path(__file__).parent / "peers" / "duckdb_s3.py"  # beside a duckdb.py: hence -P
    return [python, "-P", str(script), SOURCE, KEY, str(PARTITIONS), str(WORKERS), OUTPUT]


@contextmanager
def _start(name: str, run: Trial, source: Path, rows: int, settings: Settings) -> Iterator[Trial]:
    program = shutil.which("versitygw")
    if program is None:
        raise PeerMissing("versitygw, the service: go install github.com/versity/versitygw/...")
    root = settings.scratch / "s3" / ("ours" if name == OURS else "theirs")
    shutil.rmtree(root, ignore_errors=True)
    (root / "data" / "lake").mkdir(parents=True)
    (root / "metadata").mkdir()
    (address,) = free_addresses(1)
    os.environ.update(
        AWS_ACCESS_KEY_ID="bench", AWS_SECRET_ACCESS_KEY="bench", AWS_REGION="us-east-1"
    )
    service = [program, "--port", address, "--access", "bench", "--secret", "bench", "--quiet"]
    if name not in (DASK, RAY, RAY_BY_DISK):  # it fails to parse some requests of Arrow's writer
        service.append("--keep-alive")
    service += ["posix", "--sidecar", str(root / "metadata"), str(root / "data")]
    with subprocess.Popen(service, stdout=subprocess.DEVNULL) as process:
        try:
            _wait(address)
            lake = S3FileSystem(endpoint_override=address, scheme="http")
            copy_files(str(source), "lake/lineitem", destination_filesystem=lake)
            yield partial(_trial, f"http://{address}", run, rows, root / "data/lake/out")
        finally:
            process.kill()


def _wait(address: str) -> None:
    host, port = address.split(":")
    end = time.monotonic() + START_SECONDS
    while True:
        try:
            socket.create_connection((host, int(port)), 1).close()
            return
        except OSError as error:
            if time.monotonic() > end:
                raise ChildError("versitygw does not listen") from error
            time.sleep(0.02)


def _trial(url: str, run: Trial, rows: int, output: Path) -> Sample:
    shutil.rmtree(output, ignore_errors=True)
    os.sync()
    os.environ["AWS_ENDPOINT_URL"] = url
    sample = run()
    found = pyarrow.dataset.dataset(output, format="parquet").count_rows()
    if found != rows:
        raise ChildError(f"{found} of {rows} rows were written")
    return sample
