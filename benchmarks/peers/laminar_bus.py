"""The control bus of Laminar's nodes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import anyio
import anyio.to_thread

from benchmarks.child import Link
from benchmarks.peers.messages import serve
from laminar import Backpressure, Node, NodeConfig
from laminar.bus.bus import Bus

TOPIC = "there"


class _BusConnection:
    """A peer answers on a topic of its own."""

    def __init__(self, bus: Bus, peer: str) -> None:
        self.receive: Callable[[], Awaitable[object]] = bus.subscribe(peer).__anext__
        self._bus = bus
        self._peer = peer

    async def send(self, payload: bytes) -> bool:
        try:
            self._bus.try_send(self._peer, TOPIC, payload)
        except Backpressure:
            return False
        return True


def echo(link: Link, *, me: str) -> None:
    """Echo every message."""

    async def answer(node: Node) -> None:
        async for peer, payload in node.bus.subscribe(TOPIC):
            node.bus.try_send(peer, me, payload)

    async def main() -> None:
        async with (
            Node(NodeConfig(me, listen="127.0.0.1:0", admin=None)) as node,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(answer, node)
            link.report(address=node.local_addr)
            await anyio.to_thread.run_sync(link.receive)
            tasks.cancel_scope.cancel()

    anyio.run(main)


def hub(link: Link, *, addresses: dict[str, str], trips: int, count: int) -> None:
    """Send to all of ``addresses``, and wait for the replies."""

    async def main() -> None:
        config = NodeConfig("hub", listen="127.0.0.1:0", seeds=tuple(addresses.values()))
        async with Node(config) as node:
            for peer in addresses:
                await node.bus.wait_connected(peer)
            connections = {peer: _BusConnection(node.bus, peer) for peer in addresses}
            await serve(link, connections, addresses, trips, count)

    anyio.run(main)
