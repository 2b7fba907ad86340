"""A random shuffle from Parquet to Parquet in each peer, which imports only its own library.

Run as ``python -m benchmarks.peers.random_shuffles PEER SOURCE OUTPUT KEY GROUP_ROWS``.
"""

from __future__ import annotations

import os
import sys
from typing import NamedTuple

SEED = 7
MEMORY = "2GiB"


class Job(NamedTuple):
    """``key`` names columns that are unique together, and ``group_rows`` suits the rows' width."""

    source: str
    output: str
    key: str
    group_rows: int


def _daft(job: Job) -> None:
    os.environ.update(DO_NOT_TRACK="1", DAFT_ANALYTICS_ENABLED="0", DAFT_PROGRESS_BAR="0")
    import daft

    daft.read_parquet(job.source).shuffle(seed=SEED).write_parquet(job.output, compression="snappy")


def _duckdb(job: Job) -> None:
    import duckdb

    config = {"memory_limit": MEMORY, "temp_directory": f"{job.output}/spilled"}
    with duckdb.connect(config=config) as connection:
        rows = connection.read_parquet(f"{job.source}/*.parquet").order(f"hash({job.key})")
        rows.write_parquet(f"{job.output}/0.parquet", row_group_size=job.group_rows)


def _polars(job: Job) -> None:
    import polars as pl

    rows = pl.read_parquet(job.source).sample(fraction=1, shuffle=True, seed=SEED)
    rows.write_parquet(
        f"{job.output}/0.parquet", compression="snappy", row_group_size=job.group_rows
    )


def _ray(job: Job) -> None:
    import ray.data

    from benchmarks.peers.ray import _cluster

    with _cluster(len(os.sched_getaffinity(0))):
        ray.data.read_parquet(job.source).random_shuffle(seed=SEED).write_parquet(job.output)


PEERS = {"Daft": _daft, "DuckDB": _duckdb, "Ray Data": _ray, "polars, in memory": _polars}

if __name__ == "__main__":
    peer, source, output, key, group_rows = sys.argv[1:]
    os.mkdir(output)
    PEERS[peer](Job(source, output, key, int(group_rows)))
