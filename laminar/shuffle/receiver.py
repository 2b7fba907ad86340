"""``ShuffleReceiver``: the receiving end of the fabric."""

from __future__ import annotations

import logging
import random
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, closing
from dataclasses import replace
from itertools import count
from typing import Any, Self

import anyio
from anyio.abc import TaskGroup

from laminar.cluster.kv import SHUFFLE_ADDR_KEY, ClusterKv
from laminar.config import ShuffleConfig
from laminar.config.arguments import checks_arguments
from laminar.errors import (
    NAMED_MAX,
    ChannelClosedError,
    ClosedError,
    PeerLostError,
    PeerRestartedError,
    ProtocolError,
    RemoteError,
)
from laminar.model import Incarnation, NodeId, node_id
from laminar.net.link_failure import LinkEnds, Symptom
from laminar.net.stream import Network, remote_host
from laminar.net.tasks import leave
from laminar.security.keyring import Keyring
from laminar.shuffle.inbound.closing import close_connections, outlast_outage
from laminar.shuffle.inbound.connection import InboundConnection
from laminar.shuffle.inbound.inbox import Inbox
from laminar.shuffle.inbound.inbox_registry import Inboxes
from laminar.shuffle.inbound.items import Envelope
from laminar.shuffle.inbound.session import InboundSession
from laminar.shuffle.inbound.unopened import UnopenedExchanges
from laminar.shuffle.peer_events import PeerEvent, PeerState, PeerStates
from laminar.shuffle.statistics import PeerStatistics, ReceiverStatistics
from laminar.support.async_only import AsyncOnly
from laminar.support.forks import is_inherited, refuse_after_fork
from laminar.support.gil import GIL_MONITOR
from laminar.support.time_slice import sleep_awake
from laminar.wire import control
from laminar.wire.acceptor import Accepted, Acceptor
from laminar.wire.dial_budget import LAST_ATTEMPT_S
from laminar.wire.messages import Close, Hello, Purpose

_log = logging.getLogger(__name__)

LARGE_READS_MAX = 32
"""So many connections get a full scratch buffer."""

_NOT_OPEN = "this ShuffleReceiver is not open; use it inside its `async with` block"


@checks_arguments()
class ShuffleReceiver(AsyncOnly):
    """Accepts connections and delivers each peer's messages, tagged with its id.

    Created by :meth:`bind`; an async context manager. :meth:`recv` delivers the channels that were
    not claimed with :meth:`channel`.
    """

    def __init__(
        self,
        local_id: str,
        addr: str = "127.0.0.1:0",
        *,
        advertise: str | None = None,
        kv: ClusterKv | None = None,
        config: ShuffleConfig | None = None,
        keyring: Keyring | None = None,
        network: Network | None = None,
        rng: random.Random | None = None,
        incarnation: int | None = None,
        acceptor: Acceptor | None = None,
    ) -> None:
        self.local_id = node_id(local_id)
        self.config = config or ShuffleConfig()
        self._own_acceptor = acceptor is None
        self.acceptor = acceptor or Acceptor(
            self.local_id, addr, config=self.config, keyring=keyring, network=network, rng=rng
        )
        """The listener, which accepts and authenticates connections."""
        self.acceptor.handlers[Purpose.DATA] = self._take
        if keyring is not None and self.config.validate is None:
            # Peers authenticated by the keyring get the same trust as with ``config.keys``.
            self.config = replace(self.config, validate="layout")
        self._advertise = advertise
        self._kv = kv
        self._incarnation = Incarnation(time.time_ns() if incarnation is None else incarnation)
        self._inboxes = Inboxes(self.config, _NOT_OPEN)
        self._peers = self._inboxes.peers
        self._connections: dict[NodeId, InboundConnection] = {}
        self._timers: dict[NodeId, anyio.CancelScope] = {}
        """The reconnect timer of each disconnected peer; cancelled when it reconnects."""
        self._suspects: set[tuple[NodeId, str]] = set()
        """The inputs, with their channels, that have just reported that they cannot connect."""
        self._peer_states = PeerStates(self.config.peers_max)
        self._members_alive: Callable[[], dict[NodeId, bool]] = dict
        """Whether each known member of the cluster is running; set by a node."""
        self._is_suspect: Callable[[NodeId, str], bool] = lambda _peer, _channel: False
        """Whether a node will report the death of a member to that exchange, unless it returns."""
        self._drops: Counter[str] = Counter()
        self._tasks: TaskGroup | None = None
        self._stack = AsyncExitStack()

    @classmethod
    @checks_arguments()
    def bind(
        cls,
        local_id: str,
        addr: str = "127.0.0.1:0",
        *,
        advertise: str | None = None,
        kv: ClusterKv | None = None,
        config: ShuffleConfig | None = None,
        keyring: Keyring | None = None,
        network: Network | None = None,
        rng: random.Random | None = None,
        incarnation: int | None = None,
    ) -> Self:
        """Create a receiver that listens at ``addr`` (``host:port``; port 0 picks a free one).

        With ``kv``, it publishes its address there, or ``advertise`` if given. Entering raises
        :class:`~laminar.errors.StreamBrokenError` if the address cannot be bound, and
        :class:`~laminar.errors.ConfigError` for a non-loopback address without keys, ``tls`` or
        ``allow_unauthenticated``.

        ``keyring`` replaces ``config.keys``; changes to it apply to new connections.

        ``network``, ``rng`` and ``incarnation`` are for tests. ``config.tls`` is loaded immediately
        and applies to any network.
        """
        return cls(
            local_id,
            addr,
            advertise=advertise,
            kv=kv,
            config=config,
            keyring=keyring,
            network=network,
            rng=rng,
            incarnation=incarnation,
        )

    async def __aenter__(self) -> Self:
        if self._tasks is not None:
            raise ClosedError("a ShuffleReceiver can be entered only once")
        self._stack.callback(GIL_MONITOR.restore)
        self._tasks = await self._stack.enter_async_context(anyio.create_task_group())
        self._inboxes.close("")
        self._tasks.start_soon(self._watch_memory)
        try:
            if self._own_acceptor:
                await self._stack.enter_async_context(self.acceptor)
            if self._kv is not None:
                await self._kv.write(SHUFFLE_ADDR_KEY, self._advertised_addr)
            if self._own_acceptor:
                self.acceptor.start()
        except BaseException as error:
            self._tasks.cancel_scope.cancel()
            await leave(self._stack, error)
            raise
        return refuse_after_fork(self, "receiver", "local_addr")

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        if is_inherited(self):
            return
        try:
            try:
                if exc is None:
                    await outlast_outage(self._peers.sessions.values(), self._connections)
            finally:
                self.acceptor.stop()
            await close_connections(self._connections)
        finally:
            if self._tasks is not None:
                self._tasks.cancel_scope.cancel()
            self._inboxes.close("the receiver is closed")
            try:
                await leave(self._stack, exc)
            finally:
                if self._kv is not None:
                    await self._withdraw(self._kv)

    async def _withdraw(self, kv: ClusterKv) -> None:
        """Delete the published address, unless it is that of a later process with this id."""
        own, limit_s = self._advertised_addr, self.config.close_timeout_s
        try:
            with anyio.fail_after(limit_s, shield=True):
                if await kv.read_from(self.local_id, SHUFFLE_ADDR_KEY) == own:
                    await kv.delete(SHUFFLE_ADDR_KEY)
        except Exception as error:  # noqa: BLE001 - logged: a KV outage must not block the exit
            why = f"no response within {limit_s:g} s" if isinstance(error, TimeoutError) else error
            _log.warning(
                "%s has left, but cannot remove its stale address %s from the KV: %s",
                self.local_id,
                own,
                why,
            )

    async def _watch_memory(self) -> None:
        """Run until cancelled. Time is counted in ticks, so that a local stall ages nothing."""
        inboxes, budget = self._inboxes, self._peers.budget
        interval_s = self.config.keepalive_interval_s / 4
        unopened = UnopenedExchanges(self.config, budget.pool_bytes)
        for tick in count(1):
            await anyio.sleep(interval_s)
            budget.tick(inboxes.queued_channels)
            queued = inboxes.unclaimed.queued_channels()
            if names := unopened.check(queued, inboxes.blocked(), tick * interval_s):
                inboxes.drop_unopened(set(names))
                listed = ", ".join(map(repr, names[:NAMED_MAX]))
                _log.warning(
                    "dropped the rows of %s: not opened on this node for %g s, and later exchanges "
                    "need the room. A consumer that still opens one gets an error",
                    listed + " and others" * (len(names) > NAMED_MAX),
                    unopened.stale_s,
                )

    # -- receiving -----------------------------------------------------------------------

    @property
    def local_addr(self) -> str:
        """The address this receiver listens at, ``host:port``."""
        return self.acceptor.local_addr

    @property
    def _advertised_addr(self) -> str:
        """The address that peers connect to."""
        return self._advertise or self.local_addr

    async def recv(self) -> Envelope:
        """Wait for the next message of an unclaimed channel: ``(peer_id, message)``.

        See :meth:`Inbox.recv <laminar.shuffle.inbound.inbox.Inbox.recv>` for what it raises.
        """
        return await self._inboxes.unclaimed.recv()

    def drain_available(self) -> list[Envelope]:
        """Return all buffered messages of unclaimed channels, including barriers."""
        return self._inboxes.unclaimed.drain_available()

    def __aiter__(self) -> Inbox:
        return self._inboxes.unclaimed

    def channel(self, name: str) -> Inbox:
        """Claim the channel ``name`` of all peers; only the returned inbox delivers it."""
        control.check_channel_name(name)
        return self._inboxes.claim(name)

    def closed_by_peer(self, channel: str, error: ChannelClosedError) -> None:
        """Record that a peer left the exchange of ``channel``, or skipped this epoch.

        Its ended output may still be in flight. Consumers get an error if nothing arrives within
        ``reconnect_timeout_s``.
        """
        if self._inboxes.expects(error.peer, channel):
            self._start_task(self._notify_closed, channel, error)

    def _start_task(self, function: Callable[..., Any], *arguments: object) -> None:
        if self._tasks is not None and not self._tasks.cancel_scope.cancel_called:
            self._tasks.start_soon(function, *arguments)

    async def _notify_closed(self, channel: str, error: ChannelClosedError) -> None:
        await sleep_awake(self.config.reconnect_timeout_s)
        peer = node_id(error.peer)
        if peer not in self._peers.sessions:
            link = LinkEnds(peer, self.local_id, self.local_addr)
            why = link.describe(Symptom.NO_ANSWER, "it has not connected")
            error = ChannelClosedError(f"{error} ({why})", peer=peer)
        if not self._peers.has_channel(peer, channel):
            self._inboxes.notify_closed(peer, channel, error)

    def _report_loss(self, channel: str, error: RemoteError) -> None:
        """For exchanges: report a failed link to its peer, over the peer's own connection."""
        if (connection := self._connections.get(NodeId(error.peer))) is not None:
            connection.session.report_loss(channel, str(error))

    def _input_unreachable(self, channel: str, error: RemoteError) -> None:
        """For exchanges: the other side of :meth:`_report_loss`."""
        peer = NodeId(error.peer)
        if (peer, channel) not in self._suspects:
            self._suspects.add((peer, channel))
            self._start_task(self._fail_input, peer, channel, error)

    async def _fail_input(self, peer: NodeId, channel: str, error: RemoteError) -> None:
        """Fail the input unless it connects meanwhile, as it does if it retries for a late node."""
        expected = self._inboxes.of(channel).expected
        incarnation, abandoned = expected.get(peer), self._peers.sessions.get(peer)
        await sleep_awake(self.config.keepalive_interval_s)
        self._suspects.remove((peer, channel))
        if incarnation is None or expected.get(peer) != incarnation:
            return
        session = self._peers.sessions.get(peer)
        if session is None or channel not in session.channels:
            self._inboxes.notify_closed(peer, channel, error)
        elif session is abandoned and peer in self._timers:
            self._timers.pop(peer).cancel()
            self._end(session, PeerState.LOST, str(error), PeerLostError(str(error), peer=peer))

    def is_alive(self, peer: str) -> bool:
        """Whether there is currently a working connection from ``peer``."""
        return self._peer_states.is_connected(node_id(peer))

    def _is_reconnecting(self, peer: NodeId) -> bool:
        """For exchanges: whether the reconnect timeout of ``peer`` is running."""
        return peer in self._timers

    def watch_peers(self) -> AbstractAsyncContextManager[AsyncIterator[PeerEvent]]:
        """Stream peer states; see :meth:`ShuffleSender.watch_peers`."""
        return self._peer_states.watch()

    async def wait_dead(self, peer: str) -> PeerEvent:
        """Wait until ``peer`` is lost, has restarted or has left."""
        return await self._peer_states.wait_dead(node_id(peer))

    def peer_died(self, peer: str, incarnation: int, *, restarted: bool = False) -> None:
        """Report, for example from a failure detector, that this incarnation of ``peer`` is dead.

        ``restarted`` says whether it returned. Waiting consumers are notified even if it never
        opened their channels. Open channels fail as usual, on a restart or reconnect timeout. The
        connection is closed, but a peer that is in fact alive can resume. Later incarnations are
        unaffected.
        """
        node = node_id(peer)
        self._report_death(node, incarnation, restarted, self._inboxes.awaiting(node, incarnation))

    def _report_death(
        self, node: NodeId, incarnation: int, restarted: bool, channels: frozenset[str]
    ) -> None:
        """Like :meth:`peer_died`, for those consumers of ``channels`` that still wait."""
        channels &= self._inboxes.awaiting(node, incarnation)
        connection = self._connections.get(node)
        if connection is not None and connection.session.incarnation <= incarnation:
            connection.session.awaiting = channels
            connection.cut()
            return
        kind, what = (PeerRestartedError, "restarted") if restarted else (PeerLostError, "died")
        error = kind(f"peer {node} {what}, according to other nodes", peer=node)
        self._inboxes.notify_dead(channels, node, incarnation, error)

    def heard(self) -> dict[NodeId, float]:
        """When each connected peer was last heard from; see :meth:`ShuffleSender.heard`."""
        now = anyio.current_time()
        return {peer: by.watchdog.alive_at(now) for peer, by in self._connections.items()}

    @property
    def drops(self) -> dict[str, int]:
        """Counts of rejected connections, dropped connections and failed channels, by reason."""
        return dict(self._drops + self._inboxes.drops + self.acceptor.drops)

    def statistics(self) -> ReceiverStatistics:
        """Return a snapshot of the counters of all peers."""
        now = anyio.current_time()
        heard = {peer: by.watchdog.received_at(now) for peer, by in self._connections.items()}
        return ReceiverStatistics(
            peers={
                peer: PeerStatistics(
                    alive=peer in self._connections,
                    silent_s=now - heard[peer] if peer in heard else None,
                    connections=session.connections,
                    duplicates=session.duplicates,
                    channels={name: c.statistics() for name, c in session.channels.items()},
                )
                for peer, session in self._peers.sessions.items()
            },
            drops=self.drops,
            accept_failures=self.acceptor.accept_failures,
            certificates=self.acceptor.certificates,
            memory_bytes=self._peers.budget.used_bytes,
        )

    # -- connections ---------------------------------------------------------------------

    def _take(self, accepted: Accepted) -> None:
        """Make the accepted connection the current one of its session.

        Raises :class:`~laminar.errors.ProtocolError` if the session is rejected.
        """
        if self._tasks is None or self._tasks.cancel_scope.cancel_called:
            raise ProtocolError("closed", f"{self.local_id} is not accepting connections")
        hello = accepted.hello
        session, ended = self._peers.greet(hello)
        welcome = accepted.prefaced(session.attach(hello, self.local_id, self._incarnation))
        superseded = self._connections.pop(hello.node, None)
        if superseded is not None:
            superseded.supersede()
        if hello.node in self._timers:
            self._timers.pop(hello.node).cancel()
        if ended is not None and ended.begun:
            self._notify_superseded(ended, hello)
        accepted.decoder.open_for_data(session.admit, self.config.max_frame_bytes)
        if len(self._connections) >= LARGE_READS_MAX:
            accepted.decoder.use_little_memory()
        connection = InboundConnection(accepted.stream, session, welcome)
        self._connections[hello.node] = connection
        self._tasks.start_soon(self._serve, accepted, connection)

    async def _serve(self, accepted: Accepted, connection: InboundConnection) -> None:
        """Run one connection until it ends, and apply the outcome to its session."""
        session = connection.session
        with closing(accepted):
            self._note(session, PeerState.CONNECTED)
            outcome = await connection.run(accepted.decoder, self._drops)
            if self._connections.get(session.peer) is not connection:
                return  # a newer connection has taken over
            del self._connections[session.peer]
            session.disconnected(fell_silent=connection.watchdog.keepalive.dead)
        if isinstance(outcome, Close):
            self._end(session, PeerState.LEFT, outcome.reason, outcome)
        elif isinstance(outcome, ProtocolError):
            self._lose(session, f"was disconnected: {outcome}")
        else:
            host = remote_host(accepted.stream)
            ends = LinkEnds(session.peer, self.local_id, self.local_addr, "TCP", host)
            self._note(session, PeerState.DISCONNECTED, str(outcome))
            advice = f"check that {session.peer} is running, and see its log"
            await self._await_return(session, ends.describe(None, f"{outcome}; {advice}"))

    def _note(self, session: InboundSession, state: PeerState, reason: str = "") -> None:
        self._peer_states.note(session.peer, state, reason, session.incarnation)

    # -- the end of a session ------------------------------------------------------------

    def _notify_superseded(self, session: InboundSession, hello: Hello) -> None:
        """Report that a new session replaced ``session``: the peer restarted or abandoned it."""
        peer = hello.node
        if hello.incarnation == session.incarnation:
            lost = PeerLostError(
                f"peer {peer} was unreachable, and abandoned the session", peer=peer
            )
            self._note(session, PeerState.LOST, str(lost))
            self._inboxes.notify_ended(session, lost)
        else:
            self._note(session, PeerState.RESTARTED, "a newer incarnation connected")
            self._inboxes.notify_ended(
                session, PeerRestartedError(f"peer {peer} restarted", peer=peer)
            )

    async def _await_return(self, session: InboundSession, why: str) -> None:
        """Wait for a disconnected peer to reconnect, and report its loss on timeout."""
        if session.awaiting is None:
            session.awaiting = self._inboxes.awaiting(session.peer, session.incarnation)
        with anyio.CancelScope() as scope:
            self._timers[session.peer] = scope
            await sleep_awake(self.config.reconnect_timeout_s + LAST_ATTEMPT_S)
        # A reconnection removes the scope, possibly in the same loop iteration as the timeout.
        if self._timers.get(session.peer) is scope:
            del self._timers[session.peer]
            after = f"for {self.config.reconnect_timeout_s:g} s"
            self._lose(session, f"has been unreachable {after}: {why}")

    def _lose(self, session: InboundSession, why: str) -> None:
        error = PeerLostError(f"peer {session.peer} {why}", peer=session.peer)
        self._end(session, PeerState.LOST, str(error), error)

    def _end(
        self, session: InboundSession, state: PeerState, why: str, cause: RemoteError | Close
    ) -> None:
        """End the session, and notify the consumers of its unfinished channels."""
        if self._peers.forget(session):
            self._note(session, state, why)
            self._inboxes.notify_ended(session, cause)
