"""A node process that continuously repartitions numbered rows and prints its events.

Its settings are one JSON argument, and it prints one JSON object per line. The input line "stop"
makes it stop sending and, once all rows have arrived, report how many it sent; a key of ``BUSY``
makes it block its event loop in that way. It exits at the end of its input, so it cannot outlive
its test.
"""

import json
import re
import sys
import time
from array import array
from functools import partial

import anyio
import pyarrow as pa

from laminar import Data, HashPartitioner, Node, NodeConfig, ShuffleConfig
from laminar.config import GossipConfig
from laminar.errors import FanOutError, LaminarError, RemoteError

PAUSE_S = 0.01
"""Between two batches, which have a row for every node."""

SHUFFLE = ShuffleConfig(
    keys=(bytes(range(32)),),
    backoff_max_s=0.2,
    dial_timeout_s=1.0,
    keepalive_interval_s=0.2,
    keepalive_timeout_s=0.8,
    reconnect_timeout_s=60.0,
)


BUSY_S = 2.5
"""Three times the keepalive timeout, and seven times a member's silence limit."""


def compute() -> None:
    """Spin in Python, which lets other threads run."""
    ends = time.monotonic() + BUSY_S
    while time.monotonic() < ends:
        pass


def hold_gil() -> None:
    """Hold the GIL, as some C calls do."""
    ends, length = time.monotonic() + BUSY_S, 22
    while time.monotonic() < ends:
        began = time.monotonic()
        re.match("(a+)+b", "a" * length)  # takes twice as long with each letter
        length += time.monotonic() - began < BUSY_S / 4


BUSY = {"sleep": lambda: time.sleep(BUSY_S), "compute": compute, "hold": hold_gil}


def report(event: str, **fields: object) -> None:
    print(json.dumps({"event": event, **fields}), flush=True)


def batch_of(**columns: list[int]) -> pa.RecordBatch:
    """Made without ``pa.array``, which imports pandas where there is one."""
    arrays = [
        pa.Array.from_buffers(pa.int64(), len(values), [None, pa.py_buffer(array("q", values))])
        for values in columns.values()
    ]
    return pa.RecordBatch.from_arrays(arrays, list(columns))


class Workload:
    """The workload of one of ``nodes``."""

    def __init__(self, node: Node, nodes: list[str]) -> None:
        self.node = node
        self.incarnation = time.time_ns()
        self.sent = dict.fromkeys(nodes, 0)
        self.stopped = False
        partitioner = HashPartitioner(["key"], nodes)
        self.exchange = node.exchange("rows", partitioner)
        parts = partitioner.split(batch_of(key=list(range(1000))))
        self.keys = {nodes[index]: part["key"][0].as_py() for index, part in parts}
        """For each node, a key that it owns."""

    async def run(self) -> None:
        report("listening", addr=self.node.local_addr)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self.report_members)
            tasks.start_soon(self.report_peers)
            tasks.start_soon(self.report_rounds)
            tasks.start_soon(self.receive)
            tasks.start_soon(self.send)
            read = partial(anyio.to_thread.run_sync, sys.stdin.readline, abandon_on_cancel=True)
            while line := await read():
                if line == "stop\n":
                    await self.stop()
                else:
                    BUSY[line.strip()]()
                    report("idle")
            tasks.cancel_scope.cancel()

    async def report_members(self) -> None:
        async with self.node.watch_members() as members:
            async for member in members:
                report("member", node=member.node, state=member.state.value)

    async def report_peers(self) -> None:
        async with self.node.sender.watch_peers() as events:
            async for event in events:
                report("peer", peer=event.peer, state=event.state.value, reason=event.reason)

    async def report_rounds(self) -> None:
        """Report the number of gossip rounds, which tests use as the node's clock."""
        while True:
            report("round", number=self.node.statistics().discovery.gossip.rounds)
            await anyio.sleep(4 * self.node.config.gossip.interval_s)

    async def stop(self) -> None:
        self.stopped = True
        await self.node.sender.flush()
        report("stopped", sent=self.sent)

    async def send(self) -> None:
        await self.node.ready(len(self.sent))
        while not self.stopped:
            batch = batch_of(
                key=list(self.keys.values()),
                incarnation=[self.incarnation] * len(self.keys),
                number=[self.sent[node] for node in self.keys],
            )
            for node in self.keys:
                self.sent[node] += 1
            try:
                await self.exchange.send(batch)
            except FanOutError as error:
                for failure in error.failures.values():
                    self.report_error("sender", failure)
            except LaminarError as error:
                self.report_error("sender", error)
            await anyio.sleep(PAUSE_S)

    async def receive(self) -> None:
        while True:
            try:
                peer, message = await anext(self.exchange)
            except RemoteError as error:
                self.report_error("receiver", error)
                self.exchange.readmit(error.peer)
                continue
            if isinstance(message, Data):
                for row in message.batch.to_pylist():
                    report("row", peer=peer, incarnation=row["incarnation"], number=row["number"])

    def report_error(self, side: str, error: LaminarError) -> None:
        peer = error.peer if isinstance(error, RemoteError) else None
        report("error", side=side, kind=type(error).__name__, peer=peer, text=str(error))


async def main(config: NodeConfig, nodes: list[str]) -> None:
    async with Node(config) as node:
        await Workload(node, nodes).run()


if __name__ == "__main__":
    node, listen, advertise, seed, nodes, loop, interval_s = json.loads(sys.argv[1]).values()
    gossip = GossipConfig(interval_s=interval_s, resolve_interval_s=5 * interval_s)
    config = NodeConfig(
        node, listen, advertise=advertise, seeds=(seed,), shuffle=SHUFFLE, gossip=gossip
    )
    anyio.run(
        main,
        config,
        nodes,
        backend="trio" if loop == "trio" else "asyncio",
        backend_options={"use_uvloop": True} if loop == "uvloop" else {},
    )
