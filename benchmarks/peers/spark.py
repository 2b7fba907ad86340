"""Spark on this machine: repartition by a column."""

from __future__ import annotations

import shutil
import time
from typing import Any

from benchmarks.child import Link
from benchmarks.process import PeerMissing

DRIVER_MEMORY = "8g"
EXECUTOR_MEMORY_MIB = 4096


def _session(
    master: str, scratch: str, *, compress: bool = True, memory: str = DRIVER_MEMORY
) -> Any:
    from pyspark.sql import SparkSession

    if shutil.which("java") is None:
        raise PeerMissing("Spark needs Java, and no java is on the PATH")
    return (
        SparkSession.builder.master(master)
        .config("spark.driver.memory", memory)
        .config("spark.driver.bindAddress", "127.0.0.1")
        .config("spark.driver.host", "127.0.0.1")
        .config("spark.ui.enabled", "false")
        .config("spark.ui.showConsoleProgress", "false")
        .config("spark.shuffle.compress", str(compress).lower())
        .config("spark.local.dir", scratch)
        .config("spark.sql.warehouse.dir", f"{scratch}/warehouse")
        # One row group is 7 MiB: small splits give both cores work to the end.
        .config("spark.sql.files.maxPartitionBytes", "32m")
        .getOrCreate()
    )


def repartition(
    link: Link, *, source: str, by: str, partitions: int, workers: int, scratch: str
) -> None:
    """Load once; then repartition into memory on each request.

    A local checkpoint keeps Spark's own rows, which ``cache`` would convert to columns and back.
    """
    spark = _session(f"local[{workers}]", scratch, compress=False)
    try:
        frame = spark.read.parquet(source).localCheckpoint()
        link.report(ready=True)
        while request := link.receive():
            started = time.monotonic()
            shuffled = frame.repartition(partitions, by).localCheckpoint()
            seconds, rows = time.monotonic() - started, shuffled.count()
            if request["output"]:
                shuffled.write.mode("overwrite").parquet(request["output"])
            kept = spark.sparkContext._jsc.getPersistentRDDs()  # no public way frees a checkpoint
            kept[max(kept)].unpersist(True)
            link.report(seconds=seconds, rows=rows)
    finally:
        spark.stop()


def bucket_by(
    link: Link, *, source: str, by: str, partitions: int, workers: int, scratch: str
) -> None:
    """On each request, write a bucketed table with one file per bucket."""
    spark = _session(f"local[{workers}]", scratch)
    try:
        link.report(ready=True)
        while (request := link.receive()) is not None:
            spark.sql("drop table if exists bucketed")
            started = time.monotonic()
            writer = spark.read.parquet(source).repartition(partitions, by).write
            writer.bucketBy(partitions, by).saveAsTable("bucketed", path=request["output"])
            link.report(seconds=time.monotonic() - started)
    finally:
        spark.stop()


def parquet(
    link: Link, *, source: str, by: str, partitions: int, workers: int, output: str, scratch: str
) -> None:
    """Read, repartition and write once."""
    _write(link, f"local[{workers}]", source, by, partitions, output, scratch)


def parquet_by_processes(
    link: Link, *, source: str, by: str, partitions: int, workers: int, output: str, scratch: str
) -> None:
    """The same with a process for each worker."""
    master = f"local-cluster[{workers},1,{EXECUTOR_MEMORY_MIB}]"
    _write(link, master, source, by, partitions, output, scratch)


def _write(
    link: Link, master: str, source: str, by: str, partitions: int, output: str, scratch: str
) -> None:
    spark = _session(master, scratch)
    try:
        started = time.monotonic()
        frame = spark.read.parquet(source).repartition(partitions, by)
        frame.write.option("compression", "snappy").parquet(output)
        link.report(seconds=time.monotonic() - started)
    finally:
        spark.stop()
