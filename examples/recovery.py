"""Exactly-once running sums over three node processes, one of which is killed.

The engine author writes ``add_up``. It is called at startup and after each failure with the last
checkpoint: the positions to resume reading from, and the sums up to those positions.
"""

from __future__ import annotations

import logging
import multiprocessing
import os
import signal
import tempfile
from multiprocessing.connection import Connection

import anyio
import pyarrow as pa

from laminar import (
    Barrier,
    Data,
    Job,
    JobConfig,
    JobEpoch,
    JobExchange,
    KeyedState,
    Node,
    NodeConfig,
)

NODES = ["lima", "oslo", "tokyo"]
DAYS = [f"2026-12-{day:02}" for day in range(1, 13)]
RECEIPTS = 60
"""Receipts per day, in batches of ten."""

SCHEMA = pa.record_batch({"shop": ["any"], "cents": [0]}).schema
sums = KeyedState(["shop"])


async def add_up(epoch: JobEpoch) -> None:
    """Sum the receipts of each shop."""
    sums.restore(epoch.state("sums"), epoch.store)
    sums.expect(SCHEMA)
    async with epoch.exchange("by-shop", ["shop"]) as rows, anyio.create_task_group() as tasks:
        tasks.start_soon(read, epoch, rows)
        async for _, message in rows:
            if isinstance(message, Data):
                new = pa.table(message.batch)
                before = sums.get(new.group_by("shop").aggregate([]))
                both = pa.concat_tables([before, new]).group_by("shop")
                sums.put(both.aggregate([("cents", "sum")]).rename_columns(SCHEMA.names))
            elif isinstance(message, Barrier):
                epoch.save(message, "sums", sums)


async def read(epoch: JobEpoch, rows: JobExchange) -> None:
    """Read this node's share of the days, each from its checkpointed position."""
    me = epoch.nodes.index(epoch.node)
    async with rows.source() as source:
        for day in DAYS[me :: len(epoch.nodes)]:
            for first in range(epoch.positions.get(day, 0), RECEIPTS, 10):
                shops = [f"shop {number % 7}" for number in range(first, first + 10)]
                batch = pa.record_batch({"shop": shops, "cents": [100] * 10})
                await source.send(batch, {day: first + 10})
                await anyio.sleep(0.02)
            if epoch.node == "tokyo" and epoch.restored is None and day == DAYS[8]:
                os.kill(os.getpid(), signal.SIGKILL)


async def work(name: str, folder: str, seed: str | None, parent: Connection) -> None:
    """Run one node until the job finishes."""
    async with Node(NodeConfig(name, seeds=(seed,) if seed else ())) as node:
        parent.send(node.local_addr)
        config = JobConfig(checkpoint_every_s=0.1)
        await Job(node, "receipts", NODES, store=folder, config=config).run(add_up)
    parent.send(sums.rows().to_pylist())


def run_node(name: str, folder: str, seed: str | None, parent: Connection) -> None:
    """Entry point of a node's process."""
    logging.disable(logging.WARNING)  # the node failure is intentional
    anyio.run(work, name, folder, seed, parent)


def main() -> None:
    """Start the nodes, and check the sums of the survivors."""
    context = multiprocessing.get_context("spawn")
    seed, pipes = None, {}
    with tempfile.TemporaryDirectory() as folder:
        for name in NODES:
            pipes[name], theirs = context.Pipe()
            context.Process(target=run_node, args=(name, folder, seed, theirs)).start()
            theirs.close()
            address = pipes[name].recv()
            seed = seed or address
        total = 0
        for name, pipe in pipes.items():
            try:
                found = pipe.recv()
            except EOFError:
                print(f"{name} was killed")
                continue
            print(f"{name} has the sums of {len(found)} shops")
            total += sum(row["cents"] for row in found)
    if total != 100 * RECEIPTS * len(DAYS):
        raise SystemExit(f"wrong total: {total} cents")
    print(f"{total} cents: each receipt was counted exactly once")


if __name__ == "__main__":
    main()
