"""The join of ``examples/tpch_join.py``, and the same with the shuffles of Dask and Ray Data."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq

import laminar
from benchmarks.child import Link
from examples.tpch_join import COLUMNS, GROUPS, PARTITIONS, SPLITS, node_config, run_job

WORKERS = 2
Started = Iterator[Callable[[], list[Any]]]
"""Starts a cluster, yields the call that returns the rows of the result, and stops the cluster."""


def serve(link: Link, *, scheduler: str, ours: bool, tables: dict[str, str], scratch: str) -> None:
    """Join once per request."""
    os.environ["POLARS_MAX_THREADS"] = "1"  # for the workers, which have one core each
    start = partial(_example, scheduler) if ours else {"Dask": _dask, "Ray": _ray}[scheduler]
    with contextmanager(start)(tables, scratch) as join:
        link.report(ready=True)
        while link.receive():
            started = time.monotonic()
            rows = [[*keys, int(lines), int(quantity)] for *keys, lines, quantity in join()]
            link.report(seconds=time.monotonic() - started, rows=sorted(rows))


@contextmanager
def _task_runner(scheduler: str, scratch: str) -> Iterator[Any]:
    if scheduler == "Dask":
        from benchmarks.peers.dask import _cluster
        from examples import dask_join

        with _cluster(WORKERS, scratch) as client:
            yield partial(dask_join.run, client)
    else:
        from benchmarks.peers.ray import _cluster
        from examples import ray_join

        with _cluster(WORKERS, _system_config=ray_join.KEEP_IDLE_WORKERS):
            yield ray_join.run


def _example(scheduler: str, tables: dict[str, str], scratch: str) -> Started:
    paths = {table: Path(path) for table, path in tables.items()}
    config = node_config("driver")
    with _task_runner(scheduler, scratch) as run, laminar.connect(config) as driver:
        yield lambda: run_job(driver, run, **paths).rows()


def _load(path: str, table: str, split: int) -> pa.Table:
    """The example's split, in types that pandas and Arrow's join handle natively."""
    with pq.ParquetFile(path) as file:
        groups = range(split, file.num_row_groups, SPLITS)
        rows = file.read_row_groups(groups, COLUMNS[table], use_threads=False)
    types = dict.fromkeys(GROUPS, pa.large_string()) | {"l_quantity": pa.float64()}
    return rows.cast(pa.schema([(it.name, types.get(it.name, it.type)) for it in rows.schema]))


def _load_frame(path: str, table: str, split: int) -> Any:
    return _load(path, table, split).to_pandas()


def _aggregate(joined: Any) -> pa.Table:
    """As the example does."""
    return pl.DataFrame(joined).group_by(GROUPS).agg(pl.len(), pl.sum("l_quantity")).to_arrow()


def _dask(tables: dict[str, str], scratch: str) -> Started:
    import dask
    import dask.dataframe as dd

    from benchmarks.peers.dask import _cluster

    metas = {table: _load_frame(path, table, 0)[:0].copy() for table, path in tables.items()}

    def read(table: str) -> Any:
        load = partial(_load_frame, tables[table], table)
        return dd.from_map(load, range(SPLITS), meta=metas[table], enforce_metadata=False)

    def join() -> list[Any]:
        joined = read("lineitem").merge(
            read("orders"),
            left_on="l_orderkey",
            right_on="o_orderkey",
            npartitions=PARTITIONS,
            shuffle_method="p2p",
            broadcast=False,
        )
        sums = joined.groupby(GROUPS).l_quantity.agg(["count", "sum"], split_out=1)
        return sums.compute().reset_index().values.tolist()

    tuning = {"dataframe.convert-string": False}
    with dask.config.set(tuning), _cluster(WORKERS, scratch):
        yield join


def _ray(tables: dict[str, str], _: str) -> Started:
    import ray

    from benchmarks.peers.ray import _cluster
    from examples.ray_join import KEEP_IDLE_WORKERS

    def read(table: str) -> Any:
        return ray.data.range(SPLITS, override_num_blocks=SPLITS).map_batches(
            lambda split: _load(tables[table], table, int(split["id"][0])), batch_size=None
        )

    def join() -> list[Any]:
        joined = read("lineitem").join(
            read("orders"), "inner", PARTITIONS, on=("l_orderkey",), right_on=("o_orderkey",)
        )
        sums = joined.map_batches(_aggregate, batch_size=None, batch_format="pyarrow")
        return pl.DataFrame(sums.take_all()).group_by(GROUPS).sum().rows()

    with _cluster(WORKERS, _system_config=KEEP_IDLE_WORKERS):
        yield join
