"""A distributed hash join of orders and customers over two channels.

Both sides are partitioned by customer id over the same nodes, so matching rows reach the same node.
Each node builds a hash table of its customers, then probes it with the stream of orders. During the
build, the orders wait in their own channel's window and block no other channel.
"""

from __future__ import annotations

from contextlib import AsyncExitStack
from functools import partial

import anyio
import pyarrow as pa

from laminar import Data, Exchange, HashPartitioner, NodeId, ShuffleReceiver, ShuffleSender

NODES = [NodeId("lima"), NodeId("oslo"), NodeId("tokyo")]
CUSTOMERS, ORDERS = 300, 9_000


def customers_at(node: int) -> pa.Table:
    """A node's input: every third customer."""
    ids = range(node, CUSTOMERS, len(NODES))
    return pa.table({"customer": ids, "name": [f"customer {number}" for number in ids]})


def orders_at(node: int) -> pa.Table:
    """A node's input: every third order, of any customer."""
    numbers = range(node, ORDERS, len(NODES))
    return pa.table({"order": numbers, "customer": [number * 7 % CUSTOMERS for number in numbers]})


async def join(customers: Exchange, orders: Exchange) -> pa.Table:
    """Return this node's partition of the orders, joined with the customer names."""
    build = [message.batch async for _, message in customers if isinstance(message, Data)]
    table = pa.Table.from_batches(build)
    joined = []
    async for _, message in orders:
        if isinstance(message, Data):
            probe = pa.Table.from_batches([message.batch])
            joined.append(probe.join(table, "customer", join_type="inner"))
    return pa.concat_tables(joined)


async def run_node(
    number: int, receiver: ShuffleReceiver, sender: ShuffleSender, results: dict[str, pa.Table]
) -> None:
    """Send this node's share of both inputs while joining the rows it receives."""
    partitioner = HashPartitioner(["customer"], NODES)
    by_customer = partial(Exchange, sender=sender, receiver=receiver, partitioner=partitioner)

    async def send(exchange: Exchange, rows: pa.Table) -> None:
        await exchange.send(rows)
        await exchange.end()

    async with (
        by_customer("customers") as customers,
        by_customer("orders") as orders,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(send, customers, customers_at(number))
        tasks.start_soon(send, orders, orders_at(number))
        results[sender.local_id] = await join(customers, orders)


async def main() -> None:
    """Start the nodes, register their addresses with each other, and check the join."""
    results: dict[str, pa.Table] = {}
    async with AsyncExitStack() as stack:
        receivers = [await stack.enter_async_context(ShuffleReceiver.bind(node)) for node in NODES]
        senders = [await stack.enter_async_context(ShuffleSender(node)) for node in NODES]
        async with anyio.create_task_group() as tasks:
            for number, (receiver, sender) in enumerate(zip(receivers, senders, strict=True)):
                for other in receivers:
                    sender.register_peer(other.local_id, other.local_addr)
                tasks.start_soon(run_node, number, receiver, sender, results)

    for node, table in sorted(results.items()):
        print(f"{node}: {table.num_rows} orders of {len(table['customer'].unique())} customers")
    everything = pa.concat_tables(results.values()).sort_by("order")
    customer = [number * 7 % CUSTOMERS for number in range(ORDERS)]
    name = [f"customer {number}" for number in customer]
    right = everything.to_pydict() == {
        "order": list(range(ORDERS)),
        "customer": customer,
        "name": name,
    }
    print("the join is", "complete and correct" if right else "WRONG")


if __name__ == "__main__":
    anyio.run(main)
