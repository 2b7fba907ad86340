"""``ShuffleSender``: the sending end of the fabric."""

from __future__ import annotations

import logging
import random
import secrets
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from functools import partial
from threading import Lock
from typing import Self

import anyio
import pyarrow as pa
from anyio.abc import TaskGroup

from laminar.arrow.codec import copied, single_batch
from laminar.cluster.kv import SHUFFLE_ADDR_KEY, ClusterKv
from laminar.config import ShuffleConfig
from laminar.config.arguments import checks_arguments
from laminar.errors import (
    Backpressure,
    ClosedError,
    ConfigError,
    FanOutError,
    LaminarError,
    PeerLostError,
    PeerUnreachableError,
    StreamBrokenError,
    UnknownPeerError,
)
from laminar.model import CheckpointBarrier, Incarnation, NodeId, node_id
from laminar.net.address import parse_addr
from laminar.net.stream import Network
from laminar.net.tasks import leave
from laminar.security.keyring import Keyring
from laminar.shuffle.fan_out import raise_failures, run_all
from laminar.shuffle.outbound.broadcast import Sendable, check_message
from laminar.shuffle.outbound.budget import SendBudget
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.outbound.connection import Link
from laminar.shuffle.outbound.connector import SenderContext
from laminar.shuffle.outbound.session import OutboundSession
from laminar.shuffle.peer_events import PeerEvent, PeerStates
from laminar.shuffle.statistics import SenderStatistics
from laminar.support.async_only import AsyncOnly
from laminar.support.forks import is_inherited, refuse_after_fork
from laminar.support.gil import GIL_MONITOR
from laminar.support.time_slice import TimeSlice
from laminar.wire.credentials import Credentials
from laminar.wire.messages import DEFAULT_CHANNEL, Barrier, Data

_log = logging.getLogger(__name__)

SEND_SLICE_S = 0.01
"""How long senders run before yielding to the writer. Small batches are coalesced meanwhile, and
one large frame costs both sides less than many small ones."""

JOINED_MAX = 1000
"""Maximum consecutive small batches coalesced without reading the clock: about a millisecond."""


@checks_arguments()
class ShuffleSender(AsyncOnly):
    """Sends batches, barriers and watermarks to peers, over one lazy connection to each.

    Use it as an async context manager. Exiting waits until the peers have received all data, up to
    ``close_timeout_s`` for an unreachable peer and ``busy_timeout_s`` for a busy one. It raises
    :class:`~laminar.errors.PeerLostError` if a peer may be missing data.

    ``kv`` resolves peers at each connection attempt, and overrides registered addresses.
    ``keyring`` replaces ``config.keys``; changes to it apply to new connections. ``network``,
    ``rng`` and ``incarnation`` are for tests. ``config.tls`` is loaded immediately and applies to
    any network.
    """

    def __init__(
        self,
        local_id: str,
        *,
        kv: ClusterKv | None = None,
        config: ShuffleConfig | None = None,
        keyring: Keyring | None = None,
        network: Network | None = None,
        rng: random.Random | None = None,
        incarnation: int | None = None,
    ) -> None:
        self.local_id = node_id(local_id)
        self.config = config or ShuffleConfig()
        self._credentials = Credentials(self.config, keyring, network)
        self._kv = kv
        self.incarnation = Incarnation(time.time_ns() if incarnation is None else incarnation)
        """This process's incarnation, which new sessions use. It may be increased: a receiver
        that has a session of a higher one, as after a backward clock step, rejects it."""
        self._first_incarnation = self.incarnation
        self._uses_sockets = network is None
        self._budget = SendBudget(self.config)
        self._addresses: dict[NodeId, str] = {}
        self._links: dict[str, Link] = {}
        self._collecting = Lock()
        """Guards the rows that exchanges collect, and their count in the budget, for any thread."""
        self._rounds = 0
        """The highest round of any ended link; a peer may remember it and reject lower ones."""
        self._peer_states = PeerStates(self.config.peers_max)
        self._context = SenderContext(
            self.local_id,
            self.config,
            self._credentials.network,
            rng or secrets.SystemRandom(),
            self._resolve,
            lambda: self.incarnation,
            self._peer_states,
        )
        self._tasks: TaskGroup | None = None
        self.closed = False
        """Whether nothing can be sent any more."""
        self._slice = TimeSlice(SEND_SLICE_S)
        """Makes senders yield, as they could otherwise fill a large window without waiting."""
        self._joined = 0
        """Batches coalesced since the time slice was last checked."""
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        if self._tasks is not None:
            raise ClosedError("a ShuffleSender can be entered only once")
        self._stack.callback(GIL_MONITOR.restore)
        self._tasks = await self._stack.enter_async_context(anyio.create_task_group())
        return refuse_after_fork(self, "sender")

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        if is_inherited(self):
            return
        failures: dict[str, LaminarError] = {}
        try:
            self._flush_steps()
            if exc is None:
                failures = await self._drain()
        finally:  # also when that is cancelled
            self.closed = True
            self._links.clear()
            if self._tasks is not None:
                self._tasks.cancel_scope.cancel()
            await leave(self._stack, exc)
        raise_failures("closing", failures)

    # -- sending -------------------------------------------------------------------------

    @checks_arguments()
    def register_peer(self, peer: str, addr: str) -> None:
        """Register, or replace, the address (``host:port``) of ``peer``."""
        parse_addr(addr)
        self._addresses[node_id(peer)] = addr

    def peer_moved(self, peer: str, addr: str) -> None:
        """Report that ``peer`` moved to ``addr``, closing any connection to another address.

        This avoids waiting for ``keepalive_timeout_s``. The next attempt still consults the KV.
        """
        link = self._links.get(node_id(peer))
        if link is not None:
            link.follow(addr)

    def peer_restarted(self, peer: str, incarnation: int) -> None:
        """Report the new ``incarnation`` of ``peer``, closing a connection to an older one once.

        Later data never reaches an older incarnation, and the reconnect timeout restarts. This also
        covers a peer that moved behind an unchanged DNS name. See :meth:`peer_moved`.
        """
        link = self._links.get(node_id(peer))
        if link is not None:
            link.peer_restarted(incarnation)

    async def send_to(self, peer: str, message: Sendable) -> None:
        """Send ``message`` to ``peer`` in order on its channel.

        Returns once the message is queued. A full window blocks only this channel. A batch can be
        any object with the Arrow PyCapsule interface. A large one is split into frames; if the call
        is cancelled, those already queued are still delivered.

        Raises :class:`~laminar.errors.UnknownPeerError`,
        :class:`~laminar.errors.ChannelEndedError`, :class:`~laminar.errors.BatchTooLargeError` or
        :class:`~laminar.errors.SchemaError`. A lost peer raises a
        :class:`~laminar.errors.RemoteError` once per channel; the next call reconnects.
        """
        link = self._links.get(peer)
        if link is not None and type(message) is Data and self._joined < JOINED_MAX:
            channel = link.session.channels.get(message.channel)
            if channel is not None and not channel.waiting and channel.join(message.batch):
                self._joined += 1  # the first pending batch has already woken the writer
                return
        self._joined = 0
        if self._slice.over():
            await self._slice.renew()
            link = self._links.get(peer)
        if link is None or not link.offer(message):
            check_message(message)
            link = await self._open(peer)
            await link.send(message)

    def try_send(self, peer: str, message: Sendable) -> None:
        """Send without waiting.

        Raises :class:`~laminar.errors.Backpressure` when the window cannot hold the whole message,
        and the errors of :meth:`send_to`. The peer must be registered or connected, because a KV
        lookup would block.
        """
        peer = node_id(peer)
        check_message(message)
        link = self._links.get(peer)
        if link is None:
            self._check_open()
            if peer not in self._addresses:
                raise UnknownPeerError(_unknown(peer))
            link = self._start_link(peer)
        if isinstance(message, Data) and _is_foreign(message):
            message = Data(copied(single_batch(message.batch)), message.channel)
        if not link.offer(message):
            raise Backpressure(f"no credit for {peer} on {message.channel!r}")

    def progress(self, peer: str, channel: str) -> tuple[int, int]:
        """Return the last queued and last consumed frame numbers for ``peer`` on ``channel``."""
        found = self._channel(peer, channel)
        return (0, 0) if found is None else (found.last_queued, found.window.consumed)

    def _channel(self, peer: str, channel: str) -> OutboundChannel | None:
        link = self._links.get(peer)
        return None if link is None else link.session.channels.get(channel)

    async def open_channel(self, peer: str, channel: str) -> None:
        """Open ``channel`` to ``peer`` before anything is sent on it.

        The peer is notified, and :meth:`fan_out_barrier` includes the channel from now on.
        """
        link = await self._open(peer)
        link.session.channel(channel).kept = True
        link.wake_writer()

    @checks_arguments()
    def close_channel(
        self, peer: str, channel: str, *, drop: bool = False, failure: str = ""
    ) -> None:
        """Close ``channel`` to ``peer`` without waiting; later losses are not reported.

        An ended channel is still delivered, unless ``drop`` is set. Otherwise unconsumed data is
        dropped on both sides, and the consumer gets :class:`~laminar.errors.ChannelClosedError`,
        which quotes ``failure``.
        """
        link = self._links.get(node_id(peer))
        if link is not None:
            link.release(channel, drop=drop, failure=failure)

    @checks_arguments()
    async def fan_out_barrier(self, peers: Iterable[str], barrier: CheckpointBarrier) -> None:
        """Send ``barrier`` on every open channel to each of ``peers``, behind their data.

        A peer without an open channel gets it on the default one. All peers are tried; those
        that failed are reported together as :class:`~laminar.errors.FanOutError`.
        """
        self._flush_steps()
        sends = {peer: partial(self._send_barrier, peer, barrier) for peer in map(node_id, peers)}
        if failures := await run_all(sends.items()):
            raise FanOutError(f"barrier {barrier.checkpoint_id}", failures)

    async def _send_barrier(self, peer: NodeId, barrier: CheckpointBarrier) -> None:
        link = await self._open(peer)
        link.session.losses.check_all()
        channels = link.session.channels.values()
        names = [c.name for c in channels if not (c.ended or c.is_probe)] or [DEFAULT_CHANNEL]
        sends = [(name, partial(self.send_to, peer, Barrier(barrier, name))) for name in names]
        raise_failures(f"barrier {barrier.checkpoint_id} to {peer}", await run_all(sends))

    async def flush(self) -> None:
        """Wait until every peer has received everything sent to it so far.

        It does not wait for the data to be consumed. Raises the failure of the one peer that was
        lost, or :class:`~laminar.errors.FanOutError` for several.
        """
        self._check_open()
        self._flush_steps()
        failures = await run_all((peer, link.flush) for peer, link in self._links.items())
        raise_failures("flush", failures)

    def _flush_steps(self) -> None:
        for exchange in list(self._context.exchanges.values()):
            exchange.flush()

    def is_alive(self, peer: str) -> bool:
        """Whether there is currently a working connection to ``peer``."""
        link = self._links.get(node_id(peer))
        return link is not None and link.alive

    def watch_peers(self) -> AbstractAsyncContextManager[AsyncIterator[PeerEvent]]:
        """Stream each peer's current state, then its changes.

        ``async with sender.watch_peers() as events: async for event in events: …``. A lagging
        watcher gets each peer's latest event; ``deaths`` reveals missed failures.
        """
        return self._peer_states.watch()

    async def wait_dead(self, peer: str) -> PeerEvent:
        """Wait until ``peer`` is lost, has restarted or has left."""
        return await self._peer_states.wait_dead(node_id(peer))

    def heard(self) -> dict[NodeId, float]:
        """When each connected peer was last heard from, by ``anyio.current_time``.

        Kernel acknowledgements count for a busy peer. Traffic is timestamped at the next call, or
        within ``keepalive_interval_s``. An idle peer is heard about every two intervals.
        """
        now = anyio.current_time()
        return {
            link.session.peer: link.watchdog.alive_at(now)
            for link in self._links.values()
            if link.watchdog is not None
        }

    def dialled_in_vain(self) -> list[NodeId]:
        """The peers being dialled whose last connection attempt failed."""
        return [link.session.peer for link in self._links.values() if link.connector.failing]

    def statistics(self) -> SenderStatistics:
        """Return a snapshot of the counters of all peers."""
        now, budget = anyio.current_time(), self._budget
        return SenderStatistics(
            peers={link.session.peer: link.statistics(now) for link in self._links.values()},
            certificates=self._credentials.statistics(),
            memory_bytes=budget.used_bytes + budget.collected_bytes + budget.parent_bytes,
        )

    # -- links ---------------------------------------------------------------------------

    async def _open(self, peer: str) -> Link:
        peer = node_id(peer)
        if peer not in self._links:
            try:
                await self._resolve(peer)
            except UnknownPeerError:
                raise  # a caller error: fail immediately
            except Exception as error:  # noqa: BLE001 - the link retries, then reports it
                _log.debug("cannot resolve the address of %s yet: %r", peer, error)
        return self._links.get(peer) or self._start_link(peer)

    def _start_link(self, peer: NodeId) -> Link:
        tasks = self._check_open()
        keyring = self._credentials.keyring
        session = OutboundSession(
            self.local_id, peer, self.incarnation, self.config, keyring, self._budget
        )
        session.round = self._rounds
        link = self._links[peer] = Link(session, self._context)
        tasks.start_soon(self._run, link)
        return link

    async def _run(self, link: Link) -> None:
        """Run a link until the sender closes or the link expires, then remove it."""
        await link.run()
        self._rounds = max(self._rounds, link.session.round)
        if self._links.get(link.session.peer) is link:
            del self._links[link.session.peer]

    def _check_open(self) -> TaskGroup:
        if self.closed or self._tasks is None:
            raise ClosedError(
                "this ShuffleSender is not open; use it inside its `async with` block"
            )
        return self._tasks

    async def _resolve(self, peer: NodeId) -> str:
        """Resolve the peer's current address; the KV takes precedence over a registered one."""
        if self._kv is not None:
            published = await self._kv.read_from(peer, SHUFFLE_ADDR_KEY)
            if published is not None:
                return _checked(peer, published)
        registered = self._addresses.get(peer)
        if registered is None:
            raise UnknownPeerError(_unknown(peer))
        return registered

    # -- closing -------------------------------------------------------------------------

    async def _drain(self) -> dict[str, LaminarError]:
        """Flush and close all links; return the delivery failures by peer.

        New messages are rejected meanwhile, because they might never be sent.
        """
        failures: dict[str, LaminarError] = {}
        self.closed = True
        links, self._links = self._links, {}
        for link in links.values():
            link.take_no_more()
        async with anyio.create_task_group() as tasks:
            for link in links.values():
                tasks.start_soon(_close_link, link, self.config.close_timeout_s, failures)
        return failures


async def _close_link(link: Link, limit_s: float, failures: dict[str, LaminarError]) -> None:
    """Flush and close one link within ``limit_s``, extended while the peer is busy or cut off."""
    peer = link.session.peer
    flushed = has_warned = False
    missing = ""  # what the peer lacked when the close was extended for an outage
    while True:
        with anyio.move_on_after(limit_s):
            try:
                await link.final_flush()
            except LaminarError as cause:
                failures[peer] = cause
                if missing and isinstance(cause, PeerUnreachableError):
                    why = f"{cause}. It may be missing {missing}"
                    failures[peer] = PeerLostError(why, peer=peer)
            flushed = True
            await link.close("the sender is done")
        if flushed:
            return
        if not link.session.outstanding:
            continue  # the peer was just lost; the next flush reports it
        if link.stalled:
            continue  # the link recovers or fails within its own timeouts
        if not link.busy and link.connector.outlasts_close:
            missing = link.session.unconsumed or "an empty channel"
            continue  # likewise
        if not link.busy:
            why = f": {link.last_error}" if link.last_error and not link.alive else ""
            failures[peer] = error = PeerLostError(
                f"peer {peer} did not acknowledge all messages within close_timeout_s "
                f"({limit_s:g} s){why}. It may be missing {link.session.unconsumed}",
                peer=peer,
            )
            link.report_undelivered(error)
            return
        if not has_warned:
            has_warned = True
            lacks = link.session.unconsumed
            _log.warning(
                "%s is busy, and may be missing %s: this sender is waiting for it", peer, lacks
            )


def _is_foreign(message: Sendable) -> bool:
    """Whether ``message`` carries a batch of another library."""
    batch: object = message.batch if isinstance(message, Data) else None
    return batch is not None and not isinstance(batch, pa.RecordBatch)


def _checked(peer: NodeId, addr: str) -> str:
    """Validate an address from the KV; an invalid one is the peer's error, and is retried."""
    try:
        parse_addr(addr)
    except ConfigError as error:
        raise StreamBrokenError(f"peer {peer} published an invalid address: {error}") from error
    return addr


def _unknown(peer: NodeId) -> str:
    return (
        f"no address for peer {peer}: call register_peer({str(peer)!r}, 'host:port'), or give the "
        f"sender a kv in which {peer} publishes {SHUFFLE_ADDR_KEY!r}. For a Node, that peer has "
        "left, has not joined, or is missing from `peers`"
    )
