"""A suite of queries in each engine. Each imports only its own library."""

from __future__ import annotations

import json
import pickle
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.child import Link
from benchmarks.process import own_cpu_seconds

CORES = 2
WORKER_MEMORY_BYTES = 1 << 30
SMALL_MEMORY_BYTES = 256 << 20
SMALL = f"Laminar with {SMALL_MEMORY_BYTES >> 20} MiB"
SINGLE_CALLS = "Laminar, single calls"
QUERIES_FILE = "queries.json"
"""In the scratch folder, because a suite can be too long for a command line."""

Tables = Mapping[str, str]
Started = Iterator[Callable[[str], list[tuple[Any, ...]]]]
"""Starts an engine, yields the call that returns a query's rows, and stops the engine."""

_worker_peaks: list[int] = []


def run(link: Link, *, engine: str, tables: Tables, scratch: str) -> None:
    """Run each query once; report its seconds, or its error. The rows are left in ``scratch``."""
    queries = json.loads(Path(scratch, QUERIES_FILE).read_text())
    with contextmanager(_ENGINES[engine])(tables, scratch) as execute:
        for number, text in enumerate(queries, 1):
            cpu_before = own_cpu_seconds()
            started = time.monotonic()
            try:
                rows = execute(text)
            except Exception as error:  # noqa: BLE001 - reported as this query's result
                link.report(error=str(error).strip().splitlines()[0][:200])
                continue
            seconds = time.monotonic() - started
            cpu_s = own_cpu_seconds() - cpu_before
            Path(scratch, f"{number}.pickle").write_bytes(pickle.dumps(rows))
            link.report(seconds=seconds, cpu_s=cpu_s, worker_bytes=max(_worker_peaks, default=0))
        link.receive()  # the parent reads the peak memory of the workers


def rows_of(table: Any) -> list[tuple[Any, ...]]:
    """The rows of an Arrow table."""
    return list(zip(*(column.to_pylist() for column in table.columns), strict=True))


def _laminar(tables: Tables, _: str, limit_bytes: int = WORKER_MEMORY_BYTES) -> Started:
    from laminar import Context

    with Context(tables, workers=CORES, memory_limit_bytes=limit_bytes) as context:
        yield lambda text: rows_of(context.sql(text).read_all())


def _single_calls(tables: Tables, _: str) -> Started:
    from laminar import sql

    def watch(snapshot: Any) -> None:
        _worker_peaks.extend(worker.peak_rss_bytes for worker in snapshot.workers if worker)

    options = {"workers": CORES, "memory_limit_bytes": WORKER_MEMORY_BYTES, "on_progress": watch}
    yield lambda text: rows_of(sql(text, tables, **options).read_all())


def _datafusion(tables: Tables, _: str) -> Started:
    from datafusion import SessionConfig, SessionContext

    context = SessionContext(SessionConfig().with_target_partitions(CORES))
    for name, folder in tables.items():
        context.register_parquet(name, f"{folder}/")
    yield lambda text: rows_of(context.sql(text).to_arrow_table())


def _duckdb(tables: Tables, scratch: str) -> Started:
    import duckdb

    config: Any = {"threads": CORES, "memory_limit": "2GiB", "temp_directory": scratch}
    with duckdb.connect(config=config) as connection:
        connection.execute("set parquet_metadata_cache = true")
        for name, folder in tables.items():
            connection.read_parquet(f"{folder}/*.parquet").create_view(name)
        yield lambda text: connection.sql(text).fetchall()


def spark_views(spark: Any, tables: Tables) -> Callable[[str], list[tuple[Any, ...]]]:
    """Register the tables; returns the call that runs a query."""
    for name, folder in tables.items():
        spark.read.parquet(folder).createOrReplaceTempView(name)
    return lambda text: list(map(tuple, spark.sql(text.replace('"', "`")).collect()))


def _spark(tables: Tables, scratch: str) -> Started:
    from benchmarks.peers.spark import _session

    with _session(f"local[{CORES}]", scratch) as spark:
        spark.conf.set("spark.sql.shuffle.partitions", 8 * CORES)
        spark.conf.set("spark.sql.autoBroadcastJoinThreshold", "64m")
        yield spark_views(spark, tables)


def _sail(tables: Tables, _: str) -> Started:
    from pysail.spark import SparkConnectServer
    from pyspark.sql import SparkSession

    server = SparkConnectServer("127.0.0.1")
    server.start()
    spark = SparkSession.builder.remote("sc://{}:{}".format(*server.listening_address))
    yield spark_views(spark.getOrCreate(), tables)
    server.stop()


_ENGINES: dict[str, Callable[[Tables, str], Started]] = {
    "Laminar": _laminar,
    SINGLE_CALLS: _single_calls,
    SMALL: partial(_laminar, limit_bytes=SMALL_MEMORY_BYTES),
    "DataFusion": _datafusion,
    "DuckDB": _duckdb,
    "Spark": _spark,
    "Sail": _sail,
}
