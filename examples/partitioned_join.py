"""Join two inputs with DuckDB, one partition at a time, in less memory than they take.

Both nodes run in threads here. In a cluster each is a process that calls :func:`join`.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import duckdb

import laminar


def join(node: laminar.BlockingNode) -> int:
    """Insert this node's share of both inputs; return the number of joined rows here."""
    nodes = node.ready(2)
    share = f"range({nodes.index(node.id)}, 400000, {len(nodes)})"
    pool = laminar.BufferPool(1 << 20)  # one budget for both inputs; the rest spills
    with (
        duckdb.connect() as db,
        node.shuffle("orders", by="id", nodes=nodes, partitions=8, memory_limit=pool) as orders,
        node.shuffle("items", by="order_id", nodes=nodes, partitions=8, memory_limit=pool) as items,
    ):
        orders.insert(db.sql(f"from {share} select range as id"))
        items.insert(db.sql(f"from {share} select range // 4 as order_id"))
        orders.finish()
        items.finish()
        joined = 0
        for _, (left, right) in orders.zip(items):
            rows = db.from_arrow(left).join(db.from_arrow(right), "id = order_id")
            joined += len(rows)
    return joined


def main() -> None:
    """Start two nodes and add up their results."""
    with (
        ThreadPoolExecutor() as threads,
        laminar.connect(laminar.NodeConfig("lima")) as lima,
        laminar.connect(laminar.NodeConfig("tokyo", seeds=(lima.local_addr,))) as tokyo,
    ):
        print(f"{sum(threads.map(join, (lima, tokyo))):,} items matched an order")


if __name__ == "__main__":
    main()
