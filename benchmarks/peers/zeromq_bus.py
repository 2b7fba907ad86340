"""pyzmq on asyncio: a DEALER for each peer, which answers from a ROUTER."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack

import zmq
import zmq.asyncio

from benchmarks.child import Link
from benchmarks.peers.messages import serve


class _DealerConnection:
    def __init__(self, dealer: zmq.asyncio.Socket) -> None:
        self.receive = dealer.recv
        self._dealer = dealer

    async def send(self, payload: bytes) -> bool:
        try:
            await self._dealer.send(payload, zmq.NOBLOCK)
        except zmq.Again:
            return False
        return True


def echo(link: Link, *, me: str) -> None:
    """Echo every message."""

    async def answer(router: zmq.asyncio.Socket) -> None:
        while True:
            await router.send_multipart(await router.recv_multipart())

    async def main() -> None:
        with zmq.asyncio.Context() as context, context.socket(zmq.ROUTER) as router:
            port = router.bind_to_random_port("tcp://127.0.0.1")
            answering = asyncio.create_task(answer(router))
            link.report(address=f"127.0.0.1:{port}")
            await asyncio.to_thread(link.receive)
            answering.cancel()

    asyncio.run(main())


def hub(link: Link, *, addresses: dict[str, str], trips: int, count: int) -> None:
    """Send to all of ``addresses``, and wait for the replies."""

    async def main() -> None:
        with zmq.asyncio.Context() as context, ExitStack() as stack:
            connections = {}
            for peer, address in addresses.items():
                dealer = stack.enter_context(context.socket(zmq.DEALER))
                dealer.linger = 0  # discard messages queued for a stopped peer
                dealer.connect(f"tcp://{address}")
                connections[peer] = _DealerConnection(dealer)
            await serve(link, connections, addresses, trips, count)

    asyncio.run(main())
