"""Round-trip latency and throughput of small messages, for any transport."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from itertools import cycle, islice
from pathlib import Path
from typing import Protocol

import anyio
import anyio.to_thread

from benchmarks.child import Link
from benchmarks.errors import ChildError, PeerMissing
from benchmarks.stats import percentile

PAYLOAD = bytes(100)
FILLING = bytes(32 * 1024)
IN_FLIGHT = 500
"""Outstanding messages per peer in the throughput measurement."""
QUEUE_BYTES = 4 * 1024 * 1024
"""The send queue limit per peer, where it is configurable."""
STEADY_SECONDS = 0.3
"""A peer is stalled when nothing could be sent to it for this long."""


class Connection(Protocol):
    """A connection to one peer, which echoes every message."""

    async def send(self, payload: bytes) -> bool:
        """Send without waiting; ``False`` when the queue is full."""

    async def receive(self) -> object:
        """Wait for the next message of the peer."""


async def serve(
    link: Link,
    connections: Mapping[str, Connection],
    addresses: Mapping[str, str],
    trips: int,
    count: int,
) -> None:
    """Measure on each request; a ``stopped`` request instead fills the buffers to that peer."""
    flowing, stalled = dict(connections), None
    await _round_trips(list(flowing.values()), None, trips // 10)
    link.report(ready=True)
    while request := await anyio.to_thread.run_sync(link.receive):
        if "stopped" in request:
            stalled = flowing.pop(request["stopped"])
            await _fill(stalled)
            link.report(in_kernel=_in_kernel(addresses[request["stopped"]]))
            continue
        latencies = await _round_trips(list(flowing.values()), stalled, trips)
        began = time.perf_counter()
        async with anyio.create_task_group() as tasks:
            for connection in flowing.values():
                tasks.start_soon(_flood, connection, count // len(flowing))
        seconds = time.perf_counter() - began
        link.report(
            p50=percentile(latencies, 50), p99=percentile(latencies, 99), rate=count / seconds
        )


async def _round_trips(
    connections: Sequence[Connection], stalled: Connection | None, count: int
) -> list[float]:
    """The latencies in seconds of ``count`` sequential messages, sent round-robin."""
    latencies = []
    for connection in islice(cycle(connections), count):
        began = time.perf_counter()
        if stalled is not None:
            await stalled.send(PAYLOAD)  # a broadcaster cannot tell that it is stalled
        await connection.send(PAYLOAD)
        reply = await connection.receive()
        latencies.append(time.perf_counter() - began)
        if (reply[-1] if isinstance(reply, tuple) else reply) != PAYLOAD:  # the bus adds the sender
            raise ChildError(f"the echo is {reply!r}")
    return latencies


async def _flood(connection: Connection, count: int) -> None:
    for _ in range(IN_FLIGHT):
        await connection.send(PAYLOAD)
    for _ in range(count - IN_FLIGHT):
        await connection.receive()
        await connection.send(PAYLOAD)
    for _ in range(IN_FLIGHT):
        await connection.receive()


async def _fill(connection: Connection) -> None:
    steady_since = time.monotonic()
    while time.monotonic() - steady_since < STEADY_SECONDS:
        if await connection.send(FILLING):
            steady_since = time.monotonic()
        else:
            await anyio.sleep(0.005)


def _in_kernel(address: str) -> int:
    """Bytes that wait in the kernel on their way to ``address``, at both ends.

    Raises :class:`PeerMissing` where the kernel does not report it.
    """
    table = Path("/proc/net/tcp")
    if not table.exists():
        raise PeerMissing("only Linux reports socket queue sizes")
    port = f":{int(address.rpartition(':')[2]):04X}"
    waiting = 0
    for line in table.read_text().splitlines()[1:]:
        _, local, remote, _, queues, *_ = line.split()
        to_send, received = (int(size, 16) for size in queues.split(":"))
        waiting += to_send * remote.endswith(port) + received * local.endswith(port)
    return waiting
