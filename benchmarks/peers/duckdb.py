"""DuckDB: COPY ... PARTITION_BY in one process."""

from __future__ import annotations

import time

import duckdb

from benchmarks.child import Link


def parquet(
    link: Link, *, source: str, by: str, partitions: int, workers: int, output: str, scratch: str
) -> None:
    """Read, partition and write once."""
    files = source if source.endswith(".csv") else f"{source}/*.parquet"
    with duckdb.connect(config={"threads": workers, "temp_directory": scratch}) as connection:
        connection.execute("SET preserve_insertion_order = false")
        started = time.monotonic()
        connection.execute(
            f"COPY (SELECT *, (hash({by}) % {partitions})::INTEGER AS part "
            f"FROM '{files}') TO '{output}' "
            "(FORMAT parquet, COMPRESSION snappy, PARTITION_BY (part), "
            "PARQUET_VERSION V2, WRITE_BLOOM_FILTER false)"
        )
        link.report(seconds=time.monotonic() - started)
