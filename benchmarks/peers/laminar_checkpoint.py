"""A job of Laminar on two nodes, and how long its checkpoints take."""

from __future__ import annotations

from functools import partial
from math import inf

import anyio
import numpy as np
import pyarrow as pa

from benchmarks.child import Link
from benchmarks.peers.laminar import run
from laminar import Data, Job, JobConfig, Node, NodeConfig, ShuffleConfig, open_store
from laminar.checkpoint.epoch import JobEpoch
from laminar.checkpoint.exchange import JobExchange

NODES = ("a", "b")
ROWS = 65_536
EVERY_S = 0.2


def durations(
    link: Link,
    *,
    folder: str,
    checkpoints: int,
    full: bool,
    window_bytes: int,
    busy_s: float,
    unaligned: bool,
) -> None:
    """Report the seconds of each of the first ``checkpoints``, and the bytes that it refers to.

    Operators take ``busy_s`` for a batch. ``full``: sources send as fast as they can, else nothing.
    """
    rng = np.random.default_rng(1)
    batch = pa.record_batch(
        {"key": rng.integers(0, 10**6, ROWS), "value": rng.integers(0, 1000, ROWS)}
    )
    config = JobConfig(
        checkpoint_every_s=EVERY_S,
        checkpoints_in_flight_max=1,
        unaligned_after_s=0.001 if unaligned else inf,
    )

    async def read(rows: JobExchange, split: str) -> None:
        async with rows.source() as source:
            number = 0
            while full:
                number += 1
                await source.send(batch, {split: number})
            await anyio.sleep_forever()

    async def work(split: str, epoch: JobEpoch) -> None:
        async with epoch.exchange("by-key", ["key"]) as rows, anyio.create_task_group() as tasks:
            tasks.start_soon(read, rows, split)
            async for _, message in rows:
                if isinstance(message, Data):
                    await anyio.sleep(busy_s)

    async def main() -> None:
        store = open_store(folder)
        shuffle = ShuffleConfig(window_bytes=window_bytes)
        async with Node(NodeConfig(NODES[0], shuffle=shuffle)) as first:
            second_config = NodeConfig(NODES[1], seeds=(first.local_addr,), shuffle=shuffle)
            async with Node(second_config) as second, anyio.create_task_group() as tasks:
                jobs = [Job(n, "job", NODES, store=store, config=config) for n in (first, second)]
                for job, node in zip(jobs, NODES, strict=True):
                    tasks.start_soon(job.run, partial(work, node))
                seen: dict[int, tuple[float, int]] = {}
                while len(seen) < checkpoints:
                    await anyio.sleep(EVERY_S / 10)
                    for job in jobs:
                        if job.checkpoint is not None:
                            last = job.checkpoint
                            seen[last.id] = last.duration_s, last.bytes
                link.report(checkpoints=list(seen.values()))
                tasks.cancel_scope.cancel()

    run("asyncio", main)
