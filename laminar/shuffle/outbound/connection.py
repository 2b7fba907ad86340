"""The driver of one peer's outbound session: reads, writes, reconnects.

A link runs in the sender's task group. It only does I/O: the session decides what to send and
interprets the replies.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from weakref import WeakKeyDictionary

import anyio

from laminar.arrow.codec import batches_to_send
from laminar.errors import (
    ChannelClosedError,
    ClosedError,
    PeerLostError,
    PeerRestartedError,
    PeerUnreachableError,
    RemoteError,
    StreamError,
)
from laminar.net.stream import ByteStream
from laminar.shuffle.outbound.broadcast import Sendable, SharedData
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.outbound.connector import Connector, SenderContext
from laminar.shuffle.outbound.progress_budget import ProgressBudget
from laminar.shuffle.outbound.session import OutboundSession, State
from laminar.shuffle.outbound.waiting import SendStall, blocked, turn, waiting_on
from laminar.shuffle.outbound.writer import Writer
from laminar.shuffle.peer_events import PeerState
from laminar.shuffle.statistics import LinkStatistics
from laminar.support.watching import Wakeup
from laminar.wire.close_frame import RECEIVER_DONE
from laminar.wire.control import decode_reset
from laminar.wire.frames import Frame, FrameDecoder, Kind
from laminar.wire.handshake_driver import receive_frames
from laminar.wire.messages import Data
from laminar.wire.watchdog import Watchdog

_log = logging.getLogger(__name__)


class Link:
    """A peer of a sender: its session, and the connection if there is one."""

    def __init__(self, session: OutboundSession, sender: SenderContext) -> None:
        self.session = session
        self.alive = False
        """The liveness flag: whether there is a connection that works as far as we know."""
        self.connections = 0
        self.connector = Connector(session, sender, self._receive)
        self.closed = False
        """Whether the link has ended: its sender was closed."""
        self._sender, self._config, self._name = sender, sender.config, f"peer {session.peer}"
        self.watchdog: Watchdog | None = None
        """The watchdog of the current connection, if any."""
        self._budget = ProgressBudget(sender.config)
        self._broken_after_s: float | None = None
        """How long the previous connection lasted, if it broke."""
        self._stalled_s = 0.0
        """How long the previous connection was stalled, if that ended it."""
        self._newest_incarnation = 0
        """The highest incarnation reported for the peer."""
        self._lifetime: anyio.CancelScope | None = None
        """The scope of the current connection, if any; cancelled to force a reconnection."""
        self._writer = Writer(session, sender.config)
        self.wake_writer = self._writer.wake
        self._progress = Wakeup()
        self._locks: WeakKeyDictionary[OutboundChannel, anyio.Lock] = WeakKeyDictionary()
        """One lock per channel that has had a waiting sender, to keep senders in order."""
        self._queued_at_flush = -1
        self._draining = False
        """Whether new messages are rejected."""
        self._closing = False
        """Whether the connection is the last one."""
        self._unused_connections = 0
        """Connections in a row that carried nothing, either way, after the handshake."""

    @property
    def busy(self) -> bool:
        """Whether the peer's host is reachable, even if its process is unresponsive."""
        return self.alive or self.connector.budget.busy

    @property
    def stalled(self) -> bool:
        """Whether there is a connection, but the network drops its data."""
        return self.watchdog is not None and (self.watchdog.stalled or self._budget.failing)

    @property
    def last_error(self) -> str:
        """Why the last attempt to connect failed, or the last connection ended."""
        return self.connector.last_error

    def statistics(self, now: float) -> LinkStatistics:
        session = self.session
        return LinkStatistics(
            alive=self.alive,
            silent_s=None if self.watchdog is None else now - self.watchdog.received_at(now),
            connections=self.connections,
            trouble=self.last_error,
            frames_sent=session.scheduler.frames_sent,
            bytes_sent=session.scheduler.bytes_sent,
            bytes_unencoded=session.scheduler.bytes_unencoded,
            channels={name: channel.statistics(now) for name, channel in session.channels.items()},
        )

    # -- the callers' side ---------------------------------------------------------------

    def offer(self, message: Sendable) -> bool:
        """Queue ``message`` if there is room for it now."""
        if not self.session.offer(message):
            return False
        if self._writer.wakeup is not None:
            self.wake_writer()
        return True

    async def wait_for_window(self, channel: OutboundChannel) -> None:
        """Wait until what is queued on ``channel`` fits its window; raises the channel's loss."""
        with waiting_on(channel):
            await self._queue(channel, lambda: channel.used_bytes <= channel.window.window_bytes)

    async def send(self, message: Sendable) -> None:
        """Queue ``message``, waiting for credit in FIFO order."""
        channel = self.session.channel(message.channel)
        lock = self._locks.setdefault(channel, anyio.Lock(fast_acquire=True))
        with waiting_on(channel):
            async with turn(channel, lock):
                if isinstance(message, Data):
                    await self._send_batch(channel, message)
                elif isinstance(message, SharedData):
                    for piece in message.pieces:
                        offer = partial(self.session.offer_shared_piece, channel, piece)
                        await self._queue(channel, offer)
                else:
                    await self._queue(channel, partial(self.session.offer, message, in_turn=True))

    async def _queue(self, channel: OutboundChannel, offer: Callable[[], bool]) -> None:
        """Wait until ``offer`` has found room on ``channel``; raises the channel's loss."""
        self._check_open(channel)
        if not offer():
            stall = SendStall(channel.name, self.session.peer, self._config.stall_warning_s)
            with blocked(channel):
                while not offer():
                    if channel.limit_bytes < channel.window.window_bytes:
                        channel.account.notify(self._progress.notify)
                    await stall.wait(self._progress, self._blocking_failure)
                    self._check_open(channel)
        self.wake_writer()

    def _blocking_failure(self) -> str:
        """The network failure that keeps a sender waiting, if any."""
        if self.stalled:
            return self.connector.ends.describe(None, "the network is dropping its data")
        return "" if self.alive else self.last_error

    def _check_open(self, channel: OutboundChannel) -> None:
        if channel.error is not None:
            self.session.losses.mark_reported(channel.name, channel.error)
            raise channel.error
        if self._draining or self.closed:
            raise self._closed_error()

    def _closed_error(self) -> ClosedError:
        return ClosedError(
            f"the sender was closed; {self.session.peer} may not have received all messages"
        )

    async def _send_batch(self, channel: OutboundChannel, message: Data) -> None:
        for batch in batches_to_send(message.batch):
            channel.check_schema(batch.schema)  # fail before waiting for credit
            for piece in channel.pieces(batch):
                await self._queue(channel, partial(channel.has_capacity, piece.size))
                for part in channel.within_budget(piece):
                    offer = partial(self.session.offer_piece, channel, part)
                    await self._queue(channel, offer)

    def release(self, channel: str, *, drop: bool, failure: str = "") -> None:
        """Release ``channel``, which has no users left; senders waiting on it get an error."""
        self.session.release(channel, drop=drop, failure=failure)
        self.wake_writer()
        self._progress.notify()

    async def flush(self) -> None:
        """Wait until the peer has received everything queued so far.

        Raises an unreported loss on any channel, which then counts as reported for all.
        """
        session = self.session
        session.losses.check_all()
        lost, token, queued = session.lost, session.request_flush(), session.table.queued
        self.wake_writer()
        while session.lost is lost and session.flushed < token:
            if self.closed:
                raise self._closed_error()
            await self._progress.wait()
        if session.lost is not None and session.lost is not lost:
            session.losses.check_all()
            raise session.lost
        session.losses.check_released()
        self._queued_at_flush = queued

    async def wait_consumed(self, name: str) -> None:
        """Wait until the peer has consumed or closed channel ``name``; raises its loss."""
        channel = self.session.channels.get(name)
        while channel is not None and channel.used and channel.error is None and not self.closed:
            await self._progress.wait()
        with suppress(ChannelClosedError):
            self.session.losses.check(name)

    async def final_flush(self) -> None:
        """Flush before closing. A receiver may discard messages that a flush has confirmed."""
        confirmed = self._queued_at_flush == self.session.table.queued
        try:
            await self.flush()
        except PeerLostError as error:
            if not (confirmed and str(error).endswith(RECEIVER_DONE)):
                raise
            _log.warning("%s closed without consuming all that it received", self.session.peer)

    # -- the connection's side -----------------------------------------------------------

    async def run(self) -> None:
        """Keep a connection to the peer while there is something to send, until the link is closed.

        It also ends when the peer has long been gone and the link is unused. Errors here concern
        only this peer, and must not affect other links.
        """
        try:
            while not self._closing:
                try:
                    await self._keep_connected()
                except _Unused:
                    raise
                except PeerLostError as error:
                    self._abandon(error, PeerState.LEFT)
                except RemoteError as error:
                    self._abandon(error, PeerState.LOST)
                except Exception as error:  # noqa: BLE001 - reported to callers, and logged
                    _log.exception("the link to %s failed unexpectedly", self.session.peer)
                    lost = PeerLostError(
                        f"peer {self.session.peer} is lost after an internal error: {error!r}"
                    )
                    self._abandon(lost, PeerState.LOST)
                await self._sleep_until_needed()
        except _Unused:
            pass
        finally:
            self.alive = self.connector.failing = False
            self.closed = True
            self.session.detach()
            self._progress.notify()

    async def _keep_connected(self) -> None:
        """Connect and reconnect; raise when the peer is lost, return when the link is closing."""
        while not self._closing:
            before = list(self.session.channels.values())
            sent = [channel.window.first_unsent for channel in before]
            stalled_s, self._stalled_s = self._stalled_s, 0.0
            connected = await self.connector.connect(stalled_s)
            if connected is None:
                await self._sleep_until_needed()
                continue
            stream, decoder = connected
            with closing(stream):
                self._check_progress(zip(before, sent, strict=True), stalled_s)
                self._note_connected()
                await self._serve(stream, decoder)
            # The first retry is immediate: its Welcome may show progress.
            if self._unused_connections > 1:
                await anyio.sleep(self.connector.pause_s(self._unused_connections - 2))

    def _check_progress(
        self, sent: Iterable[tuple[OutboundChannel, int]], stalled_s: float
    ) -> None:
        """Raise if connections keep losing all their data; ``sent`` is from before the Welcome."""
        duration_s, self._broken_after_s = self._broken_after_s, None
        rewound = any(channel.window.first_unsent < position for channel, position in sent)
        if duration_s is None or not rewound or self.session.end_cause:
            self._budget.renew()
            return
        self._budget.record_break(duration_s, stalled_s, advanced=self.session.advanced)
        if self._budget.exceeded:
            raise self.connector.give_up(self._config.reconnect_timeout_s)

    def _note(self, state: PeerState, why: str) -> None:
        self._sender.peer_states.note(self.session.peer, state, why, self.session.peer_incarnation)

    def _note_connected(self) -> None:
        self.connections += 1
        self.alive = True
        self._unused_connections = 1 if self.session.advanced else self._unused_connections + 1
        cause = self.session.end_cause
        if cause is not None:
            restarted = isinstance(cause, PeerRestartedError)
            self._note(PeerState.RESTARTED if restarted else PeerState.LOST, str(cause))
        self._note(PeerState.CONNECTED, str(cause or ""))

    def _report_losses(self, channels: Iterable[OutboundChannel], error: RemoteError) -> None:
        """Report those of ``channels`` that ``error`` has failed, as no send may follow."""
        lost = [channel for channel in channels if channel.error is error]
        unawaited = [
            repr(failed.name) for failed in lost if not (failed.waiting or failed.is_probe)
        ]
        if unawaited and not self._draining:
            _log.warning("data on %s may not have arrived: %s", ", ".join(unawaited), error)
        for channel in lost:
            if not channel.released and (exchange := self._sender.exchanges.get(channel.name)):
                exchange.on_loss(error, channel.window.consumed)

    def report_undelivered(self, error: RemoteError) -> None:
        """Report the channels with unconsumed data, for which the peer may still be waiting."""
        for name, channel in self.session.channels.items():
            if channel.used:
                self._sender.report_loss(name, error)

    def _abandon(self, error: RemoteError, state_without_loss: PeerState) -> None:
        """Abandon the session, and report the loss on the affected channels.

        ``state_without_loss`` is the peer state to report if nothing was outstanding.
        """
        error.peer = self.session.peer
        self.alive = self.connector.failing = False
        self.connector.last_error = str(error)
        if error is self.connector.timed_out:
            self.report_undelivered(error)
        channels = list(self.session.channels.values())
        lost = self.session.abandon(error)
        self._report_losses(channels, error)
        self._note(PeerState.LOST if lost else state_without_loss, str(error))
        self._progress.notify()

    def take_no_more(self) -> None:
        """Reject further messages, including those waiting for credit."""
        self._draining = True
        self._progress.notify()

    async def close(self, reason: str) -> None:
        """Send CLOSE after everything queued, and wait until the peer has disconnected."""
        self._closing = True
        if self.alive:
            self.session.request_close(reason)
            self.wake_writer()
            while self.alive:
                await self._progress.wait()

    def follow(self, addr: str) -> None:
        """Drop a connection to any address but ``addr``; the next attempt resolves it again."""
        if addr != self.connector.addr:
            self._restart_connection()

    def peer_restarted(self, incarnation: int) -> None:
        """Drop a connection to an incarnation of the peer older than ``incarnation``."""
        if incarnation <= self._newest_incarnation:
            return
        self._newest_incarnation = incarnation
        if self.session.peer_incarnation < incarnation:
            self._restart_connection()

    def _restart_connection(self) -> None:
        """Cancel the connection or connection attempt, because its target is stale."""
        if self._lifetime is not None:
            self.session.detach()  # now, so that later frames do not count as exposed
            self._lifetime.cancel()
        else:
            self.connector.restart()

    async def _serve(self, stream: ByteStream, decoder: FrameDecoder) -> None:
        """Read and write until the connection ends; raise if that also ends the session."""
        failure: RemoteError | None = None
        lifetime_s = self._config.connection_age_max_s * (1 - self._sender.rng.random() / 4)
        self.watchdog = watchdog = Watchdog(stream, self._config, self._ping)
        began = anyio.current_time()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._writer.run, stream, self._renew)
            tasks.start_soon(watchdog.keep)
            if self._budget.failing:  # the next Welcome shows whether anything has arrived
                tasks.start_soon(watchdog.close_if_stalled, self._budget.remaining_s)
            try:
                with anyio.move_on_after(lifetime_s) as self._lifetime:
                    while True:
                        await self._receive(stream, decoder)
                        watchdog.record_receive()
                        self._unused_connections = 0
                self._note_disconnected("the connection reached its age or byte limit")
            except StreamError as error:
                self._broken_after_s = anyio.current_time() - began
                self._stalled_s = watchdog.stalled_s
                self._note_disconnected(watchdog.explain(error, self.connector.ends))
                if watchdog.large_packets_dropped:
                    _log.warning("reconnecting: %s", self.last_error)
            except RemoteError as error:
                failure = error
            finally:
                self.watchdog = self._lifetime = None
                tasks.cancel_scope.cancel()
        self.alive = False
        left = self.session.state is State.DETACHED
        self.session.detach()
        self._progress.notify()
        if failure is not None and not left:
            raise failure

    def _note_disconnected(self, why: str) -> None:
        """Only this connection is gone: the session resumes on the next one."""
        self.connector.last_error = why
        self._note(PeerState.DISCONNECTED, why)

    def _on_frame(self, frame: Frame) -> None:
        session = self.session
        if session.state is State.OPEN:
            if frame.kind == Kind.CREDIT and session.confirms_delivery(frame):
                self._budget.renew()
            if frame.kind == Kind.RESET:
                name, why = decode_reset(frame.body_bytes())
                why = f"peer {session.peer} cannot deliver {name!r} to this node: {why}"
                if exchange := self._sender.exchanges.get(name):
                    exchange.on_reverse_loss(PeerUnreachableError(why, peer=session.peer))
            else:
                session.on_frame(frame)
            return
        channels = list(session.channels.values())
        session.on_frame(frame)
        if session.end_cause is not None:  # a Welcome shows that the peer has lost the session
            self._report_losses(channels, session.end_cause)

    def _ping(self) -> None:
        self.session.ping()
        self._progress.notify()  # a sender that the budget held back may have missed its turn
        self.wake_writer()

    async def _receive(self, stream: ByteStream, decoder: FrameDecoder) -> None:
        """Receive until at least one frame is complete, and process the frames."""
        for frame in await receive_frames(stream, decoder, self._name):
            self._on_frame(frame)
        while self.session.stopped:
            name, error = self.session.stopped.pop()
            if exchange := self._sender.exchanges.get(name):
                exchange.on_stop(error)
        self._progress.notify()
        if self.session.has_work:
            self.wake_writer()

    def _renew(self) -> None:
        if self._lifetime is not None:
            self._lifetime.cancel()

    async def _sleep_until_needed(self) -> None:
        """Wait, disconnected, until there is something to send to the peer.

        Raises :class:`_Unused` if the session is unused and idle for ``reconnect_timeout_s``.
        """
        while not self._closing:
            self._writer.wakeup = wakeup = anyio.Event()
            with anyio.move_on_after(self._config.reconnect_timeout_s):
                await wakeup.wait()
            if self.session.waits_for_peer and wakeup.is_set():
                return
            if self.session.unused and not wakeup.is_set():
                raise _Unused


class _Unused(Exception):
    """Raised to end a link that is idle and unused."""
