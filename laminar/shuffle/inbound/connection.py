"""The driver of an accepted connection after its handshake: reader, writer and keepalive."""

from __future__ import annotations

import logging
from collections import Counter
from functools import partial
from typing import Final, TypeAlias

import anyio

from laminar.errors import ProtocolError, StreamBrokenError, StreamClosedError, StreamError
from laminar.net.stream import ByteStream
from laminar.net.tls import observe_reads
from laminar.shuffle.inbound.session import InboundSession
from laminar.support.gil import GIL_MONITOR
from laminar.support.watching import Wakeup
from laminar.wire.close_frame import RECEIVER_DONE, close_frame, send_close_frame
from laminar.wire.frames import FrameDecoder, Kind
from laminar.wire.messages import Close
from laminar.wire.watchdog import Watchdog

_log = logging.getLogger(__name__)

Outcome: TypeAlias = Close | ProtocolError | StreamError
"""How a connection ended: a graceful close, a protocol violation or a transport failure."""

_KEEPALIVES: Final = (Kind.PING, Kind.PONG)


class InboundConnection:
    """The current connection of a session.

    The receiver decides how the end of the connection affects the session.
    """

    def __init__(self, stream: ByteStream, session: InboundSession, welcome: bytes) -> None:
        self.session = session
        self._writer = Wakeup()
        session.wake = self._writer.notify
        self.watchdog = Watchdog(stream, session.config, self._ping)
        self.closed = anyio.Event()
        """Set when the writer has ended."""
        self._stream = stream
        self._welcome = welcome
        """The final handshake frame, which is sent first."""
        self._superseded = False
        self._closing = False
        """Whether the writer should send CLOSE and stop."""
        self._writing = False
        """Whether a write is in progress; no other task may write during it."""

    # -- the receiver's side -------------------------------------------------------------

    def send_close(self) -> None:
        """Send all pending credit, then CLOSE."""
        self.session.schedule_all_credit()
        self._closing = True
        self._writer.notify()

    def supersede(self) -> None:
        """Stop receiving, because a newer connection has taken over the session."""
        self._superseded = True
        self._stream.close()

    def cut(self) -> None:
        """Close without a CLOSE frame, so the peer can resume the session on a new connection."""
        self._stream.close()

    async def run(self, decoder: FrameDecoder, drops: Counter[str]) -> Outcome:
        """Run the connection until it ends; return the outcome, and count drops in ``drops``."""
        try:
            outcome = await self._read_frames(decoder)
        except Exception as error:  # noqa: BLE001 - reported to the consumers, and logged
            _log.exception("the connection of peer %s failed unexpectedly", self.session.peer)
            outcome = ProtocolError("internal", repr(error))
        if self.watchdog.keepalive.dead:
            drops["silent"] += 1
        if isinstance(outcome, ProtocolError):
            drops[outcome.reason] += 1
            if not self._writing:
                await send_close_frame(self._stream, close_frame(str(outcome)))
        return outcome

    # -- its tasks -----------------------------------------------------------------------

    async def _read_frames(self, decoder: FrameDecoder) -> Outcome:
        outcome: Outcome
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._write)
            tasks.start_soon(self.watchdog.keep)
            try:
                outcome = await self._read(decoder)
            except ProtocolError as error:
                outcome = error
            except StreamError as error:
                outcome = self.watchdog.cause(error)
            finally:
                tasks.cancel_scope.cancel()
        return outcome

    def _ping(self) -> None:
        self.session.ping()
        self._writer.notify()

    async def _read(self, decoder: FrameDecoder) -> Close:
        """Receive until the peer sends CLOSE."""
        session, stream, watchdog = self.session, self._stream, self.watchdog
        may_shorten = session.config.shorten_switch_interval
        is_observed = observe_reads(stream, partial(self._measure_read, decoder))
        while True:
            buffer = decoder.buffer()
            count = await stream.receive_into(buffer)
            if self._superseded:
                raise StreamClosedError("superseded by a newer connection from the peer")
            if count == 0:
                raise StreamBrokenError(f"peer {session.peer} closed the connection")
            watchdog.record_receive()
            frames = decoder.received(count)
            close = session.on_frames(frames)
            if close is not None:
                return close
            if not frames or frames[0].kind not in _KEEPALIVES:
                GIL_MONITOR.record_transfer(may_shorten=may_shorten)
            if session.has_work:
                self._writer.notify()
            if session.meter is not None and not is_observed:
                await self._measure_read(decoder, count, count < len(buffer), decoder.missing_bytes)

    async def _measure_read(
        self, decoder: FrameDecoder, size: int, drained: bool, missing_bytes: int
    ) -> None:
        """Pass a read from the network to the link meter, and pause if the link is slow."""
        self.watchdog.record_receive()
        session = self.session
        if (meter := session.meter) is None:
            return
        is_partial = missing_bytes > 0 or not decoder.idle
        rate = meter.record(anyio.current_time(), size, drained=drained, partial=is_partial)
        if rate is not None:
            session.report_rate(rate)
            self._writer.notify()
        if drained and (pause_s := meter.pause_s(missing_bytes)):
            await anyio.sleep(pause_s)

    async def _write(self) -> None:
        """Send the welcome, credit and answers, and sleep while there are none."""
        replies = [self._welcome]
        try:
            while True:
                if replies:
                    self._writing = True
                    await self._stream.send_vectored([b"".join(replies)])
                    self._writing = False
                elif self._closing:
                    break
                else:
                    await self._writer.wait()
                replies = self.session.take()
            await self._stream.send_vectored([close_frame(RECEIVER_DONE)])
            if any(channel.ended for channel in self.session.channels.values()):
                # Let the sender disconnect: a TCP reset could overtake the credit for its end.
                await anyio.sleep_forever()
        except StreamError:
            self._stream.close()  # the reader then fails and ends the connection
        finally:
            self.closed.set()
