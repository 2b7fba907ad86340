"""A join of two tables in a process pool whose processes each run one task and exit.

The rows pass through a store, so no process runs a node or opens a port. The store is a temporary
folder, or the folder or bucket that you name::

    python examples/stored_join.py s3://lake/shuffle
"""

from __future__ import annotations

import sys
from concurrent.futures import ProcessPoolExecutor
from itertools import repeat
from tempfile import TemporaryDirectory
from uuid import uuid4

import numpy as np
import pyarrow as pa

import laminar

TASKS, TASK_ROWS, PARTITIONS = 2, 100_000, 3


def write_orders(name: str, store: str, task: int) -> laminar.ShuffleOutput:
    """Task: partition a share of the orders."""
    ids = np.arange(task * TASK_ROWS, (task + 1) * TASK_ROWS)
    orders = pa.table({"id": ids, "customer": ids % 1000})
    return laminar.write_shuffle(name, orders, by="id", partitions=PARTITIONS, store=store)


def write_items(name: str, store: str, task: int) -> laminar.ShuffleOutput:
    """Task: partition one item of every order."""
    ids = np.arange(TASKS * TASK_ROWS)
    items = pa.table({"order_id": ids, "price": (ids + task) % 7})
    return laminar.write_shuffle(name, items, by="order_id", partitions=PARTITIONS, store=store)


def join(
    orders: list[laminar.ShuffleOutput], items: list[laminar.ShuffleOutput], partition: int
) -> int:
    """Task: join one partition of both tables, and count the result."""
    left = laminar.read_shuffle(items, partition).read_all()
    right = laminar.read_shuffle(orders, partition).read_all()
    return len(left.join(right, "order_id", "id", "inner"))


def main(store: str) -> None:
    """Run the join. The names are unique, so that other runs can share the store."""
    orders_name, items_name = f"orders {uuid4()}", f"items {uuid4()}"
    try:
        with ProcessPoolExecutor(2, max_tasks_per_child=1) as pool:
            orders = list(pool.map(write_orders, repeat(orders_name), repeat(store), range(TASKS)))
            items = list(pool.map(write_items, repeat(items_name), repeat(store), range(TASKS)))
            matches = sum(pool.map(join, repeat(orders), repeat(items), range(PARTITIONS)))
    finally:
        laminar.drop_shuffle(orders_name, store=store)
        laminar.drop_shuffle(items_name, store=store)
    print(f"{matches:,} items matched an order")


if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        main(sys.argv[1] if len(sys.argv) > 1 else folder)
