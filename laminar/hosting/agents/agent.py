"""Agent: runs worker processes on a cluster machine on behalf of a remote driver.

Invariant: its worker exits with it, and before the driver declares the agent lost.
"""

from __future__ import annotations

import os
import platform
import secrets
import signal
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import Any, Final

import anyio
import anyio.to_thread
from anyio.abc import Process, TaskGroup

from laminar.bus.bus import Bus, Dial, Subscription
from laminar.config.shuffle import ENCRYPTION_REMEDY
from laminar.errors import PeerLostError, PeerUnreachableError, WorkerError
from laminar.hosting.agents.conversation import (
    JOB,
    TLS_REMEDY,
    TOPIC,
    Conversation,
    bus_config,
    with_roles,
)
from laminar.hosting.agents.messages import (
    PIECE_BYTES,
    EndOfInput,
    Exit,
    Greeting,
    Input,
    LinkCheck,
    Order,
    Running,
    Start,
    Started,
    StderrData,
    StdoutData,
    decode_order,
)
from laminar.hosting.agents.outages import DriverDeadline, outage_max_s
from laminar.hosting.links.addresses import own_host
from laminar.hosting.links.network import WORKER_PROTOCOL, NetworkOptions, WorkerNetwork
from laminar.hosting.local import ActivityProbe, Piecewise, follow, kill, start
from laminar.model import Incarnation, NodeId
from laminar.net.address import ip_of
from laminar.net.link_failure import LinkEnds, Symptom, symptom_of
from laminar.support.option_names import spell
from laminar.wire.credentials import Credentials
from laminar.wire.dial_budget import DialBudget
from laminar.wire.dialler import Dialled, Dialler
from laminar.wire.messages import Purpose

NOTICE_POLL_S: Final = 1.0
ACTIVITY_INTERVAL_S: Final = 1.0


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


def run(
    ticket: Ticket, *, forwards_sigterm: bool = False, must_leave: Callable[[], bool] | None = None
) -> None:
    """Run an agent until the driver releases it; see :func:`serve`.

    With ``forwards_sigterm``, that signal goes to the worker, and ends this process after it.
    The worker also gets it once ``must_leave`` returns true, and the agent then returns after it.
    """
    current = _Current()

    async def leave_on_notice() -> None:
        if must_leave is not None:
            while not await anyio.to_thread.run_sync(must_leave, abandon_on_cancel=True):  # noqa: ASYNC110
                await anyio.sleep(NOTICE_POLL_S)
            await current.terminate()
        elif forwards_sigterm:
            with anyio.open_signal_receiver(signal.SIGTERM) as signals:
                async for _ in signals:
                    await current.terminate()

    async def until_terminated() -> None:
        failure: Exception | None = None
        async with anyio.create_task_group() as tasks:
            current.scope = tasks.cancel_scope
            tasks.start_soon(leave_on_notice)
            try:
                await serve(ticket, current)
            except Exception as error:  # noqa: BLE001 - raised below, outside the group
                failure = error
            tasks.cancel_scope.cancel()
        if failure is not None and not current.is_terminated:
            raise failure

    anyio.run(until_terminated)
    if current.is_terminated and forwards_sigterm:  # Kubernetes replaces only a pod that has failed
        raise SystemExit(128 + signal.SIGTERM)


class _Current:
    """The worker that an agent runs."""

    def __init__(self) -> None:
        self.worker: _RelayedProcess | None = None
        self.is_terminated = False
        self.scope: anyio.CancelScope
        """Ends the agent. Once connected it is inside the bus, which can then say goodbye."""

    async def terminate(self) -> None:
        self.is_terminated = True
        if self.worker is not None:
            await self.worker.terminate()
        self.scope.cancel()


async def serve(ticket: Ticket, current: _Current) -> None:
    """Run an agent until the driver releases it.

    Raises :class:`~laminar.errors.PeerUnreachableError` if the driver is unreachable, and
    :class:`~laminar.errors.PeerLostError` if it disconnects without a goodbye.
    """
    local, options = NodeId(ticket.agent), NetworkOptions(**ticket.options)
    config = bus_config(ticket.key, options)
    incarnation = Incarnation(time.time_ns())
    deadline = DriverDeadline(options.reconnect_timeout_s, anyio.current_time())
    dial = _to_one_process(
        Dialler(local, incarnation, config, Credentials(config, None)).dial, deadline
    )
    async with Bus(local, incarnation, dial, secrets.SystemRandom(), config) as bus:
        packets = bus.subscribe(TOPIC)
        bus.join(JOB, ticket.address)
        await _reach(bus, ticket.address, deadline)
        host = await own_host([ticket.address, *ticket.cluster], options.interface)
        network = WorkerNetwork(ticket.key, options.listen(host), options)
        conversation, checked, lost = Conversation(bus, JOB), anyio.Event(), None
        link_check = anyio.move_on_after(outage_max_s(options.reconnect_timeout_s))

        async def greet() -> None:
            with link_check:
                await conversation.send(LinkCheck())
                await checked.wait()
            if link_check.cancelled_caught:
                tasks.cancel_scope.cancel()
                return
            greeting = Greeting(platform.node(), protocol=WORKER_PROTOCOL, address=host)
            await conversation.send(greeting)

        async with anyio.create_task_group() as tasks:
            current.scope = tasks.cancel_scope
            tasks.start_soon(conversation.repeat)
            tasks.start_soon(_listen, packets, conversation, network, checked, tasks, current)
            tasks.start_soon(greet)
            lost = await _wait_for_driver_exit(
                bus, conversation, deadline, options.reconnect_timeout_s
            )
            tasks.cancel_scope.cancel()
        if link_check.cancel_called and not checked.is_set():
            ends = LinkEnds(local, JOB, ticket.address, "TCP", host)
            raise _unreachable(ends.describe(Symptom.LARGE_PACKETS))
        if lost is not None:
            raise PeerLostError(
                f"{platform.node()} lost its connection to the driver: {with_roles(lost)}", peer=JOB
            )


def _to_one_process(dial: Dial, deadline: DriverDeadline) -> Dial:
    """Wrap ``dial`` to accept only the first incarnation of the driver that answers.

    A restarted driver at the same address has no state for the conversation or the worker.
    ``deadline`` is told how attempts fail, which the bus reports only as text.
    """
    first: dict[NodeId, Incarnation] = {}

    async def checked(peer: NodeId, addr: str, purpose: Purpose, budget: DialBudget) -> Dialled:
        try:
            dialled = await dial(peer, addr, purpose, budget)
            if first.setdefault(peer, dialled.incarnation) != dialled.incarnation:
                dialled.stream.close()
                raise PeerLostError(f"the driver at {addr} has restarted", peer=peer)
        except Exception as error:
            deadline.dial_failed(symptom_of(error), anyio.current_time())
            raise
        return dialled

    return checked


async def _reach(bus: Bus, address: str, deadline: DriverDeadline) -> None:
    why = f"no response from {address}"
    async with bus.watch_peers() as events:
        with anyio.move_on_at(deadline.at) as timeout:
            async for event in events:
                if event.connected:
                    deadline.connected()
                    return
                why, timeout.deadline = event.reason, deadline.at
    why = why.replace(ENCRYPTION_REMEDY, TLS_REMEDY)
    if (ip := ip_of(address)) is not None and ip.is_loopback:
        why += (
            f" (that is a loopback address: give the driver {spell('--interface')} or "
            f"{spell('--advertise')})"
        )
    raise _unreachable(why)


def _unreachable(why: str) -> PeerUnreachableError:
    return PeerUnreachableError(
        f"{platform.node()} cannot reach the driver: {with_roles(why)}", peer=JOB
    )


async def _wait_for_driver_exit(
    bus: Bus, conversation: Conversation, deadline: DriverDeadline, reconnect_timeout_s: float
) -> str | None:
    """Wait until the driver is gone; returns the reason, unless it sent a goodbye."""
    why = ""
    async with bus.watch_peers() as events:
        while True:
            with anyio.move_on_at(deadline.at) as timeout:
                event = await anext(events)
                if event.goodbye:
                    return None
                if event.connected:
                    deadline.connected()
                    continue
                deadline.disconnected(anyio.current_time())
                why = event.reason
            if timeout.cancelled_caught or conversation.is_stuck(reconnect_timeout_s):
                return why


async def _listen(
    packets: Subscription,
    conversation: Conversation,
    network: WorkerNetwork,
    checked: anyio.Event,
    tasks: TaskGroup,
    current: _Current,
) -> None:
    """Execute the driver's orders, running one worker at a time."""
    async for _, packet in packets:
        if (message := conversation.receive(packet)) is None:
            continue
        order = decode_order(message)
        if isinstance(order, LinkCheck):
            checked.set()
        elif isinstance(order, Start):
            current.worker = _RelayedProcess(conversation)
            tasks.start_soon(current.worker.run, order, network)
        elif current.worker is not None:
            current.worker.apply(order)


class _RelayedProcess:
    """A worker process whose standard streams are relayed to and from the driver."""

    def __init__(self, conversation: Conversation) -> None:
        self._send_event = conversation.send
        self._process: Process | None = None
        self._killed = self._is_terminated = self._has_reported = False
        self._send, self._input = anyio.create_memory_object_stream[bytes](inf)

    def apply(self, order: Order) -> None:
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

    async def terminate(self) -> None:
        """Send SIGTERM, and wait until the process has exited."""
        self._is_terminated = True
        if self._process is not None and self._process.returncode is None:
            with suppress(ProcessLookupError):  # it has just exited
                os.kill(self._process.pid, signal.SIGTERM)
            await self._process.wait()

    async def run(self, order: Start, network: WorkerNetwork) -> None:
        """Start the process, and forward its output and exit code to the driver."""
        try:
            self._process = process = await start(
                order.module, order.arguments, network, order.folder, order.variables
            )
        except WorkerError as error:
            await self._end(Exit(1, str(error)))
            return
        if self._killed:
            kill(process)
        try:
            await self._send_event(Started(process.pid))
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._feed, process)
                tasks.start_soon(self._report_activity, ActivityProbe(process.pid))
                code = await follow(process, self._pass_on(StdoutData), self._pass_on(StderrData))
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
        if not self._is_terminated:  # or the driver would give this agent the replacement
            await self._send_event(how)

    async def _feed(self, process: Process) -> None:
        if process.stdin is not None:
            with suppress(anyio.BrokenResourceError, anyio.ClosedResourceError):
                async for data in self._input:
                    await process.stdin.send(data)
                await process.stdin.aclose()

    async def _report_activity(self, probe: ActivityProbe) -> None:
        while True:
            await anyio.sleep(ACTIVITY_INTERVAL_S)
            if not self._has_reported and probe.has_run():
                await self._send_event(Running())
            self._has_reported = False

    def _pass_on(self, kind: type[StdoutData] | type[StderrData]) -> Piecewise:
        async def forward(piece: bytes) -> None:
            self._has_reported |= kind is StdoutData
            for begin in range(0, len(piece), PIECE_BYTES):
                await self._send_event(kind(piece[begin : begin + PIECE_BYTES]))

        return forward
