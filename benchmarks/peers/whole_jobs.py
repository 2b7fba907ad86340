"""Jobs from files to files. Each reports the CPU time of all its processes, with their start."""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from benchmarks.child import Link

CORES = 2
KEY, SORT_KEY = "id", "c1"
PARTITIONS, FUNCTION_PARTITIONS, READ_PARTITIONS = 16, 64, 400
READ_OUTPUTS, READ_THREADS = 8, 4


class Moved(NamedTuple):
    """The bytes that a job has fetched from other processes, and written to files."""

    fetched: int = 0
    written: int = 0


def run(link: Link, *, job: str, source: str, output: str) -> None:
    """Run one of :data:`JOBS`, whose workers have exited when it returns."""
    moved = JOBS[job](source, output)
    link.report(cpu_s=sum(os.times()[:4]), **moved._asdict())


def _moved(summary: Any) -> Moved:
    return Moved(summary.bytes_sent, summary.bytes_written + summary.bytes_spilled)


def _shuffle(source: str, output: str) -> Moved:
    from laminar import run_shuffle

    return _moved(run_shuffle(source, by=KEY, out=output, partitions=PARTITIONS, workers=CORES))


def _sort(source: str, output: str) -> Moved:
    from laminar import sql

    query = f"select * from t order by {SORT_KEY}"
    return _moved(sql(query, {"t": source}, out=output, workers=CORES))


def _function(source: str, output: str) -> Moved:
    from laminar import map_partitions

    options: Any = {"by": KEY, "out": output, "partitions": FUNCTION_PARTITIONS, "workers": CORES}
    return _moved(map_partitions(lambda t: t.read_all(), {"t": source}, **options))


def _overlapping_reads(source: str, output: str) -> Moved:
    """Several threads of one node read the partitions that another node holds."""
    import pyarrow as pa
    import pyarrow.parquet as pq

    from laminar import NodeConfig, connect

    rows = pq.read_table(source)
    share = -(-len(rows) // READ_OUTPUTS)
    with (
        connect(NodeConfig("holder")) as holder,
        connect(NodeConfig("reader", seeds=(holder.local_addr,))) as node,
        ThreadPoolExecutor(READ_THREADS) as threads,
    ):
        node.ready(2)
        parts = (rows.slice(start, share) for start in range(0, len(rows), share))
        outputs = [
            holder.write_shuffle("rows", part, by=KEY, partitions=READ_PARTITIONS) for part in parts
        ]

        def read(partition: int) -> pa.Table:
            with node.read_shuffle(outputs, partition) as reader:
                return reader.read_all()

        result = pa.concat_tables(threads.map(read, range(READ_PARTITIONS)))
        statistics = node.statistics().retained, holder.statistics().retained
    os.makedirs(output)
    pq.write_table(result, f"{output}/rows.parquet", compression="none", use_dictionary=False)
    return Moved(statistics[0].fetched_bytes, statistics[1].spilled_bytes)


def _polars_shuffle(source: str, output: str) -> Moved:
    os.environ["POLARS_MAX_THREADS"] = str(CORES)
    import polars as pl

    part = pl.col(KEY).hash() % PARTITIONS
    files = pl.PartitionBy(output, key={"part": part}, include_key=False)
    rows = pl.scan_parquet(f"{source}/*.parquet")
    rows.sink_parquet(files, compression="snappy", maintain_order=False, mkdir=True)
    return Moved()


def _duckdb_sort(source: str, output: str) -> Moved:
    import duckdb

    os.makedirs(output)
    config: Any = {"threads": CORES}  # within 2 GiB, the largest table takes many minutes
    with duckdb.connect(config=config) as connection:
        rows = connection.read_parquet(f"{source}/*.parquet").order(SORT_KEY)
        rows.write_parquet(f"{output}/rows.parquet")
    return Moved()


JOBS: dict[str, Callable[[str, str], Moved]] = {
    "shuffle": _shuffle,
    "sort": _sort,
    "function": _function,
    "overlapping reads": _overlapping_reads,
    "polars shuffle": _polars_shuffle,
    "DuckDB sort": _duckdb_sort,
}
