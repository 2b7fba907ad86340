"""polars: a partitioned sink of its streaming engine."""

from __future__ import annotations

import os
import time

from benchmarks.child import Link


def parquet(
    link: Link, *, source: str, by: str, partitions: int, workers: int, output: str, scratch: str
) -> None:
    """Read, partition and write once."""
    os.environ.update(POLARS_MAX_THREADS=str(workers), POLARS_TEMP_DIR=scratch)
    import polars as pl

    started = time.monotonic()
    files = pl.PartitionBy(output, key={"part": pl.col(by).hash() % partitions}, include_key=False)
    rows = pl.scan_parquet(f"{source}/*.parquet")
    rows.sink_parquet(files, compression="snappy", maintain_order=False, mkdir=True)
    link.report(seconds=time.monotonic() - started)
