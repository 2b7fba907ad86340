"""A replica of Laminar's Raft log, and a client that writes to it from another process."""

from __future__ import annotations

import asyncio
import importlib.util
from contextlib import suppress
from time import monotonic

import anyio
import anyio.to_thread

from benchmarks.child import Link
from benchmarks.errors import ChildError
from benchmarks.stats import percentile
from laminar import Node, NodeConfig
from laminar.consensus.replicated_log import ReplicatedLog
from laminar.errors import Backpressure, LaminarError, NotLeaderError, PeerUnreachableError
from laminar.model import NodeId

TOPIC, PUT = "benchmark", "put"
OPTIONS = {"use_uvloop": importlib.util.find_spec("uvloop") is not None}
VALUE = bytes(100)
POLL_SECONDS = 0.01


class Values:
    """The state machine: the newest value of each key, which is the first 8 bytes of a command."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}
        self._revision = 0

    def apply(self, command: bytes) -> int:
        self._values[command[:8]] = command[8:]
        self._revision += 1
        return self._revision

    def save(self) -> bytes:
        pairs = b"".join(key + value for key, value in self._values.items())
        return self._revision.to_bytes(8) + pairs

    def load(self, state: bytes) -> None:
        self._revision = int.from_bytes(state[:8])
        size = 8 + len(VALUE)
        pieces = (state[at : at + size] for at in range(8, len(state), size))
        self._values = {piece[:8]: piece[8:] for piece in pieces}


def replica(
    link: Link, *, me: str, listen: str, seeds: list[str], voters: list[str], folder: str
) -> None:
    """Serve writes; report after joining, and after the first commit as the leader."""

    async def main() -> None:
        async with Node(NodeConfig(me, listen=listen, seeds=tuple(seeds))) as node:

            def send(peer: NodeId, data: bytes) -> None:
                with suppress(Backpressure, PeerUnreachableError):
                    node.bus.try_send(peer, TOPIC, data)

            def fail(error: LaminarError) -> None:
                raise error

            nodes = map(NodeId, voters)
            log = ReplicatedLog(node.id, folder, nodes, Values(), send, fail)
            async with log, anyio.create_task_group() as tasks:
                tasks.start_soon(_listen, node, log)
                tasks.start_soon(_lead, node, log, link)
                tasks.start_soon(_serve, node, log)
                await anyio.to_thread.run_sync(link.receive)
                tasks.cancel_scope.cancel()

    anyio.run(main, backend_options=OPTIONS)


async def _listen(node: Node, log: ReplicatedLog) -> None:
    async for peer, data in node.bus.subscribe(TOPIC):
        log.receive(peer, data)


async def _lead(node: Node, log: ReplicatedLog, link: Link) -> None:
    while (status := log.statistics(node.bus.is_connected)).down or not status.leader:  # noqa: ASYNC110
        await anyio.sleep(POLL_SECONDS)
    link.report(joined=True)
    while True:
        with suppress(NotLeaderError):
            async with log.lead("benchmark"):
                await log.propose(bytes(8) + VALUE)
                link.report(leads_since=monotonic())
                await anyio.sleep_forever()


async def _serve(node: Node, log: ReplicatedLog) -> None:
    async def put(peer: NodeId, command: bytes) -> None:
        revision = await log.propose(command)
        node.bus.try_send(peer, PUT, command[:8] + revision.to_bytes(8))

    async with asyncio.TaskGroup() as tasks:
        async for peer, command in node.bus.subscribe(PUT):
            tasks.create_task(put(peer, command))


def client(link: Link, *, seeds: list[str]) -> None:
    """On each request, run ``writers`` against the ``leader`` for some ``seconds``."""
    replies: dict[bytes, asyncio.Future[int]] = {}

    async def receive(node: Node) -> None:
        async for _, reply in node.bus.subscribe(PUT):
            replies.pop(reply[:8]).set_result(int.from_bytes(reply[8:]))

    async def main() -> None:
        config = NodeConfig("client", listen="127.0.0.1:0", seeds=tuple(seeds))
        async with Node(config) as node, anyio.create_task_group() as tasks:
            tasks.start_soon(receive, node)
            while request := await anyio.to_thread.run_sync(link.receive):
                link.report(**await _write(node, replies, **request))
            tasks.cancel_scope.cancel()

    anyio.run(main, backend_options=OPTIONS)


async def _write(
    node: Node, replies: dict[bytes, asyncio.Future[int]], leader: str, writers: int, seconds: float
) -> dict[str, float]:
    async def put(key: bytes) -> int:
        reply = replies[key] = asyncio.get_running_loop().create_future()
        node.bus.try_send(leader, PUT, key + VALUE)
        return await reply

    async def write(key: bytes) -> None:
        while (before := monotonic()) < began + seconds:
            await put(key)
            latencies.append(monotonic() - before)

    await node.bus.wait_connected(leader)
    latencies: list[float] = []
    first, began = await put(bytes(8)), monotonic()
    await asyncio.gather(*(write(number.to_bytes(8)) for number in range(writers)))
    rate = len(latencies) / (monotonic() - began)
    if (applied := await put(bytes(8)) - first - 1) != len(latencies):
        raise ChildError(f"{len(latencies)} writes were acknowledged and {applied} applied")
    return {"rate": rate, "p50": percentile(latencies, 50), "p99": percentile(latencies, 99)}
