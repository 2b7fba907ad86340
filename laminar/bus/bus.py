"""``Bus``: the control bus of a node.

Invariant: two nodes share at most one connection, dialled by the node with the lower id. Peers are
isolated: a slow or failed peer never affects the messages or connection of another.
"""

from __future__ import annotations

import logging
import random
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, closing
from dataclasses import dataclass
from typing import Self, TypeAlias
from weakref import WeakValueDictionary

import anyio
from anyio.abc import TaskGroup

from laminar.bus.connection import BusConnection, Ending
from laminar.bus.messages import encode_message
from laminar.bus.queue import BoundedQueue
from laminar.bus.statistics import BusPeerStatistics, BusStatistics
from laminar.config import BusConfig, ShuffleConfig
from laminar.errors import (
    Backpressure,
    ClosedError,
    ConfigError,
    PeerUnreachableError,
    ProtocolError,
)
from laminar.model import Incarnation, NodeId
from laminar.net.interfaces import source_host
from laminar.net.link_failure import LinkEnds, Symptom, symptom_of
from laminar.net.stream import ByteStream
from laminar.net.tasks import leave
from laminar.support.backoff import backoff_s
from laminar.support.watching import Watcher, Watchers
from laminar.wire import control
from laminar.wire.acceptor import Accepted
from laminar.wire.dial_budget import DialBudget
from laminar.wire.dialler import Dialled
from laminar.wire.frames import Frame, FrameDecoder, Kind, encode_frame
from laminar.wire.handshake_driver import refuse_data
from laminar.wire.messages import Purpose, Welcome

_log = logging.getLogger(__name__)

Dial = Callable[[NodeId, str, Purpose, DialBudget], Awaitable[Dialled]]
"""The dial function of a :class:`~laminar.wire.dialler.Dialler`."""


@dataclass(frozen=True, slots=True)
class BusPeerEvent:
    """A bus connection was established or closed."""

    peer: NodeId
    connected: bool
    generation: int
    """Increases with each connection of this bus, so a lagging watcher can detect a missed
    disconnect. 0 for a failed connection attempt."""
    incarnation: Incarnation
    """The peer's incarnation; 0 when it was not reached."""
    reason: str = ""
    """Why the connection ended."""
    goodbye: bool = False
    """Whether the peer closed the connection gracefully."""


Received: TypeAlias = tuple[NodeId, bytes]
"""The sender and the payload of a message."""


class Subscription(Watcher[Received]):
    """Iterates over the messages of one topic; stays subscribed while it is referenced."""

    def __init__(self, queue_bytes: int) -> None:
        self._queue: BoundedQueue[Received] = BoundedQueue(queue_bytes)
        super().__init__(self._queue.pop)

    def put(self, peer: NodeId, payload: bytes) -> bool:
        """Queue a message; return ``False`` if the queue is full."""
        if not self._queue.put((peer, payload), len(payload)):
            return False
        self.wake()
        return True


class Bus:
    """Control messages between nodes, delivered at most once and in order per connection.

    Available as :attr:`laminar.Node.bus`. It connects to all members automatically.
    """

    def __init__(
        self,
        local: NodeId,
        incarnation: Incarnation,
        dial: Dial,
        rng: random.Random,
        shuffle: ShuffleConfig,
        config: BusConfig | None = None,
    ) -> None:
        self._local = local
        self._incarnation = incarnation
        self._dial = dial
        self._rng = rng
        self._shuffle = shuffle
        self._config = config or BusConfig()
        self._connections: dict[str, BusConnection] = {}
        self._probed: dict[NodeId, BusConnection] = {}
        """Connections probed by the last call of :meth:`ask`."""
        self._addrs: dict[NodeId, str] = {}
        """Addresses of the other members."""
        self._attempts: dict[NodeId, anyio.CancelScope] = {}
        """Cancel scope of each peer's connection task."""
        self._budgets: dict[NodeId, DialBudget] = {}
        """Dial budgets of the peers that have not connected since they were dialled."""
        self._failing: dict[NodeId, tuple[float, str]] = {}
        """Since when attempts to connect to a member have failed, and the latest reason."""
        self._generation = 0
        self._events: dict[NodeId, BusPeerEvent] = {}
        self._watchers: Watchers[NodeId, BusPeerEvent] = Watchers()
        self._subscriptions: WeakValueDictionary[str, Subscription] = WeakValueDictionary()
        self._drops: Counter[str] = Counter()
        self._tasks: TaskGroup | None = None
        self._stack = AsyncExitStack()
        self._closed = False

    async def __aenter__(self) -> Self:
        self._tasks = await self._stack.enter_async_context(anyio.create_task_group())
        return self

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        self._closed = True
        for peer, scope in self._attempts.items():
            if peer not in self._connections:
                scope.cancel()
        connections = list(self._connections.values())
        try:
            for connection in connections:
                connection.close()
            with anyio.move_on_after(self._config.drain_timeout_s):
                for connection in connections:
                    await connection.drained.wait()
            with anyio.move_on_after(self._config.hangup_timeout_s):
                for connection in connections:
                    await connection.ended.wait()
        finally:
            if self._tasks is not None:
                self._tasks.cancel_scope.cancel()
            for subscription in self._subscriptions.values():
                subscription.close()
            await leave(self._stack, exc)

    # -- messages ------------------------------------------------------------------------

    def try_send(self, peer: str, topic: str, payload: bytes) -> None:
        """Queue a message for ``peer``, without waiting.

        Delivery is at most once; for reliability, retransmit until the peer acknowledges. Raises
        :class:`~laminar.errors.Backpressure` when the peer's queue is full,
        :class:`~laminar.errors.PeerUnreachableError` when there is no connection to it now, and
        :class:`~laminar.errors.ConfigError` when the message is too large.
        """
        frame = encode_message(topic, payload)
        if peer == self._local:
            self._deliver(self._local, topic, payload)
            return
        connection = self._connections.get(peer)
        if self._closed or connection is None:
            self._drops["not_connected"] += 1
            raise PeerUnreachableError(f"the bus has no connection to {peer}", peer=peer)
        if not connection.try_send(frame):
            self._drops["backpressure"] += 1
            raise Backpressure(f"{connection.queue.bytes} bytes are already queued for {peer}")

    def subscribe(self, topic: str) -> Subscription:
        """Receive the messages on ``topic`` until the returned iterator is released.

        ``async for peer, payload in node.bus.subscribe("votes"): …``. Messages that overflow the
        queue are dropped and counted. Raises :class:`~laminar.errors.ConfigError` if the topic
        already has a subscriber.
        """
        if self._closed:
            raise ClosedError("this bus is closed")
        if topic in self._subscriptions:
            raise ConfigError(f"the topic {topic!r} already has a subscriber")
        subscription = Subscription(self._config.receive_queue_bytes)
        self._subscriptions[topic] = subscription
        return subscription

    def _deliver(self, peer: NodeId, topic: str, payload: bytes) -> None:
        subscription = self._subscriptions.get(topic)
        if subscription is None:
            self._drops["no_subscriber"] += 1
        elif not subscription.put(peer, payload):
            self._drops["slow_subscriber"] += 1

    # -- peers ---------------------------------------------------------------------------

    def is_connected(self, peer: str) -> bool:
        """Whether messages to ``peer`` can be sent now."""
        return peer in self._connections

    def watch_peers(self) -> AbstractAsyncContextManager[AsyncIterator[BusPeerEvent]]:
        """Stream each peer's current connection state, then its changes.

        A lagging watcher gets each peer's latest event.
        """
        return self._watchers.watch(self._events)

    def ask(self, peers: Iterable[NodeId]) -> list[NodeId]:
        """Probe the hosts of ``peers``, and return those that responded since the last call.

        The operating system responds even if the process is busy.
        """
        now, before = anyio.current_time(), self._probed
        self._probed = {
            peer: self._connections[peer] for peer in peers if peer in self._connections
        }
        answered = [peer for peer, connection in self._probed.items() if connection.probe_host(now)]
        return [peer for peer in answered if before.get(peer) is self._probed[peer]]

    def address_of(self, peer: NodeId) -> str | None:
        """The address of the member ``peer``, if it publishes one."""
        return self._addrs.get(peer)

    async def is_refused(self, peer: NodeId, addr: str) -> bool:
        """Probe ``peer`` once; return whether its host says that nothing listens at ``addr``."""
        try:
            answer = await self._dial(peer, addr, Purpose.PROBE, DialBudget(self._shuffle))
        except Exception as error:  # noqa: BLE001 - no error may affect other peers
            _log.debug("no connection to %s at %s: %r", peer, addr, error)
            return symptom_of(error) is Symptom.REFUSED
        answer.stream.close()
        return False

    def busy(self) -> list[NodeId]:
        """Disconnected members whose host accepts connections but whose process is silent."""
        return [peer for peer, budget in self._budgets.items() if budget.busy]

    def failures(self) -> dict[NodeId, str]:
        """Why each member is unreachable, for those that have been for half a reconnect timeout."""
        since = anyio.current_time() - self._shuffle.reconnect_timeout_s / 2
        return {peer: why for peer, (began, why) in self._failing.items() if began <= since}

    async def wait_connected(self, peer: str) -> None:
        """Wait until messages to ``peer`` can be sent."""
        async with self.watch_peers() as events:
            while not self.is_connected(peer):
                await anext(events)

    def statistics(self) -> BusStatistics:
        """Return a snapshot of the counters."""
        peers = {
            c.peer: BusPeerStatistics(c.generation, c.sent, c.received, c.queue.bytes)
            for c in self._connections.values()
        }
        return BusStatistics(peers, dict(self._drops))

    # -- connections ---------------------------------------------------------------------

    def join(self, peer: NodeId, addr: str) -> None:
        """Keep a connection to the member ``peer`` at ``addr``."""
        if peer == self._local or self._addrs.get(peer) == addr or not self._tasks or self._closed:
            return
        self._addrs[peer] = addr
        if peer in self._attempts:
            self._attempts[peer].cancel()  # the address changed
        else:
            self._attempts[peer] = anyio.CancelScope()
            keep = self._keep_connected if peer > self._local else self._expect
            self._tasks.start_soon(keep, peer)

    def leave(self, peer: NodeId) -> None:
        """Stop reconnecting to ``peer``, which is no longer a member."""
        self._addrs.pop(peer, None)
        self._failing.pop(peer, None)
        if peer not in self._connections:
            self._events.pop(peer, None)
            self._budgets.pop(peer, None)
            if peer in self._attempts:
                self._attempts[peer].cancel()

    def take(self, accepted: Accepted) -> None:
        """Serve an inbound connection from another node.

        Raises :class:`~laminar.errors.ProtocolError` to refuse it.
        """
        peer, incarnation = accepted.hello.node, accepted.hello.incarnation
        if self._tasks is None or self._closed:
            raise ProtocolError("closed", f"the bus of {self._local} is closed")
        if peer > self._local:
            raise ProtocolError(
                "direction", f"the bus connection must be opened by {self._local}, not by {peer}"
            )
        current = self._events.get(peer)
        if current is not None and current.connected and current.incarnation > incarnation:
            raise ProtocolError("incarnation", f"a newer incarnation of {peer} is connected")
        welcome = Welcome(self._local, self._incarnation, 1, 1, 1, {})
        first = accepted.prefaced(encode_frame(Kind.WELCOME, control.encode(welcome)))
        accepted.decoder.open_for_data(refuse_data, 0)
        connection = self._install(peer, accepted.stream, incarnation, first)
        self._tasks.start_soon(self._serve_accepted, accepted, connection)

    async def _serve_accepted(self, accepted: Accepted, connection: BusConnection) -> None:
        with closing(accepted):
            await self._serve(connection, accepted.decoder, accepted.hello.incarnation)

    async def _keep_connected(self, peer: NodeId) -> None:
        """Dial ``peer`` whenever there is no connection, for as long as it is a member."""
        config, failures = self._shuffle, 0
        while peer in self._addrs and not self._closed:
            with anyio.CancelScope() as self._attempts[peer]:
                failures = 0 if await self._connect(peer) else failures + 1
                initial_s, max_s = config.backoff_initial_s, config.backoff_max_s
                await anyio.sleep(backoff_s(failures, initial_s, max_s, self._rng))
        del self._attempts[peer]

    async def _expect(self, peer: NodeId) -> None:
        """Wait for ``peer`` to dial; meanwhile, probe it to tell a busy peer from a dead one."""
        while peer in self._addrs and not self._closed:
            with anyio.CancelScope() as self._attempts[peer]:
                await anyio.sleep(self._shuffle.backoff_max_s)
                if peer in self._connections:
                    await self._connections[peer].ended.wait()
                elif peer in self._addrs and (answer := await self._try_dial(peer, Purpose.PROBE)):
                    answer.stream.close()
        del self._attempts[peer]

    async def _try_dial(self, peer: NodeId, purpose: Purpose) -> Dialled | None:
        addr, budget = self._addrs[peer], self._budgets.setdefault(peer, DialBudget(self._shuffle))
        try:
            dialled = await self._dial(peer, addr, purpose, budget)
        except Exception as error:  # noqa: BLE001 - no error may affect other peers
            _log.debug("no connection to %s at %s: %r", peer, addr, error)
            if peer not in self._connections:
                self._note(BusPeerEvent(peer, False, 0, Incarnation(0), str(error)))
                began, _ = self._failing.pop(peer, (anyio.current_time(), ""))
                if peer in self._addrs and not budget.busy:
                    self._failing[peer] = began, str(error)
            return None
        self._failing.pop(peer, None)
        return dialled

    async def _connect(self, peer: NodeId) -> bool:
        """Dial once and serve the connection until it ends; return whether a message arrived."""
        dialled = await self._try_dial(peer, Purpose.BUS)
        if dialled is None:
            return False
        connection = self._install(peer, dialled.stream, dialled.incarnation)
        await self._serve(connection, dialled.decoder, dialled.incarnation, dialled.frames)
        return connection.received > 0

    def _install(
        self, peer: NodeId, stream: ByteStream, incarnation: Incarnation, first: bytes = b""
    ) -> BusConnection:
        """Register a new connection, aborting the one it replaces."""
        self._generation = generation = self._generation + 1
        connection = BusConnection(
            peer, generation, stream, self._shuffle, self._config, self._deliver, first
        )
        self._budgets.pop(peer, None)
        self._failing.pop(peer, None)
        superseded = self._connections.get(peer)
        self._connections[peer] = connection
        if superseded is not None:
            superseded.abort()
        self._note(BusPeerEvent(peer, True, generation, incarnation))
        return connection

    async def _serve(
        self,
        connection: BusConnection,
        decoder: FrameDecoder,
        incarnation: Incarnation,
        frames: Iterable[Frame] = (),
    ) -> None:
        peer, ending = connection.peer, Ending("the connection was closed locally")
        try:
            ending = await connection.run(decoder, frames)
        finally:
            self._drops["disconnected"] += len(connection.queue)
            if self._connections.get(peer) is connection:
                del self._connections[peer]
                generation, why = connection.generation, ending.reason
                if ending.symptom is not None:
                    addr = self._addrs.get(peer) or connection.remote_addr
                    ends = LinkEnds(self._local, peer, addr, "TCP", source_host(addr))
                    why = ends.describe(ending.symptom, why)
                if ending.symptom is Symptom.LARGE_PACKETS:  # reconnecting would hide it
                    _log.warning("control messages were lost: %s", why)
                self._note(BusPeerEvent(peer, False, generation, incarnation, why, ending.goodbye))

    def _note(self, event: BusPeerEvent) -> None:
        """Notify the watchers. No state is kept for disconnected non-members."""
        if event.connected or event.peer in self._addrs:
            self._events[event.peer] = event
        else:
            self._events.pop(event.peer, None)
        self._watchers.changed(event.peer, event)
