"""The driver of one peer's outbound session: connects, handshakes, reads, writes, reconnects.

A link runs in the sender's task group. It only does I/O: the session decides what to send and
interprets the replies.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing
from functools import partial
from weakref import WeakKeyDictionary

import anyio
from anyio.lowlevel import checkpoint_if_cancelled

from laminar.backoff import backoff_s
from laminar.config import ShuffleConfig
from laminar.errors import (
    ChannelClosedError,
    ClosedError,
    HandshakeRefusedError,
    LaminarError,
    PeerLostError,
    PeerRestartedError,
    PeerUnreachableError,
    ProtocolError,
    RemoteError,
    StreamBrokenError,
    StreamClosedError,
    StreamError,
)
from laminar.model import Incarnation
from laminar.net.stream import ByteStream, Network, receive_exactly
from laminar.net.tls import RECORD_BYTES, certified
from laminar.shuffle.arrow.codec import batches_of
from laminar.shuffle.outbound.broadcast import Sendable, SharedData
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.outbound.session import OutboundSession, State
from laminar.shuffle.outbound.waiting import SendStall, blocked, turn
from laminar.shuffle.peer_events import PeerState
from laminar.wire.close_frame import RECEIVER_DONE
from laminar.wire.control import TOO_OLD
from laminar.wire.dial_budget import DialBudget
from laminar.wire.dialler import attempt, trouble
from laminar.wire.frames import (
    PREFACE,
    FrameDecoder,
    encode_preface,
)
from laminar.wire.messages import NONCE_BYTES, Data
from laminar.wire.watchdog import Watchdog

_log = logging.getLogger(__name__)

WRITE_BYTES = 2 * 1024 * 1024
"""Approximate size of one write to the stream."""


class Link:
    """A peer of a sender: its session, and the connection if there is one."""

    def __init__(
        self,
        session: OutboundSession,
        config: ShuffleConfig,
        network: Network,
        resolve: Callable[[], Awaitable[str]],
        rng: random.Random,
        note: Callable[[PeerState, str], None],
        incarnation: Callable[[], Incarnation],
        on_stop: Callable[[str, ChannelClosedError], None],
    ) -> None:
        self.session = session
        self.alive = False
        """The liveness flag: whether there is a connection that works as far as we know."""
        self.connections = 0
        self.trouble = ""
        """Why the last attempt to connect failed, or the last connection ended."""
        self.dials_in_vain = False
        """Whether the link is dialling and its last attempt failed."""
        self.closed = False
        """Whether the link has ended: its sender was closed."""
        self._config = config
        self._network = network
        self._resolve = resolve
        self._rng = rng
        self._note = note
        self._incarnation = incarnation
        self._on_stop = on_stop
        self.watchdog: Watchdog | None = None
        """The watchdog of the current connection, if any."""
        self._budget = DialBudget(config)
        """The time budget for connection attempts since the last connection."""
        self._addr = ""
        """The address of the latest connection attempt."""
        self._newest_life = 0
        """The highest incarnation reported for the peer."""
        self._lifetime: anyio.CancelScope | None = None
        """The scope of the current connection, if any; cancelled to force a reconnection."""
        self._attempt: anyio.CancelScope | None = None
        """The scope of the connection attempt and its backoff; cancelled to restart dialling."""
        self.writer_sleeps: anyio.Event | None = None
        """Set by :meth:`wake_writer`; ``None`` while the writer is busy."""
        self._progress = anyio.Event()
        self._locks: WeakKeyDictionary[OutboundChannel, anyio.Lock] = WeakKeyDictionary()
        """One lock per channel that has had a waiting sender, to keep senders in order."""
        self._queued_at_flush = -1
        self._draining = False
        """Whether new messages are rejected."""
        self._closing = False
        """Whether the connection is the last one."""
        self._fruitless = 0
        """Connections in a row that carried nothing, either way, after the handshake."""

    @property
    def busy(self) -> bool:
        """Whether the peer's host is reachable, even if its process is unresponsive."""
        return self.alive or self._budget.busy

    # -- the callers' side ---------------------------------------------------------------

    def offer(self, message: Sendable) -> bool:
        """Queue ``message`` if there is room for it now."""
        if not self.session.offer(message):
            return False
        if self.writer_sleeps is not None:
            self.wake_writer()
        return True

    async def send(self, message: Sendable) -> None:
        """Queue ``message``, waiting for credit in FIFO order."""
        channel = self.session.channel(message.channel)
        lock = self._locks.setdefault(channel, anyio.Lock(fast_acquire=True))
        channel.waiting += 1
        try:
            async with turn(channel, lock):
                if isinstance(message, Data):
                    await self._send_batch(channel, message)
                elif isinstance(message, SharedData):
                    for piece in message.pieces:
                        offer = partial(self.session.offer_shared_piece, channel, piece)
                        await self._queue(channel, offer)
                else:
                    await self._queue(channel, partial(self.session.offer, message, in_turn=True))
        finally:
            channel.waiting -= 1

    async def _queue(self, channel: OutboundChannel, offer: Callable[[], bool]) -> None:
        """Wait until ``offer`` has found room on ``channel``; raises the channel's loss."""
        self._check_open(channel)
        if not offer():
            stall = SendStall(channel.name, self.session.peer, self._config.stall_warning_s)
            with blocked(channel):
                while not offer():
                    await stall.wait(self._progress, lambda: "" if self.alive else self.trouble)
                    self._check_open(channel)
        self.wake_writer()

    def _check_open(self, channel: OutboundChannel) -> None:
        if channel.over is not None:
            self.session.losses.told(channel.name, channel.over)
            raise channel.over
        if self._draining or self.closed:
            raise self._closed_error()

    def _closed_error(self) -> ClosedError:
        return ClosedError(
            f"the sender was closed; {self.session.peer} may not have received all messages"
        )

    async def _send_batch(self, channel: OutboundChannel, message: Data) -> None:
        for batch in batches_of(message.batch):
            channel.check_schema(batch.schema)  # fail before waiting for credit
            for piece in list(self.session.pieces(batch)):  # an oversized row fails before any send
                offer = partial(self.session.offer_piece, channel, piece, message.vnode)
                await self._queue(channel, offer)

    def release(self, channel: str, *, drop: bool, failure: str = "") -> None:
        """Release ``channel``, which has no users left; senders waiting on it get an error."""
        self.session.release(channel, drop=drop, failure=failure)
        self.wake_writer()
        self._made_progress()

    async def flush(self) -> None:
        """Wait until the peer has received everything queued so far.

        Raises an unreported loss on any channel, which then counts as reported for all.
        """
        session = self.session
        session.losses.check_all()
        lost, token, queued = session.lost, session.request_flush(), session.queued
        self.wake_writer()
        while session.lost is lost and session.flushed < token:
            if self.closed:
                raise self._closed_error()
            await self._progress.wait()
        if session.lost is not None and session.lost is not lost:
            session.losses.check_all()
            raise session.lost
        self._queued_at_flush = queued

    async def final_flush(self) -> None:
        """Flush before closing. A receiver may discard messages that a flush has confirmed."""
        confirmed = self._queued_at_flush == self.session.queued
        try:
            await self.flush()
        except PeerLostError as error:
            if not (confirmed and str(error).endswith(RECEIVER_DONE)):
                raise
            _log.warning("%s closed without consuming all that it received", self.session.peer)

    def wake_writer(self) -> None:
        """Wake the writer if it is idle."""
        if self.writer_sleeps is not None:
            self.writer_sleeps.set()
            self.writer_sleeps = None

    def _made_progress(self) -> None:
        self._progress.set()
        self._progress = anyio.Event()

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
            self.alive = self.dials_in_vain = False
            self.closed = True
            self.session.detach()
            self._made_progress()

    async def _keep_connected(self) -> None:
        """Connect and reconnect; raise when the peer is lost, return when the link is closing."""
        while not self._closing:
            stream, decoder = await self._connect()
            with closing(stream):
                await self._serve(stream, decoder)
            if self._fruitless > 1:  # the first retry is immediate: its Welcome may show progress
                await anyio.sleep(self._pause_s(self._fruitless - 2))

    def _abandon(self, error: RemoteError, unharmed: PeerState) -> None:
        """Abandon the session, and report the loss on the affected channels.

        ``unharmed`` is the peer state to report if nothing was outstanding.
        """
        error.peer = self.session.peer
        self.alive = self.dials_in_vain = False
        self.trouble = str(error)
        lost = self.session.abandon(error)
        self._note(PeerState.LOST if lost else unharmed, str(error))
        self._made_progress()

    def take_no_more(self) -> None:
        """Reject further messages, including those waiting for credit."""
        self._draining = True
        self._made_progress()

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
        if addr != self._addr:
            self._begin_anew()

    def peer_restarted(self, incarnation: int) -> None:
        """Drop a connection to an incarnation of the peer older than ``incarnation``."""
        if incarnation <= self._newest_life:
            return
        self._newest_life = incarnation
        if self.session.peer_incarnation < incarnation:
            self._begin_anew()

    def _begin_anew(self) -> None:
        """Cancel the connection or connection attempt, because its target is stale."""
        if self._lifetime is not None:
            self.session.detach()  # now, so that later frames do not count as exposed
            self._lifetime.cancel()
        elif self._attempt is not None and (self.session.met or self.dials_in_vain):
            self._attempt.cancel()

    async def _connect(self) -> tuple[ByteStream, FrameDecoder]:
        """Dial until connected. On timeout, raise if data is outstanding, and otherwise go idle."""
        vain, self._budget = 0, DialBudget(self._config)
        while True:
            budget = self._budget
            with anyio.CancelScope() as self._attempt:
                connected = await self._try_to_connect(budget, vain)
                if connected is not None:
                    return connected
            vain += 1
            if not self._attempt.cancel_called:
                if budget.exceeded_s is None:
                    continue
                if self.session.outstanding:
                    raise self._give_up(budget.exceeded_s)
                self.dials_in_vain = False
                await self._sleep_until_needed()
            vain, self._budget = 0, DialBudget(self._config)

    async def _try_to_connect(
        self, budget: DialBudget, vain: int
    ) -> tuple[ByteStream, FrameDecoder] | None:
        """Dial once, and back off on failure; ``vain`` is the number of failed attempts so far."""
        try:
            with attempt(budget):
                return await self._dial(budget)
        except (HandshakeRefusedError, PeerLostError):
            raise
        except Exception as error:
            if isinstance(error, ProtocolError) and error.reason == "release":
                raise HandshakeRefusedError(f"peer {self.session.peer} {TOO_OLD}") from error
            self._note_trouble(error, budget)
        pause = self._pause_s(vain)
        budget.spend(pause)
        if budget.exceeded_s is None:
            await anyio.sleep(pause)
        return None

    def _note_trouble(self, error: Exception, budget: DialBudget) -> None:
        """Record a failed connection attempt; only unexpected errors are logged."""
        why = trouble(error, budget)
        if not isinstance(error, LaminarError | TimeoutError) and why != self.trouble:
            _log.warning("cannot connect to %s", self.session.peer, exc_info=error)
        self.trouble = why
        self.dials_in_vain = not budget.accepted and isinstance(
            error, StreamError | ProtocolError | TimeoutError
        )

    def _pause_s(self, attempt: int) -> float:
        config = self._config
        return backoff_s(attempt, config.backoff_initial_s, config.backoff_max_s, self._rng)

    def _give_up(self, after_s: float) -> RemoteError:
        after = f"after {after_s:g} s of trying"
        if self.session.met:
            return PeerLostError(f"peer {self.session.peer} is lost {after}: {self.trouble}")
        return PeerUnreachableError(
            f"peer {self.session.peer} is unreachable {after}: {self.trouble}"
        )

    async def _dial(self, budget: DialBudget) -> tuple[ByteStream, FrameDecoder]:
        """Resolve the peer's current address, connect and perform the handshake, once."""
        self._addr = await self._resolve()
        stream = await self._network.connect(self._addr)
        budget.accepted = True
        if not self.session.met:
            self.session.incarnation = self._incarnation()
        try:
            self.session.check_certificate(await certified(stream))
            nonce = self._rng.randbytes(NONCE_BYTES)
            await stream.send_vectored([encode_preface(), self.session.hello(nonce)])
            self.session.on_preface(await receive_exactly(stream, PREFACE.size))
            decoder = FrameDecoder(_no_data)
            decoder.open_for_data(_no_data, 0)
            while self.session.state is State.GREETING:
                await self._receive(stream, decoder)
                if proof := self.session.take_proof():
                    await stream.send_vectored([proof])
            await checkpoint_if_cancelled()  # the attempt may have been cancelled meanwhile
        except BaseException:
            self.session.detach()
            stream.close()
            raise
        self.connections += 1
        self.alive = True
        self.dials_in_vain = False
        self._fruitless = 1 if self.session.advanced else self._fruitless + 1
        over = self.session.over
        if over is not None:
            restarted = isinstance(over, PeerRestartedError)
            self._note(PeerState.RESTARTED if restarted else PeerState.LOST, str(over))
        self._note(PeerState.CONNECTED, str(over or ""))
        return stream, decoder

    async def _serve(self, stream: ByteStream, decoder: FrameDecoder) -> None:
        """Read and write until the connection ends; raise if that also ends the session."""
        failure: RemoteError | None = None
        lifetime_s = self._config.connection_age_max_s * (1 - self._rng.random() / 4)
        self.watchdog = watchdog = Watchdog(stream, self._config, self._ping)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._write, stream)
            tasks.start_soon(watchdog.keep)
            try:
                with anyio.move_on_after(lifetime_s) as self._lifetime:
                    while True:
                        await self._receive(stream, decoder)
                        watchdog.heard()
                        self._fruitless = 0
                raise StreamClosedError("the connection reached its age or byte limit")
            except StreamError as error:
                # Only this connection is gone: the session resumes on the next one.
                self.trouble = str(watchdog.cause(error))
                self._note(PeerState.DISCONNECTED, self.trouble)
            except RemoteError as error:
                failure = error
            finally:
                self.watchdog = self._lifetime = None
                tasks.cancel_scope.cancel()
        self.alive = False
        left = self.session.state is State.DETACHED
        self.session.detach()
        self._made_progress()
        if failure is not None and not left:
            raise failure

    def _ping(self) -> None:
        self.session.ping()
        self.wake_writer()

    async def _receive(self, stream: ByteStream, decoder: FrameDecoder) -> None:
        """Receive until at least one frame is complete, and process the frames."""
        frames: Iterable[object] = ()
        while not frames:
            count = await stream.receive_into(decoder.buffer())
            if count == 0:
                raise StreamBrokenError(f"peer {self.session.peer} closed the connection")
            frames = received = decoder.received(count)
            for frame in received:
                self.session.on_frame(frame)
        while self.session.stopped:
            self._on_stop(*self.session.stopped.pop())
        self._made_progress()
        if self.session.has_work:
            self.wake_writer()

    async def _write(self, stream: ByteStream) -> None:
        """Send what the session has to send, and sleep while there is nothing."""
        bytes_max = self.session.scheduler.bytes_sent + self._config.connection_bytes_max
        try:
            while not self.session.said_goodbye:
                buffers = self.session.take(WRITE_BYTES)
                if buffers:
                    await stream.send_vectored(buffers)
                    bytes_max -= len(buffers) * RECORD_BYTES  # each takes at least one TLS record
                    if self.session.scheduler.bytes_sent > bytes_max and self._lifetime is not None:
                        self._lifetime.cancel()
                else:
                    self.writer_sleeps = sleeps = anyio.Event()
                    await sleeps.wait()
            await stream.send_eof()
        except StreamError:
            stream.close()  # the reader then fails and ends the connection
        finally:
            self.writer_sleeps = None

    async def _sleep_until_needed(self) -> None:
        """Wait, disconnected, until there is something to send to the peer.

        Raises :class:`_Unused` if the session is unused and idle for ``reconnect_timeout_s``.
        """
        while not self._closing:
            self.writer_sleeps = sleeps = anyio.Event()
            with anyio.move_on_after(self._config.reconnect_timeout_s):
                await sleeps.wait()
            if self.session.waits_for_peer and sleeps.is_set():
                return
            if self.session.unused and not sleeps.is_set():
                raise _Unused


class _Unused(Exception):
    """Raised to end a link that is idle and unused."""


def _no_data(channel: int, length: int) -> None:
    raise ProtocolError("order", f"unexpected body of {length} bytes from a receiver")
