"""One measured node, the hub, and many peers that are connected only to it.

A thousand nodes would form a full mesh, which no single machine can run. So each is only the data
plane of a node, and a peer takes part in the hub's shuffles through an exchange with the hub alone.
"""

from __future__ import annotations

import os
import pickle
import random
import time
import tracemalloc
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import asynccontextmanager
from dataclasses import asdict, replace
from functools import cache
from itertools import count, repeat
from typing import Any

import anyio
import numpy as np
import psutil
import pyarrow as pa
from anyio.abc import TaskGroup

from benchmarks.child import Link
from benchmarks.fabric.rows import BATCH_ROWS, KEY, Tally, numbered, with_keys
from benchmarks.peers.laminar import CONFIG, run
from benchmarks.process import peak_rss_bytes
from laminar import (
    Data,
    Exchange,
    HashPartitioner,
    ShuffleConfig,
    ShuffleOutput,
    ShuffleReceiver,
    ShuffleSender,
    SinglePartitioner,
    Watermark,
)
from laminar.net.descriptors import reserve_descriptors
from laminar.node.data_plane import DataPlane
from laminar.shuffle.retained.service import RetainedOutputs

HUB = "hub"
DESCRIPTORS_PER_PEER = 5
"""Its listener, and a session and a fetch connection in each direction."""
BLOCKED_S = 1.0
"""Senders that make no progress for so long count as blocked."""


class Endpoint(DataPlane):
    """A node without discovery and control plane."""

    @asynccontextmanager
    async def opened(self, config: ShuffleConfig) -> AsyncIterator[Endpoint]:
        async with (
            ShuffleReceiver.bind(self.id, config=config) as self._receiver,
            ShuffleSender(self.id, config=config) as self._sender,
            RetainedOutputs(self.sender, self.receiver, random.Random()) as self._retained,
        ):
            yield self


class Side:
    """The nodes of one process. Its public methods are the requests that the process serves."""

    def __init__(self, nodes: list[Endpoint], ids: list[str], batches: int, tasks: TaskGroup):
        self._nodes, self._ids, self._batches, self._tasks = nodes, ids, batches, tasks
        # As node.shuffle places one partition on each node.
        self._partitioner = HashPartitioner([KEY], ids, len(ids), placement=range(len(ids)))
        self._epoch = 0
        self._sent, self._received = Tally(), Tally()
        self._resumed = anyio.Event()
        self._running: list[anyio.Event] = []

    async def addresses(self) -> dict[str, str]:
        return {node.id: node.receiver.local_addr for node in self._nodes}

    async def connect(self, addresses: dict[str, str]) -> None:
        for node in self._nodes:
            for peer, address in addresses.items():
                node.sender.register_peer(peer, address)
                await node.sender.send_to(peer, Watermark(0))
            await node.sender.flush()

    async def wait_blocked(self) -> None:
        rows = None
        while rows != self._sent.rows:
            rows = self._sent.rows
            await anyio.sleep(BLOCKED_S)

    async def resume(self) -> None:
        """End a stall: consumers start, and endless inputs end."""
        self._resumed.set()
        while self._running:
            await self._running.pop().wait()

    async def finish_round(self) -> dict[str, Any]:
        report = {"sent": asdict(self._sent), "received": asdict(self._received)}
        self._sent, self._received = Tally(), Tally()
        self._epoch += 1
        for node in self._nodes:
            await node.drop_shuffle("rows")
        return report

    def _start(self, function: Callable[..., Awaitable[None]], *arguments: Any) -> None:
        """Run in the background; :meth:`resume` waits for it."""

        async def task() -> None:
            await function(*arguments)
            done.set()

        self._running.append(done := anyio.Event())
        self._tasks.start_soon(task)

    def _until_resumed(self, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        for batch in batches:
            if self._resumed.is_set():
                return
            self._sent.add([batch])
            yield batch

    async def _consume(self, exchange: Exchange, *, stalled: bool = False) -> list[int]:
        """Return the rows of each frame."""
        if stalled:
            await self._resumed.wait()
        sizes = []
        async for _, message in exchange:
            if isinstance(message, Data):
                self._received.add([message.batch])
                sizes.append(message.batch.num_rows)
        return sizes


class Hub(Side):
    """The measured node."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        (self._node,) = self._nodes
        self._input = [numbered(number) for number in range(self._batches)]
        self._input_tally = Tally().add(self._input)

    async def cpu_seconds(self) -> float:
        return time.process_time()

    async def send(self) -> None:
        self._sent = self._input_tally
        await self._shuffle(self._input)

    async def receive(self) -> None:
        await self._shuffle([])

    async def _shuffle(self, batches: Iterable[pa.RecordBatch]) -> None:
        shuffle = self._node.shuffle(
            "rows", by=KEY, nodes=self._ids, partitions=len(self._ids), epoch=self._epoch
        )
        async with shuffle:
            for batch in batches:
                await shuffle.insert(batch)
            await shuffle.finish()
            for _, reader in shuffle:
                self._received.add(reader)

    async def send_to_exchange(self) -> None:
        self._sent = self._input_tally
        await self._exchange(self._input)

    async def receive_from_exchange(self) -> None:
        await self._exchange([])

    async def _exchange(self, batches: Iterable[pa.RecordBatch], stalled: bool = False) -> None:
        async with (
            self._node.exchange("rows", self._partitioner, epoch=self._epoch) as exchange,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(_send_all, exchange, batches)
            await self._consume(exchange, stalled=stalled)

    async def write(self) -> str:
        self._sent, peers = self._input_tally, len(self._ids) - 1
        output = await self._node.write_shuffle("rows", self._input, by=KEY, partitions=peers)
        return _packed([output])

    async def read(self, handles: str) -> None:
        async for batch in self._node.read_shuffle(_unpacked(handles)):
            self._received.add([batch])

    # -- stalls ----------------------------------------------------------------------------

    async def trace_memory(self) -> None:
        self._partitioner.split(numbered(0))  # loads the code of the kernels
        self._resident = psutil.Process().memory_info().rss
        tracemalloc.start()

    async def memory(self) -> dict[str, int]:
        held, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        return {
            "held": pa.total_allocated_bytes() + held,
            "peak": pa.default_memory_pool().max_memory() + peak,
            "resident": peak_rss_bytes(os.getpid()) - self._resident,
        }

    async def start_shuffle(self) -> None:
        self._start(self._shuffle, self._until_resumed(map(numbered, count())))

    async def start_exchange(self, stalled: bool = False) -> None:
        """Either consume nothing, or send endlessly."""
        batches = [] if stalled else self._until_resumed(map(numbered, count()))
        self._start(self._exchange, batches, stalled)


class Peers(Side):
    """All other nodes."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._frames: dict[str, list[int]] = {}
        keys = pa.record_batch({KEY: np.arange(1 << 20)})
        of_hub = dict(self._partitioner.split(keys))[self._ids.index(HUB)]
        self._for_hub = cache(lambda rows: with_keys(np.resize(of_hub[KEY].to_numpy(), rows)))

    async def receive(self) -> None:
        async with anyio.create_task_group() as tasks:
            for node in self._nodes:
                tasks.start_soon(self._exchange, node, [])

    async def send(self) -> None:
        """Send frames of the sizes that the hub sent last: what full nodes would send to it."""
        async with anyio.create_task_group() as tasks:
            for node in self._nodes:
                batches = [self._for_hub(rows) for rows in self._frames[node.id]]
                self._sent.add(batches)
                tasks.start_soon(self._exchange, node, batches)

    async def _exchange(
        self, node: Endpoint, batches: Iterable[pa.RecordBatch], stalled: bool = False
    ) -> None:
        to_hub = SinglePartitioner(HUB)
        async with node.exchange("rows", to_hub, inputs=[HUB], epoch=self._epoch) as exchange:
            for batch in batches:
                await exchange.send(batch)
                exchange._steps.flush()  # or the batches would be collected into larger frames
            await exchange.end()
            self._frames[node.id] = await self._consume(exchange, stalled=stalled)

    async def write(self) -> str:
        outputs = []
        for number, node in enumerate(self._nodes):
            batch = numbered(number, self._batches * BATCH_ROWS // len(self._nodes))
            self._sent.add([batch])
            outputs.append(await node.write_shuffle("rows", batch))
        return _packed(outputs)

    async def read(self, handles: str) -> None:
        async def read(partition: int, node: Endpoint) -> None:
            async for batch in node.read_shuffle(outputs, partition):
                self._received.add([batch])

        outputs = _unpacked(handles)
        async with anyio.create_task_group() as tasks:
            for partition, node in enumerate(self._nodes):
                tasks.start_soon(read, partition, node)

    async def start_receiving(self, stalled: int) -> None:
        for number, node in enumerate(self._nodes):
            self._start(self._exchange, node, [], number < stalled)

    async def start_sending(self) -> None:
        for node in self._nodes:
            batches = self._until_resumed(repeat(self._for_hub(BATCH_ROWS)))
            self._start(self._exchange, node, batches)


async def _send_all(exchange: Exchange, batches: Iterable[pa.RecordBatch]) -> None:
    for batch in batches:
        await exchange.send(batch)
    await exchange.end()


def _packed(outputs: list[ShuffleOutput]) -> str:
    return pickle.dumps(outputs).hex()


def _unpacked(handles: str) -> list[ShuffleOutput]:
    return pickle.loads(bytes.fromhex(handles))


def serve(link: Link, *, role: str, peers: int, batches: int) -> None:
    """Run the hub or the peers, and call the method that each request names."""
    ids = [HUB, *(f"peer-{number:04}" for number in range(peers))]
    reserve_descriptors(DESCRIPTORS_PER_PEER * peers, "this benchmark")
    # Peers send frames back to back that full nodes would send one step apart.
    uncoalesced = replace(CONFIG, coalesce_bytes=1)
    kind, local, config = (Hub, ids[:1], CONFIG) if role == HUB else (Peers, ids[1:], uncoalesced)

    async def hold(name: str, *, task_status: Any) -> None:
        # A task for each: nested in one, their cancel scopes would slow every checkpoint.
        async with Endpoint(name).opened(config) as node:
            task_status.started(node)
            await anyio.sleep_forever()

    async def main() -> None:
        async with anyio.create_task_group() as tasks:
            side = kind([await tasks.start(hold, name) for name in local], ids, batches, tasks)
            while request := await anyio.to_thread.run_sync(link.receive):
                link.report(result=await getattr(side, request.pop("method"))(**request))
            tasks.cancel_scope.cancel()

    run("asyncio+uvloop", main)
