"""Processes that exchange rows among themselves: the shards of one node, or a node each."""

from __future__ import annotations

import json
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import anyio
import anyio.to_thread
import numpy as np
import pyarrow as pa

from benchmarks.child import Link
from laminar import Data, HashPartitioner, Node, NodeConfig
from laminar.sharding.run_shards import Supervisor

ROWS = 65_536


def shards(link: Link, *, count: int, batches: int, folder: str) -> None:
    """Run all shards behind one address."""
    work = partial(exchange, count, batches, folder)
    supervisor = Supervisor(NodeConfig("a"), count, work)
    anyio.run(_run_until_stopped, link, supervisor.run)


def node(link: Link, *, me: str, seeds: list[str], count: int, batches: int, folder: str) -> None:
    """Run one node."""

    async def serve(lifetime: anyio.CancelScope) -> None:
        async with Node(NodeConfig(me, seeds=tuple(seeds))) as it:
            link.report(address=it.local_addr)
            with lifetime:
                await exchange(count, batches, folder, it)

    anyio.run(_run_until_stopped, link, serve, backend_options={"use_uvloop": True})


async def exchange(count: int, batches: int, folder: str, node: Node) -> None:
    """Send rows by key to all ``count`` nodes, write the timings, and keep running."""
    nodes = await node.ready(count)
    keys = np.random.default_rng(nodes.index(node.id)).integers(0, 1 << 40, ROWS)
    batch = pa.record_batch({"id": keys, "x": keys, "y": keys * 0.5, "z": keys * 0.25})
    by_id = HashPartitioner(["id"], nodes)
    async with node.exchange("connect", by_id) as first:  # and wait for each other
        await first.end()
        async for _ in first:
            pass
    began, rows = time.time(), 0
    async with node.exchange("rows", by_id) as it, anyio.create_task_group() as tasks:

        async def send() -> None:
            for _ in range(batches):
                await it.send(batch)
            await it.end()

        tasks.start_soon(send)
        async for _, message in it:
            if isinstance(message, Data):
                rows += message.batch.num_rows
    result = {"began": began, "ended": time.time(), "bytes": rows * batch.nbytes // ROWS}
    _write(Path(folder, node.id.replace("/", "-")), json.dumps(result | {"rows": rows}))
    await anyio.sleep_forever()


def _write(path: Path, text: str) -> None:
    path.write_text(text)
    path.rename(path.with_suffix(".json"))


async def _run_until_stopped(
    link: Link, serve: Callable[[anyio.CancelScope], Awaitable[None]]
) -> None:
    lifetime = anyio.CancelScope()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(serve, lifetime)
        await anyio.to_thread.run_sync(link.receive)
        lifetime.cancel()
