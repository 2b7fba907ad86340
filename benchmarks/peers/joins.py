"""The join of orders and lineitem in each engine. Each imports only its own library."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from benchmarks.child import Link

ORDERS = ["o_orderkey", "o_custkey", "o_orderdate", "o_comment"]
ITEMS = ["l_orderkey", "l_partkey", "l_extendedprice", "l_shipdate"]
COLUMNS = [*ORDERS, *ITEMS[1:]]
QUERY = f"select {', '.join(COLUMNS)} from {{items}} join {{orders}} on l_orderkey = o_orderkey"
UNTUNED = "Laminar, untuned function"
WORKERS = 2
WORKER_MEMORY_MIB = 256
DUCKDB_MEMORY = "1GB"

Started = Iterator[Callable[[], object]]
"""Starts an engine, yields the call that runs the join, and stops the engine."""


def run(link: Link, *, engine: str, orders: str, items: str, output: str, scratch: str) -> None:
    """Join once, and wait until the result is on the disk, as Laminar always does."""
    with contextmanager(_ENGINES[engine])(orders, items, output, scratch) as join:
        started = time.monotonic()
        join()
        os.sync()
        link.report(seconds=time.monotonic() - started)


def _laminar(orders: str, items: str, output: str, _: str, *, tuned: bool = True) -> Started:
    from laminar import map_partitions

    def join(orders: Any, items: Any) -> Any:
        import duckdb

        connection = duckdb.cursor().execute("set threads = 1") if tuned else duckdb.connect()
        for name, reader in {"orders": orders, "items": items}.items():
            connection.register(name, reader.read_all() if tuned else reader)
        return connection.sql(QUERY.format(orders="orders", items="items"))

    yield lambda: map_partitions(
        join,
        inputs={"orders": orders, "items": items},
        by={"orders": ORDERS[0], "items": ITEMS[0]},
        select={"orders": ORDERS, "items": ITEMS},
        out=output,
        compression="snappy",
        workers=WORKERS,
        memory_limit_bytes=WORKER_MEMORY_MIB << 20,
    )


def _duckdb(orders: str, items: str, output: str, scratch: str) -> Started:
    import duckdb

    config: Any = {
        "threads": WORKERS,
        "memory_limit": DUCKDB_MEMORY,
        "temp_directory": scratch,
        "preserve_insertion_order": False,
    }
    query = QUERY.format(orders=f"'{orders}/*.parquet' o", items=f"'{items}/*.parquet' i")
    options = "COMPRESSION snappy, PER_THREAD_OUTPUT, PARQUET_VERSION V2, WRITE_BLOOM_FILTER false"
    with duckdb.connect(config=config) as connection:
        yield lambda: connection.execute(
            f"COPY ({query}) TO '{output}' (FORMAT parquet, {options})"
        )


def _polars(orders: str, items: str, output: str, scratch: str) -> Started:
    os.environ.update(POLARS_MAX_THREADS=str(WORKERS), POLARS_TEMP_DIR=scratch)
    import polars as pl

    joined = pl.scan_parquet(orders).join(
        pl.scan_parquet(items), left_on=ORDERS[0], right_on=ITEMS[0]
    )
    yield lambda: joined.select(COLUMNS).sink_parquet(
        f"{output}/joined.parquet", compression="snappy", maintain_order=False, mkdir=True
    )


def _dask(orders: str, items: str, output: str, scratch: str) -> Started:
    import dask.dataframe as dd
    import pandas as pd
    import pyarrow as pa

    from benchmarks.peers.dask import _cluster

    def arrow_type(kind: Any) -> Any:
        """Decimals and dates would become Python objects; pandas cannot gather string views."""
        if pa.types.is_string_view(kind):
            return pd.StringDtype("pyarrow")
        return None if pa.types.is_integer(kind) else pd.ArrowDtype(kind)

    def join() -> None:
        options = {"blocksize": "32MiB", "arrow_to_pandas": {"types_mapper": arrow_type}}
        left = dd.read_parquet(orders, columns=ORDERS, **options)
        right = dd.read_parquet(items, columns=ITEMS, **options)
        joined = left.merge(right, left_on=ORDERS[0], right_on=ITEMS[0])
        joined[COLUMNS].to_parquet(output, compression="snappy", write_index=False)

    with _cluster(WORKERS, scratch):
        yield join


def _spark(orders: str, items: str, output: str, scratch: str) -> Started:
    from benchmarks.peers.spark import _session

    with _session(f"local[{WORKERS}]", scratch) as spark:
        spark.conf.set("spark.sql.shuffle.partitions", 4 * WORKERS)
        query = QUERY.format(orders=f"parquet.`{orders}`", items=f"parquet.`{items}`")
        yield lambda: spark.sql(query).write.parquet(output, compression="snappy")


_ENGINES: dict[str, Callable[..., Started]] = {
    "Laminar": _laminar,
    UNTUNED: partial(_laminar, tuned=False),
    "DuckDB": _duckdb,
    "polars": _polars,
    "Dask": _dask,
    "Spark": _spark,
}
