"""Queries with millions of result rows, which each engine returns as an Arrow table."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import pyarrow as pa

from benchmarks.child import Link
from benchmarks.peers.sql import CORES, WORKER_MEMORY_BYTES, Tables
from benchmarks.process import descendants, own_cpu_seconds, peak_rss_bytes

Started = Iterator[Callable[[str], pa.Table]]


def run(
    link: Link, *, engine: str, tables: Tables, queries: Mapping[str, str], scratch: str
) -> None:
    """Run each query once, leave its rows in an Arrow file, and wait for their check."""
    with contextmanager(ENGINES[engine])(tables, scratch) as execute:
        execute("select sum(value) from (values (1), (2)) t(value)")
        for text in queries.values():
            cpu_before, started = own_cpu_seconds(), time.monotonic()
            result = execute(text)
            seconds, cpu_s = time.monotonic() - started, own_cpu_seconds() - cpu_before
            _write(result, f"{scratch}/result.arrow")
            del result
            caller, *workers = descendants(os.getpid())
            worker_bytes = max(peak_rss_bytes(process.pid) for process in workers or [caller])
            link.report(seconds=seconds, cpu_s=cpu_s, worker_bytes=worker_bytes)
            link.receive()


def _write(rows: pa.Table, path: str) -> None:
    """Views are converted, because each batch would store all buffers that it refers to."""
    schema = pa.schema(
        field.with_type(pa.string()) if field.type == pa.string_view() else field
        for field in rows.schema
    )
    with pa.ipc.new_file(path, schema) as file:
        for batch in rows.to_batches():
            file.write_batch(batch.cast(schema))


def _laminar(tables: Tables, _: str) -> Started:
    from laminar import Context

    with Context(tables, workers=CORES, memory_limit_bytes=WORKER_MEMORY_BYTES) as context:
        yield lambda text: context.sql(text).read_all()


def _duckdb(tables: Tables, scratch: str) -> Started:
    import duckdb

    config: Any = {"threads": CORES, "memory_limit": "2GiB", "temp_directory": f"{scratch}/spill"}
    with duckdb.connect(config=config) as connection:
        for name, folder in tables.items():
            connection.read_parquet(f"{folder}/*.parquet").create_view(name)
        yield lambda text: connection.sql(text).to_arrow_table()


def _datafusion(tables: Tables, _: str) -> Started:
    from datafusion import SessionConfig, SessionContext

    context = SessionContext(SessionConfig().with_target_partitions(CORES))
    for name, folder in tables.items():
        context.register_parquet(name, f"{folder}/")
    yield lambda text: context.sql(text).to_arrow_table()


ENGINES: dict[str, Callable[[Tables, str], Started]] = {
    "Laminar": _laminar,
    "DuckDB": _duckdb,
    "DataFusion": _datafusion,
}
