"""Three processes behind one address partition words by their first letter.

Each process is an ordinary node, also to peers on other machines. To run the same function from the
command line, use `laminar node --id lima --shards 3 --call shards:work`.
"""

from __future__ import annotations

import logging

import pyarrow as pa

from laminar import Data, HashPartitioner, Node, NodeConfig, run_shards

logging.getLogger("laminar").addHandler(logging.NullHandler())  # events are printed below

SHARDS = 3


async def work(node: Node) -> None:
    """The function that each process runs with its node."""
    nodes = await node.ready(min_members=SHARDS)
    letters = list("laminar")
    async with node.exchange("words", HashPartitioner(["letter"], nodes)) as words:
        await words.send(pa.record_batch({"letter": letters, "from": [node.id] * len(letters)}))
        await words.end()
        found = 0
        async for _, message in words:
            if isinstance(message, Data):
                found += message.batch.num_rows
    print(f"{node.id} has {found} rows\n", end="", flush=True)


if __name__ == "__main__":
    run_shards(NodeConfig("lima"), SHARDS, work)
    print("all shards of lima are done")
