"""A sort from Parquet to Parquet in each engine. Each imports only its own library."""

from __future__ import annotations

import os
import subprocess
import sys
import time

from benchmarks.child import Link

THREADS = 2
QUERY = "select * from records order by key"
SPARK_PARTITION_BYTES = 128_000_000


def run(
    link: Link, *, engine: str, source: str, output: str, scratch: str, size_bytes: int
) -> None:
    """Sort once, and report the monotonic time at which the result is on the disk."""
    ENGINES[engine](source, output, scratch, size_bytes)
    os.sync()
    link.report(ended=time.monotonic())


def _laminar(source: str, output: str, scratch: str, _: int) -> None:
    command = [sys.executable, "-m", "laminar.cli", "sql", QUERY, "--input", f"records={source}"]
    command += ["--out", output, "--spill-dir", scratch]
    command += ["--workers", str(THREADS), "--threads", "1", "--memory-limit", "1GiB"]
    subprocess.run(command, check=True)


def _spark(source: str, output: str, scratch: str, size_bytes: int) -> None:
    from benchmarks.peers.spark import _session

    with _session(f"local[{THREADS}]", scratch, memory=f"{THREADS}g") as spark:
        spark.conf.set("spark.sql.files.maxPartitionBytes", "128m")
        spark.conf.set("spark.sql.shuffle.partitions", -(-size_bytes // SPARK_PARTITION_BYTES))
        spark.read.parquet(source).createOrReplaceTempView("records")
        spark.sql(QUERY).write.option("parquet.enable.dictionary", "false").parquet(output)


def _duckdb(source: str, output: str, scratch: str, _: int) -> None:
    import duckdb

    os.mkdir(output)
    config = {"threads": THREADS, "memory_limit": f"{THREADS}GiB", "temp_directory": scratch}
    with duckdb.connect(config=config) as connection:
        connection.read_parquet(f"{source}/*.parquet").create_view("records")
        connection.sql(QUERY).write_parquet(f"{output}/sorted.parquet", compression="snappy")


ENGINES = {"Laminar": _laminar, "Spark": _spark, "DuckDB": _duckdb}
