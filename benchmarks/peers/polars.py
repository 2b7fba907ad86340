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
    is_csv = source.endswith(".csv")
    rows = (
        pl.scan_csv(source, try_parse_dates=True)
        if is_csv
        else pl.scan_parquet(f"{source}/*.parquet")
    )
    rows.sink_parquet(files, compression="snappy", maintain_order=False, mkdir=True)
    link.report(seconds=time.monotonic() - started)


def repartition(
    link: Link, *, source: str, by: str, partitions: int, workers: int, scratch: str
) -> None:
    """Load once; then partition in memory on each request."""
    os.environ.update(POLARS_MAX_THREADS=str(workers), POLARS_TEMP_DIR=scratch)
    import polars as pl

    rows = pl.read_parquet(f"{source}/*.parquet").rechunk()
    link.report(ready=True)
    while request := link.receive():
        started = time.monotonic()
        keyed = rows.with_columns(part=pl.col(by).hash() % partitions)
        parts = keyed.partition_by("part", maintain_order=False, include_key=False)
        seconds, kept = time.monotonic() - started, sum(map(len, parts))
        for number in range(len(parts)) if request["output"] else ():
            path = f"{request['output']}/part-{number}.parquet"
            parts[number].write_parquet(path, compression="snappy")
        del parts
        link.report(seconds=seconds, rows=kept)
