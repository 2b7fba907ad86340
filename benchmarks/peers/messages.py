"""Small messages there and back: what is measured, whoever carries them."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from itertools import cycle, islice
from typing import Protocol

import anyio
import anyio.to_thread

from benchmarks.child import Link
from benchmarks.errors import ChildError
from benchmarks.peers.laminar_stalled import in_kernel
from benchmarks.stats import percentile

PAYLOAD = bytes(100)
FILLING = bytes(32 * 1024)
IN_FLIGHT = 500
"""Messages to each peer that have yet to come back, when it is about how many a second."""
QUEUE_BYTES = 4 * 1024 * 1024
"""What may wait for one peer, where that can be set."""
STEADY_SECONDS = 0.3
"""A peer is stuck when nothing more could be sent to it for so long."""


class Line(Protocol):
    """The way to one peer, which sends back whatever it gets."""

    async def send(self, payload: bytes) -> bool:
        """Send without waiting; ``False`` when there is no room."""

    async def receive(self) -> object:
        """Wait for the next message of the peer."""


async def serve(
    link: Link, lines: Mapping[str, Line], addresses: Mapping[str, str], trips: int, count: int
) -> None:
    """Measure whenever told to; before that, fill the way to a peer that was stopped, if told."""
    flowing, stuck = dict(lines), None
    await _round_trips(list(flowing.values()), None, trips // 10)
    link.report(ready=True)
    while order := await anyio.to_thread.run_sync(link.heard):
        if "stopped" in order:
            stuck = flowing.pop(order["stopped"])
            await _fill(stuck)
            link.report(in_kernel=in_kernel(addresses[order["stopped"]]))
            continue
        taken = await _round_trips(list(flowing.values()), stuck, trips)
        began = time.perf_counter()
        async with anyio.create_task_group() as tasks:
            for line in flowing.values():
                tasks.start_soon(_flood, line, count // len(flowing))
        seconds = time.perf_counter() - began
        link.report(p50=percentile(taken, 50), p99=percentile(taken, 99), rate=count / seconds)


async def _round_trips(lines: Sequence[Line], stuck: Line | None, count: int) -> list[float]:
    """How many seconds each of ``count`` messages took, one at a time, to all in turn."""
    taken = []
    for line in islice(cycle(lines), count):
        began = time.perf_counter()
        if stuck is not None:
            await stuck.send(PAYLOAD)  # whoever sends to all does not know who is stuck
        await line.send(PAYLOAD)
        reply = await line.receive()
        taken.append(time.perf_counter() - began)
        if (reply[-1] if isinstance(reply, tuple) else reply) != PAYLOAD:  # the bus adds the sender
            raise ChildError(f"the echo is {reply!r}")
    return taken


async def _flood(line: Line, count: int) -> None:
    for _ in range(IN_FLIGHT):
        await line.send(PAYLOAD)
    for _ in range(count - IN_FLIGHT):
        await line.receive()
        await line.send(PAYLOAD)
    for _ in range(IN_FLIGHT):
        await line.receive()


async def _fill(line: Line) -> None:
    steady_since = time.monotonic()
    while time.monotonic() - steady_since < STEADY_SECONDS:
        if await line.send(FILLING):
            steady_since = time.monotonic()
        else:
            await anyio.sleep(0.005)
