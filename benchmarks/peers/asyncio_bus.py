"""Plain asyncio streams with length-prefixed messages."""

from __future__ import annotations

import asyncio
import struct

from benchmarks.child import Link
from benchmarks.peers.messages import QUEUE_BYTES, serve

LENGTH = struct.Struct("<I")


class _StreamConnection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    async def send(self, payload: bytes) -> bool:
        if self._writer.transport.get_write_buffer_size() > QUEUE_BYTES:
            return False
        self._writer.write(LENGTH.pack(len(payload)) + payload)
        return True

    async def receive(self) -> bytes:
        (length,) = LENGTH.unpack(await self._reader.readexactly(LENGTH.size))
        return await self._reader.readexactly(length)


def echo(link: Link, *, me: str) -> None:
    """Echo every message."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = _StreamConnection(reader, writer)
        try:
            while True:
                await connection.send(await connection.receive())
        except (asyncio.IncompleteReadError, ConnectionError):
            writer.close()

    async def main() -> None:
        server = await asyncio.start_server(answer, "127.0.0.1", 0)
        host, port = server.sockets[0].getsockname()
        link.report(address=f"{host}:{port}")
        await asyncio.to_thread(link.receive)
        server.close()

    asyncio.run(main())


def hub(link: Link, *, addresses: dict[str, str], trips: int, count: int) -> None:
    """Send to all of ``addresses``, and wait for the replies."""

    async def main() -> None:
        connections = {}
        for peer, address in addresses.items():
            host, _, port = address.rpartition(":")
            connections[peer] = _StreamConnection(*await asyncio.open_connection(host, int(port)))
        await serve(link, connections, addresses, trips, count)

    asyncio.run(main())
