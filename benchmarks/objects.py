"""Parquet files in S3 to Parquet files in S3, by a key into 16: seconds."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from importlib import metadata
from pathlib import Path

from pyarrow.fs import S3FileSystem, copy_files

from benchmarks import data
from benchmarks.batch.verify import scan, verify
from benchmarks.contest import Contest, Contestant, Sample, Trial, log
from benchmarks.jars import jars
from benchmarks.minio import minio
from benchmarks.parquet import KEY, PARTITIONS, SCALE, WITHOUT_START, WORKERS, run_peer, scaled
from benchmarks.process import ChildError, PeerMissing, laminar_command, run_command
from benchmarks.settings import Settings

DUCKDB_VARIABLE = "DUCKDB_S3_PYTHON"
OURS, DUCKDB, DASK, SPARK = "laminar shuffle", "DuckDB COPY", "Dask", "Spark"
RAY, RAY_BY_DISK = "Ray Data", "Ray Data, disk shuffle"
PEERS = {
    DASK: "dask:parquet",
    SPARK: "spark:parquet",
    RAY: "ray:parquet",
    RAY_BY_DISK: "ray:parquet_by_disk",
}
TARGETS = {(OURS, DUCKDB): 1.2, **{(OURS, peer): 4.0 for peer in PEERS}}
SCALE_LARGE = 5
TIMEOUT_SECONDS = 400.0
SOURCE, OUTPUT = "s3://lake/lineitem", "s3://lake/out"


def download(settings: Settings) -> None:
    """Fetch Spark's S3 connector while the network is reachable."""
    try:
        connector = f"org.apache.spark:spark-hadoop-cloud_2.13:{metadata.version('pyspark')}"
        os.environ["SPARK_S3_JARS"] = ",".join(jars(settings.cache, connector))
    except (metadata.PackageNotFoundError, PeerMissing, ChildError) as error:
        log(f"Spark will be skipped: {error}")


def contests(settings: Settings) -> Iterator[Contest]:
    """Laminar against five peers, then against the fastest where start-up matters less."""
    yield _contest(settings, scaled(settings, SCALE), PEERS)
    if not settings.quick:
        yield _contest(settings, SCALE_LARGE, {})


def _contest(settings: Settings, scale: float, others: Mapping[str, str]) -> Contest:
    source = data.lineitem_plain_strings(settings.cache, scale)
    runs: dict[str, Trial] = {OURS: run_laminar, DUCKDB: partial(_run, _duckdb)}
    for name, entry in others.items():
        runs[name] = partial(run_peer, entry, SOURCE, KEY, OUTPUT, settings)
    ours, *peers = (
        Contestant(name, partial(_start, name, run, source, settings), ours=name == OURS)
        for name, run in runs.items()
    )
    return Contest(
        title=f"S3 to S3: lineitem SF {scale:g} by {KEY} into {PARTITIONS}",
        unit="seconds",
        higher_is_better=False,
        groups=[[ours, peer] for peer in peers],
        targets=TARGETS,
        remark=(
            "Whole processes with two threads or workers; snappy. MinIO runs on the same cores. "
            "Outputs are compared with the input by a checksum of all values."
        ),
    )


def run_laminar(size: str = "--workers") -> Sample:
    """Shuffle :data:`SOURCE` into :data:`OUTPUT`, with two workers or two ``--threads``."""
    return _run(partial(_laminar, size))


def check_output(name: str, lake: S3FileSystem, source: Path, scratch: Path) -> None:
    """Compare :data:`OUTPUT` with the local files ``source``, and delete it."""
    scratch.mkdir()
    copy_files("lake/out", str(scratch), source_filesystem=lake)
    verify(f"{name} on S3", scratch, f"from {scan(source)}")
    lake.delete_dir("lake/out")
    shutil.rmtree(scratch)


def _run(command: Callable[[], list[str]]) -> Sample:
    finished = run_command(command(), timeout_seconds=TIMEOUT_SECONDS)
    return Sample(finished.seconds, {WITHOUT_START: json.loads(finished.stdout)["seconds"]})


def _laminar(size: str) -> list[str]:
    command = [*laminar_command(), "shuffle", SOURCE, "--by", KEY, "--out", OUTPUT, "--json"]
    return [*command, "--partitions", str(PARTITIONS), size, str(WORKERS)]


def _duckdb() -> list[str]:
    python = os.environ.get(DUCKDB_VARIABLE)
    if python is None:
        raise PeerMissing(f"DuckDB's extension for S3: name its interpreter in {DUCKDB_VARIABLE}")
    script = Path(__file__).parent / "peers" / "duckdb_s3.py"  # beside a duckdb.py: hence -P
    return [python, "-P", str(script), SOURCE, KEY, str(PARTITIONS), str(WORKERS), OUTPUT]


@contextmanager
def _start(name: str, run: Trial, source: Path, settings: Settings) -> Iterator[Trial]:
    if name == SPARK and "SPARK_S3_JARS" not in os.environ:
        raise PeerMissing("Spark's S3 connector was not downloaded")
    root = settings.scratch / "s3" / ("ours" if name == OURS else "theirs")

    def trial() -> Sample:
        os.sync()
        os.environ["AWS_ENDPOINT_URL"] = f"http://{address}"
        sample = run()
        check_output(name, lake, source, root / "out")
        return sample

    with minio(root) as (address, lake):
        copy_files(str(source), "lake/lineitem", destination_filesystem=lake)
        yield trial
