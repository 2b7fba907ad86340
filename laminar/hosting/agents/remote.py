"""Remote host: runs workers on the machines of a cluster, each supervised by an agent.

The cluster starts the agents, which connect to this process. A worker is lost with its agent.
"""

from __future__ import annotations

import logging
import os
import secrets
import time
from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, replace
from functools import partial
from typing import Final, Protocol, Self, TypeVar

import anyio
import anyio.to_thread
from anyio.abc import TaskStatus

from laminar.bus.bus import Bus
from laminar.config import WORKERS_MAX
from laminar.errors import ProtocolError, WorkerError
from laminar.hosting.agents.agent import Ticket, new_agent
from laminar.hosting.agents.agent_pool import AgentPool
from laminar.hosting.agents.capacity import IMPATIENT, MACHINE_LOST, Patience, Review
from laminar.hosting.agents.conversation import (
    JOB,
    TLS_REMEDY,
    TOPIC,
    Conversation,
    bus_config,
    with_roles,
)
from laminar.hosting.agents.messages import Event, Exit, Greeting, LinkCheck, Start, decode_event
from laminar.hosting.agents.outages import is_frozen, outage_max_s
from laminar.hosting.agents.remote_process import RemoteProcess
from laminar.hosting.cores import WorkerSize
from laminar.hosting.host import raise_file_limit
from laminar.hosting.links.addresses import driver_addresses
from laminar.hosting.links.network import (
    DEFAULT_OPTIONS,
    WORKER_PROTOCOL,
    NetworkOptions,
    WorkerNetwork,
    new_key,
)
from laminar.model import Incarnation, NodeId
from laminar.net.address import format_addr, parse_addr
from laminar.security.keyring import Keyring
from laminar.support import option_names
from laminar.wire.acceptor import Accepted, Acceptor
from laminar.wire.credentials import Credentials
from laminar.wire.dialler import Dialler
from laminar.wire.messages import Purpose

POLL_INTERVAL_S: Final = 0.5

KILL_MAX_S: Final = 10.0
"""An agent that has not killed its worker within this time is lost, unless it is cut off."""

STARTUP_FAILURES_MAX: Final = 3
"""The job fails once this many consecutive rounds of agents exit before registering."""

WARNING_EVERY: Final = 10
"""Reconnect timeouts between warnings about workers that have not connected."""

SHORTAGE_WARNING_S: Final = 3.0
"""A cluster may take this long to notice that it has room."""

T = TypeVar("T")

_log = logging.getLogger(__name__)


class Cluster(Protocol):
    """A cluster manager that launches agents. Methods may block, and are called one at a time."""

    size: WorkerSize
    """The resources that the cluster has reserved for a worker."""
    addresses: tuple[str, ...]
    """``host:port`` of its scheduler, then of other machines on its network."""
    start_max_s: float
    """Timeout for the first agent to register, not counting an outage."""

    def launch(self, ticket: Ticket) -> None:
        """Schedule a call of :func:`laminar.hosting.agents.agent.run` on the cluster.

        Raises :class:`~laminar.errors.WorkerError`.
        """

    def review(self, starting: Collection[str]) -> Review:
        """Called periodically with the launched agents that have not registered."""

    def ended(self) -> Mapping[str, str]:
        """The agents that have exited since the last call, each with the reason."""

    def close(self) -> None:
        """Release all launched agents and reserved resources."""


class RemoteHost(anyio.AsyncContextManagerMixin):
    """Starts workers on the machines of ``cluster``; see :class:`~laminar.hosting.host.Host`.

    Errors from its block or from the cluster are raised as an exception group.
    """

    def __init__(
        self,
        cluster: Cluster,
        advertise: str | None = None,
        key: str = "",
        options: NetworkOptions = DEFAULT_OPTIONS,
        patience: Patience = IMPATIENT,
    ) -> None:
        """``advertise`` overrides the detected ``host:port`` at which agents reach this process.

        ``key`` is the pre-shared key, for clusters that start the agents on their own.
        """
        self.size = cluster.size
        self.workers = cluster.size.workers
        self.network = WorkerNetwork(key or new_key(), options=options)
        self.on_warning: Callable[[str], None] = _log.warning
        self._cluster = cluster
        self._advertise = advertise
        self._patience = patience
        self._pool: AgentPool[RemoteProcess] = AgentPool(options.reconnect_timeout_s)
        self._conversations: dict[str, Conversation] = {}
        self._machines: dict[str, Greeting] = {}
        """The machines of the agents that have registered."""
        self._refused: set[str] = set()
        """Agents whose connections deliver nothing. Without one, they exit and are lost."""
        self._link_failures: dict[str, str] = {}
        """Why the latest connection of each agent ended."""
        self._gone: set[str] = set()
        """Agents that were declared lost, and may not reconnect."""
        self._leaving: dict[str, str] = {}
        self._startup_failure = ""
        """Why the latest agent exited before registering."""
        self._closed = False
        self._one_at_a_time = anyio.CapacityLimiter(1)

    @asynccontextmanager
    async def __asynccontextmanager__(self) -> AsyncGenerator[Self]:
        """Start accepting agents; each connection needs a file descriptor."""
        raise_file_limit()
        async with anyio.create_task_group() as tasks:
            await tasks.start(self._serve, tasks.cancel_scope)
            try:
                yield self
            finally:
                self._tasks.cancel_scope.cancel()

    async def _serve(self, block: anyio.CancelScope, *, task_status: TaskStatus[None]) -> None:
        """Serve until the block exits; shielded, so a cancelled block can still kill workers."""
        options = self.network.options
        config = bus_config(self.network.key, options)
        ring, incarnation = Keyring(config.keys), Incarnation(time.time_ns())
        dial = Dialler(JOB, incarnation, config, Credentials(config, ring)).dial
        with anyio.CancelScope(shield=True):
            try:
                host, listen = await driver_addresses(
                    self._cluster.addresses, self._advertise, options
                )
                self.network = replace(self.network, listen=options.listen(host))
                async with (
                    Acceptor(JOB, listen, config=config, keyring=ring) as self._acceptor,
                    Bus(JOB, incarnation, dial, secrets.SystemRandom(), config) as self._bus,
                    anyio.create_task_group() as self._tasks,
                ):
                    if self._advertise is not None:
                        host = parse_addr(self._advertise)[0]
                    self._address = format_addr(host, parse_addr(self._acceptor.local_addr)[1])
                    self._acceptor.handlers[Purpose.BUS] = self._admit
                    for task in (self._listen, self._watch_connections, self._watch_agents):
                        self._tasks.start_soon(task)
                    self._acceptor.start()
                    task_status.started()
            except Exception:
                if self._pool.processes():
                    block.cancel()  # or the job would begin to replace them
                raise
            finally:
                for process in self._pool.processes():
                    process.lost("was abandoned when the job ended")
                await self._call_cluster(self.close)

    def close(self) -> None:
        """Release the cluster's reservations; needed if the block is never entered. Idempotent."""
        if not self._closed:
            self._closed = True
            self._cluster.close()

    # -- processes ---------------------------------------------------------------------------

    async def start(self, name: str, module: str, arguments: Sequence[str] = ()) -> RemoteProcess:
        if self._tasks.cancel_scope.cancel_called:  # by an error, which is about to end the block
            await anyio.sleep_forever()
        variables = {option_names.VARIABLE: os.environ.get(option_names.VARIABLE, "")}
        order = Start(module, tuple(arguments), os.getcwd(), variables)
        process = RemoteProcess(name, order, self._killed)
        self._pool.enqueue(process)
        self._assign()
        return process

    def _assign(self) -> None:
        """Assign queued processes to idle agents, and launch agents for the rest."""
        for agent, process in self._pool.assign():
            process.machine = self._machines[agent].address
            self._tasks.start_soon(self._pass_on, process, self._conversations[agent])
        for _ in range(self._pool.missing):
            key, options = self.network.key, asdict(self.network.options)
            ticket = Ticket(
                new_agent(), self._address, key, options, tuple(self._cluster.addresses)
            )
            self._pool.launched(ticket.agent)
            self._tasks.start_soon(self._call_cluster, partial(self._cluster.launch, ticket))

    async def _call_cluster(self, call: Callable[[], T]) -> T:
        """Call the cluster in a thread, one call at a time."""
        return await anyio.to_thread.run_sync(call, limiter=self._one_at_a_time)

    async def _pass_on(self, process: RemoteProcess, conversation: Conversation) -> None:
        with suppress(anyio.ClosedResourceError):  # the process's owner has closed it
            async for order in process.orders:
                if process.ended:  # its agent may be running another process by now
                    break
                await conversation.send(order)

    def _killed(self, process: RemoteProcess, is_replaced: bool) -> None:
        if self._pool.drop(process):
            process.lost("was no longer needed")
        else:
            self._tasks.start_soon(self._expect_end, process, is_replaced)

    async def _expect_end(self, process: RemoteProcess, is_replaced: bool) -> None:
        """A worker that is cut off may still run, so its replacement waits until it is lost."""
        while True:
            was_cut_off = process.is_cut_off
            with anyio.move_on_after(KILL_MAX_S):
                await process.wait()
                return
            if not (is_replaced and (was_cut_off or process.is_cut_off)):
                break
        if (agent := self._pool.agent_of(process)) is not None:
            self._remove(agent, "stopped responding")

    # -- agents ------------------------------------------------------------------------------

    def _admit(self, accepted: Accepted) -> None:
        if accepted.hello.node in self._gone or accepted.hello.node in self._refused:
            raise ProtocolError("lost", f"{accepted.hello.node} was declared lost")
        self._bus.take(accepted)

    async def _listen(self) -> None:
        async for agent, packet in self._bus.subscribe(TOPIC):
            if agent in self._gone:
                continue
            if agent not in self._conversations:
                self._conversations[agent] = Conversation(self._bus, agent)
                self._tasks.start_soon(self._conversations[agent].repeat)
            message = self._conversations[agent].receive(packet)
            if message is not None:
                self._take(agent, decode_event(message))

    def _take(self, agent: NodeId, event: Event) -> None:
        if isinstance(event, LinkCheck):
            self._tasks.start_soon(self._conversations[agent].send, event)
        elif isinstance(event, Greeting):
            self._check_version(event)
            self._machines[agent] = event
            self._pool.register(agent)
            self._assign()
        elif (process := self._pool.process_of(agent)) is not None:
            process.handle_event(event, self._machines[agent].host)
            if isinstance(event, Exit):
                self._pool.finished(agent)
                self._assign()

    def _check_version(self, theirs: Greeting) -> None:
        ours = Greeting(theirs.host, protocol=WORKER_PROTOCOL, address=theirs.address)
        if theirs != ours:
            raise WorkerError(
                f"the worker on {theirs.host} has Laminar {theirs.version} on Python "
                f"{theirs.python} (worker protocol {theirs.protocol}), but the driver has Laminar "
                f"{ours.version} on Python {ours.python} (worker protocol {ours.protocol}): "
                "install the same versions on both"
            )

    async def _watch_connections(self) -> None:
        async with self._bus.watch_peers() as events:
            async for event in events:
                if event.connected:
                    self._pool.connected(event.peer)
                    self._update_cut_off(event.peer)
                    self._assign()
                elif not event.goodbye:
                    self._disconnected(event.peer, event.reason)
                elif event.peer in self._machines:
                    self._remove(event.peer, "disconnected")
                elif event.peer in self._conversations:  # the cluster reports why it has left
                    self._conversations.pop(event.peer).close()

    def _disconnected(self, agent: str, reason: str) -> None:
        if agent not in self._machines or agent in self._gone:
            return
        self._link_failures[agent] = with_roles(reason)
        self._pool.disconnected(agent, anyio.current_time(), is_frozen=is_frozen(reason))
        self._update_cut_off(agent)
        if self._conversations[agent].is_stuck(self.network.options.reconnect_timeout_s):
            self._refused.add(agent)

    def _update_cut_off(self, agent: str) -> None:
        if (process := self._pool.process_of(agent)) is not None:
            process.is_cut_off = self._pool.is_cut_off(agent)

    async def _watch_agents(self) -> None:
        """Remove agents that have exited or are lost; fail if none registers in time."""
        outage_s = outage_max_s(self.network.options.reconnect_timeout_s)
        start_max_s = max(self._cluster.start_max_s + outage_s, self._patience.timeout_s)
        started = complete_at = anyio.current_time()
        warned_at: float | None = None
        while True:
            review = await self._call_cluster(partial(self._cluster.review, self._pool.starting))
            for agent in review.withdrawn:
                self._remove(agent, "is unavailable", is_to_blame=False)
            self._remove_ended(await self._call_cluster(self._cluster.ended))
            now = anyio.current_time()
            for agent in self._pool.lost(now):
                self._remove(agent, f"stopped responding: {self._link_failures[agent]}")
            if self._pool.running >= self.workers or not self._pool.queued:
                complete_at, warned_at = now, None
                if self._patience.grows and self._pool.running == self.workers:
                    self.workers = min(WORKERS_MAX, self.workers + review.spare_workers)
            elif self._is_warning_due(review, now - complete_at, warned_at and now - warned_at):
                warned_at = now
                self.on_warning(
                    f"waiting: {review.shortage}" if review.shortage else self._absent()
                )
            if review.shortage:
                started = now
            elif not self._machines and now > started + start_max_s:
                cause = f": an agent {self._startup_failure}" if self._startup_failure else ""
                raise WorkerError(
                    f"no worker connected to {self._address} within {start_max_s:g} s{cause}"
                    + self._tls_hint()
                )
            if not self._patience.is_elastic and 0 < self._patience.timeout_s < now - complete_at:
                raise self._patience.expired(review.shortage or self._absent())
            await anyio.sleep(POLL_INTERVAL_S)

    def _remove_ended(self, ended: Mapping[str, str]) -> None:
        """Dask forgets a retiring machine at once, while its agent still hands over its work."""
        reported, self._leaving = {**self._leaving, **ended}, {}
        for agent, why in reported.items():
            if why.startswith(MACHINE_LOST) and self._pool.is_connected(agent):
                self._leaving[agent] = why
            else:
                self._remove(agent, why, is_to_blame=not why.startswith(MACHINE_LOST))

    def _is_warning_due(self, review: Review, waited_s: float, silent_s: float | None) -> bool:
        timeout_s = self.network.options.reconnect_timeout_s
        if silent_s is not None:
            return silent_s >= WARNING_EVERY * timeout_s
        due_s = SHORTAGE_WARNING_S if review.shortage else timeout_s
        return waited_s >= min(due_s, self._patience.timeout_s / 2 or due_s)

    def _absent(self) -> str:
        return (
            f"only {self._pool.running} of {self.workers} workers have connected to the "
            f"driver at {self._address}: check that the cluster has started the others, "
            f"and that firewalls allow that TCP port{self._tls_hint()}"
        )

    def _tls_hint(self) -> str:
        mismatches = self._acceptor.drops["tls" if self.network.options.encryption else "magic"]
        return f". A process used other encryption settings: {TLS_REMEDY}" if mismatches else ""

    def _remove(self, agent: str, why: str, *, is_to_blame: bool = True) -> None:
        """Declare an agent and its worker lost."""
        if agent in self._gone:
            return
        self._gone.add(agent)
        if agent in self._conversations:
            self._conversations.pop(agent).close()
        has_failed_to_start = is_to_blame and agent not in self._machines
        if has_failed_to_start:
            self._pool.failed_to_start(agent)
        process = self._pool.remove(agent)
        if process is not None:
            process.lost(f"was lost: its agent on {self._machines[agent].host} {why}")
        elif has_failed_to_start:
            self._startup_failure = why
            if self._pool.failed_rounds >= STARTUP_FAILURES_MAX:
                raise WorkerError(f"workers cannot start: {why}{self._tls_hint()}")
            self.on_warning(f"a worker did not start, and is retried: {why}{self._tls_hint()}")
        self._assign()
