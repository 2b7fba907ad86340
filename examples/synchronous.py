"""The blocking API: two nodes partition receipts by shop and sum them with polars, without asyncio.

Both nodes run in threads here. In a real job each is a separate process that calls :func:`add_up`.
"""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import polars

import laminar
from laminar import BlockingExchange, BlockingNode, Data, HashPartitioner, NodeConfig


def read_receipts(day: int) -> polars.DataFrame:
    """One day's receipts of all shops."""
    shops = polars.Series("shop", ["harbour", "market", "station"] * 100_000)
    return polars.DataFrame({"shop": shops, "cents": [100 + day] * len(shops)})


def send(receipts: BlockingExchange, days: range) -> None:
    """Send each receipt to the node that owns its shop."""
    with receipts.sending():  # ends the stream, or fails the exchange if this block raises
        for day in days:
            receipts.send(read_receipts(day))


def add_up(node: BlockingNode, days: range) -> Counter[str]:
    """Read this node's days; return the sums of the shops that it owns."""
    by_shop = HashPartitioner(["shop"], node.ready(2))
    # The exchange closes first: if the loop below raises, that releases a waiting sender.
    with ThreadPoolExecutor(1) as other_thread, node.exchange("receipts", by_shop) as receipts:
        # Sending blocks under backpressure, so it runs in a separate thread.
        sending = other_thread.submit(send, receipts, days)
        sums: Counter[str] = Counter()
        for _, message in receipts:  # until every node has ended
            if isinstance(message, Data):
                frame = polars.DataFrame(message.batch)
                sums.update(dict(frame.group_by("shop").agg(polars.sum("cents")).iter_rows()))
        sending.result()
    return sums


def main() -> None:
    """Start two nodes, give each half of the days, and print the results."""
    with (
        laminar.connect(NodeConfig("lima")) as lima,
        laminar.connect(NodeConfig("tokyo", seeds=(lima.local_addr,))) as tokyo,
        ThreadPoolExecutor() as threads,
    ):
        found = threads.map(add_up, (lima, tokyo), (range(5), range(5, 10)))
        sums = {shop: cents for each in found for shop, cents in each.items()}
    for shop, cents in sorted(sums.items()):
        print(f"{shop}: {cents / 100:,.2f}")


if __name__ == "__main__":
    main()
