"""The functions that the test shards run; each process imports this module."""

import os
import time
from pathlib import Path

import anyio
import pyarrow as pa

from laminar import Data, End, HashPartitioner

ROWS = 1000


async def shuffle(folder, shards, node):
    """Send rows to all shards by key, and record the received ones."""
    nodes = await node.ready(shards)
    first = ROWS * nodes.index(node.id)
    found = []
    async with node.exchange("rows", HashPartitioner(["id"], nodes)) as exchange:
        await exchange.send(pa.record_batch({"id": range(first, first + ROWS)}))
        await exchange.end()
        async for _, message in exchange:
            if isinstance(message, Data):
                found += message.batch["id"].to_pylist()
    write_result(folder, node, " ".join(map(str, found)))


async def receive(folder, node):
    """Record the received rows until ``End``."""
    found = []
    async for peer, message in node.receiver:
        if isinstance(message, End):
            write_result(folder, node, " ".join(found))
            return
        found.append(f"{peer}:{message.batch['x'][0]}")


async def idle(folder, node):
    """Record the pid, and fork a child that survives when this process is killed."""
    write_result(folder, node, f"{os.getpid()} {fork()}")
    await anyio.sleep_forever()


async def fail(node):
    if node.id.endswith("/1"):
        raise RuntimeError("no luck")
    await anyio.sleep_forever()


def fork():
    """Fork a child that inherits all file descriptors."""
    pid = os.fork()
    if not pid:
        time.sleep(60)
        os._exit(0)
    return pid


def hang(shard):
    """A shard whose process never gets to its node."""
    if shard == 1:
        time.sleep(1000)


def write_result(folder, node, text):
    path = Path(folder, node.id.replace("/", "-"))
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").rename(path)
