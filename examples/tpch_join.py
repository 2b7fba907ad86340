"""A join of TPC-H tables on any task scheduler; see ``dask_join.py`` and ``ray_join.py``.

Write tasks keep their rows in the node of their worker process and return handles. Join tasks get
the handles and fetch their partition. If a worker dies, only its write tasks are repeated. The
outputs belong to a node of the job, so they are freed when the job ends or its driver dies.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from uuid import uuid4

import polars as pl
import pyarrow.parquet as pq

import laminar
from laminar import BlockingNode, NodeConfig, OutputLostError, ShuffleOutput

COLUMNS = {  # the key comes first
    "orders": ["o_orderkey", "o_orderpriority"],
    "lineitem": ["l_orderkey", "l_shipmode", "l_quantity"],
}
GROUPS = ["o_orderpriority", "l_shipmode"]
SPLITS, PARTITIONS, ATTEMPTS, TIMEOUT_S = 4, 8, 10, 120
NODES: dict[str, BlockingNode] = {}

Run = Callable[[Sequence[Callable[[], Any]]], list[Any]]
"""Runs tasks on the workers, and returns the result or the ``OutputLostError`` of each."""


class Split(NamedTuple):
    """The input of one write task."""

    table: str
    path: Path
    number: int


def node_config(name: str, *seeds: str) -> NodeConfig:
    """Only this user's nodes can join. On several machines, set ``listen`` and ``keys_file``."""
    return NodeConfig(name, seeds=seeds)


def worker_node(seed: str) -> BlockingNode:
    """The node of this process, which must run one task at a time.

    It outlives the tasks, and leaves the cluster when the process exits.
    """
    if seed not in NODES:
        for earlier in [other for other, node in NODES.items() if not node.list_outputs()]:
            NODES.pop(earlier).__exit__(None, None, None)
        config = node_config(f"worker-{uuid4().hex[:12]}", seed)
        NODES[seed] = laminar.connect(config).__enter__()
    return NODES[seed]


def write(seed: str, job: str, split: Split) -> ShuffleOutput:
    """Task: partition a share of a table's row groups by the order key."""
    node, columns = worker_node(seed), COLUMNS[split.table]
    with pq.ParquetFile(split.path) as file:
        groups = list(range(split.number, file.num_row_groups, SPLITS))
        rows = file.read_row_groups(groups, columns, use_threads=False)
    return node.write_shuffle(split.table, rows, by=columns[0], partitions=PARTITIONS, owner=job)


def join(seed: str, orders: list[ShuffleOutput], lineitem: list[ShuffleOutput]) -> pl.DataFrame:
    """Task: join and aggregate the partition that the handles select."""
    read = partial(worker_node(seed).read_shuffle, timeout_s=TIMEOUT_S)
    with read(lineitem) as left, read(orders) as right:
        items, headers = pl.DataFrame(left).lazy(), pl.DataFrame(right).lazy()
    joined = items.join(headers, left_on="l_orderkey", right_on="o_orderkey")
    return joined.group_by(GROUPS).agg(pl.len(), pl.sum("l_quantity")).collect()


def run_job(driver: BlockingNode, run: Run, orders: Path, lineitem: Path) -> pl.DataFrame:
    """Lines and quantity by order priority and ship mode. ``driver`` is only the gossip seed."""
    seed, job = driver.local_addr, uuid4().hex
    paths = {"orders": orders.absolute(), "lineitem": lineitem.absolute()}
    unwritten = [Split(*table, number) for table in paths.items() for number in range(SPLITS)]
    outputs: dict[Split, ShuffleOutput] = {}
    results: dict[int, pl.DataFrame] = {}

    def share(table: str, partition: int) -> list[ShuffleOutput]:
        return [each.select(partition) for split, each in outputs.items() if split.table == table]

    with laminar.connect(node_config(job, seed)):
        for _ in range(ATTEMPTS):
            handles = run([partial(write, seed, job, split) for split in unwritten])
            outputs.update(zip(unwritten, handles, strict=True))
            pending = [p for p in range(PARTITIONS) if p not in results]
            tasks = [partial(join, seed, share("orders", p), share("lineitem", p)) for p in pending]
            lost: set[ShuffleOutput] = set()
            for partition, result in zip(pending, run(tasks), strict=True):
                if isinstance(result, OutputLostError):
                    lost.update(result.outputs)
                else:
                    results[partition] = result
            if len(results) == PARTITIONS:
                return pl.concat(results.values()).group_by(GROUPS).sum().sort(GROUPS)
            unwritten = [split for split, output in outputs.items() if output in lost]
    raise RuntimeError(f"outputs were lost in each of {ATTEMPTS} attempts")
