"""Agent: runs worker processes on a cluster machine on behalf of a remote driver.

Invariant: its worker exits with it, and before the driver declares the agent lost.
"""

from __future__ import annotations

import platform
import secrets
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import Any, Final

import anyio
from anyio.abc import Process, TaskGroup

from laminar.bus.bus import Bus, Dial
from laminar.bus.subscription import Subscription
from laminar.errors import PeerLostError, PeerUnreachableError, WorkerError
from laminar.hosting.addresses import own_host
from laminar.hosting.conversation import JOB, TOPIC, Conversation, bus_config
from laminar.hosting.local import Piecewise, follow, kill, start
from laminar.hosting.messages import (
    PIECE_BYTES,
    Complaint,
    EndOfInput,
    Exit,
    Greeting,
    Input,
    Order,
    Output,
    Start,
    Started,
    decode_order,
)
from laminar.hosting.network import WORKER_PROTOCOL, NetworkOptions, WorkerNetwork
from laminar.model import Incarnation, NodeId
from laminar.security.keyring import Keyring
from laminar.wire.dial_budget import DialBudget
from laminar.wire.dialler import Dialled, Dialler
from laminar.wire.messages import Purpose

REACH_S: Final = 10.0
"""Timeout for a new agent to connect to the driver."""

ALONE_MAX_S: Final = 4.0
"""An agent that is disconnected from the driver for this long kills its worker and exits."""


@dataclass(frozen=True, slots=True)
class Ticket:
    """The startup parameters of an agent."""

    agent: str
    """The agent's unique id."""
    address: str
    """The driver's address."""
    key: str = field(repr=False)
    """Omitted from the repr, because clusters log and display task arguments."""
    options: Mapping[str, Any] = field(default_factory=dict)
    """The fields of ``NetworkOptions``: built-in types, which any release can unpickle."""
    cluster: tuple[str, ...] = ()
    """Other addresses in the cluster, in case the driver's resolves to loopback on its machine."""


def new_agent() -> str:
    """Generate an agent id."""
    return f"agent-{secrets.token_hex(8)}"


def run(ticket: Ticket) -> None:
    """Run an agent until the driver releases it; see :func:`serve`."""
    anyio.run(serve, ticket)


async def serve(ticket: Ticket) -> None:
    """Run an agent until the driver releases it.

    Raises :class:`~laminar.errors.PeerUnreachableError` if the driver is unreachable, and
    :class:`~laminar.errors.PeerLostError` if it disconnects without a goodbye.
    """
    local, options = NodeId(ticket.agent), NetworkOptions(**ticket.options)
    config = bus_config(ticket.key, options, local)
    life = Incarnation(time.time_ns())
    dial = _to_one_process(Dialler(local, life, config, Keyring(config.keys), None).dial)
    async with Bus(local, life, dial, secrets.SystemRandom(), config) as bus:
        packets = bus.subscribe(TOPIC)
        bus.join(JOB, ticket.address)
        await _reach(bus, ticket.address)
        host = await own_host([ticket.address, *ticket.cluster], options.interface)
        network = WorkerNetwork(ticket.key, options.listen(host), options)
        conversation = Conversation(bus, JOB)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(conversation.repeat)
            tasks.start_soon(_listen, packets, conversation, network, tasks)
            await conversation.send(Greeting(platform.node(), protocol=WORKER_PROTOCOL))
            released = await _stay(bus)
            tasks.cancel_scope.cancel()
        if not released:
            raise PeerLostError(f"{platform.node()} lost its connection to the driver", peer=JOB)


def _to_one_process(dial: Dial) -> Dial:
    """Wrap ``dial`` to accept only the first incarnation of the driver that answers.

    A restarted driver at the same address has no state for the conversation or the worker.
    """
    first: dict[NodeId, Incarnation] = {}

    async def checked(peer: NodeId, addr: str, purpose: Purpose, budget: DialBudget) -> Dialled:
        dialled = await dial(peer, addr, purpose, budget)
        if first.setdefault(peer, dialled.incarnation) != dialled.incarnation:
            dialled.stream.close()
            raise PeerLostError(f"the driver at {addr} has restarted", peer=peer)
        return dialled

    return checked


async def _reach(bus: Bus, address: str) -> None:
    why = f"no response from {address}"
    with anyio.move_on_after(REACH_S):
        async with bus.watch_peers() as events:
            async for event in events:
                if event.connected:
                    return
                why = event.reason
    raise PeerUnreachableError(f"{platform.node()} cannot reach the driver: {why}", peer=JOB)


async def _stay(bus: Bus) -> bool:
    """Wait until the driver is gone; returns whether it sent a goodbye."""
    alone_since = inf
    async with bus.watch_peers() as events:
        while True:
            with anyio.move_on_at(alone_since + ALONE_MAX_S) as patience:
                event = await anext(events)
                if event.goodbye:
                    return True
                if event.connected:
                    alone_since = inf
                elif alone_since == inf:
                    alone_since = anyio.current_time()
            if patience.cancelled_caught:
                return False


async def _listen(
    packets: Subscription, conversation: Conversation, network: WorkerNetwork, tasks: TaskGroup
) -> None:
    """Execute the driver's orders, running one worker at a time."""
    worker: _Worker | None = None
    async for _, packet in packets:
        if (message := conversation.receive(packet)) is None:
            continue
        order = decode_order(message)
        if isinstance(order, Start):
            worker = _Worker(conversation)
            tasks.start_soon(worker.run, order, network)
        elif worker is not None:
            worker.obey(order)


class _Worker:
    """A worker process whose standard streams are relayed to and from the driver."""

    def __init__(self, conversation: Conversation) -> None:
        self._tell = conversation.send
        self._process: Process | None = None
        self._killed = False
        self._send, self._input = anyio.create_memory_object_stream[bytes](inf)

    def obey(self, order: Order) -> None:
        """Apply an input, end-of-input or kill order to the process."""
        if isinstance(order, Input):
            with suppress(anyio.ClosedResourceError, anyio.BrokenResourceError):  # it has exited
                self._send.send_nowait(order.data)
        elif isinstance(order, EndOfInput):
            self._send.close()
        else:
            self._killed = True
            if self._process is not None:
                kill(self._process)

    async def run(self, order: Start, network: WorkerNetwork) -> None:
        """Start the process, and forward its output and exit code to the driver."""
        try:
            self._process = process = await start(
                order.module, order.arguments, network, order.folder
            )
        except WorkerError as error:
            await self._end(Exit(1, str(error)))
            return
        if self._killed:
            kill(process)
        try:
            await self._tell(Started(process.pid))
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._feed, process)
                code = await follow(process, self._pass_on(Output), self._pass_on(Complaint))
                tasks.cancel_scope.cancel()
        finally:
            kill(process)
            with anyio.CancelScope(shield=True):
                await process.wait()
                await process.aclose()
        await self._end(Exit(code))

    async def _end(self, how: Exit) -> None:
        self._send.close()
        self._input.close()
        await self._tell(how)

    async def _feed(self, process: Process) -> None:
        if process.stdin is not None:
            with suppress(anyio.BrokenResourceError, anyio.ClosedResourceError):
                async for data in self._input:
                    await process.stdin.send(data)
                await process.stdin.aclose()

    def _pass_on(self, kind: type[Output] | type[Complaint]) -> Piecewise:
        async def tell(piece: bytes) -> None:
            for begin in range(0, len(piece), PIECE_BYTES):
                await self._tell(kind(piece[begin : begin + PIECE_BYTES]))

        return tell
