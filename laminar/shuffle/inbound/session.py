"""The receiving half of a session with one peer: ordering, credit and unconsumed frames.

A session holds the state that must survive a broken connection: the channels by name, and how far
each was received and consumed. The sender resumes from those positions, so the consumer sees no
gap and no duplicate. The states of a session are::

                  ┌─ attach() ─┐
                  ▼            │    disconnected()
    attach() ──▶ connected ────┴──────────────────────▶ disconnected
                  │        ◀───────────────────────────     │
                  │                   attach()              │
                  └────────────── end() ──▶ ended ◀─────────┘

* ``attach()`` may find the session still connected, because the sender can notice a break first.
  Each HELLO has a *round*, and only a higher one is accepted, so a delayed connection cannot
  replace its successor.
* Channel numbers, unused grants and pending replies belong to one connection, and ``attach()``
  discards them. Its WELCOME has the positions that lost replies would have reported.
* While disconnected, the consumer keeps taking the frames that have arrived. The driver ends the
  session after ``reconnect_timeout_s``.
* The session also ends when the peer sends CLOSE, violates the protocol or is known to be dead,
  and when a newer session of that peer connects (:mod:`.session_table`). Ending is final. A peer
  that returns gets a new session, and sees from ``since`` in the WELCOME that its frames are lost.

Pure: takes frames, and returns messages and replies. The I/O driver is
:mod:`laminar.shuffle.receiver`. See "Sessions" in ``docs/design/window.md``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import cast

from laminar.config import ShuffleConfig
from laminar.errors import ChannelClosedError, ProtocolError
from laminar.model import Incarnation, NodeId
from laminar.shuffle.compression.bodies import CompressedBody
from laminar.shuffle.compression.link_meter import LinkMeter
from laminar.shuffle.inbound.budget import ReceiveBudget
from laminar.shuffle.inbound.channel import InboundChannel, Mailbox
from laminar.wire import control
from laminar.wire.frames import KIND_NAMES, SEQUENCED_MAX, Body, Flag, Frame, Kind, encode_frame
from laminar.wire.messages import Close, Hello, Welcome

CONTROL_MESSAGE_BYTES_MAX = 256
"""Largest body of a barrier, watermark or end, of which many may be held."""

RECEIPT_TOKEN = 1
"""In the PING that follows the last credit of a closing receiver; keepalives have 0."""

EXCHANGE_CLOSED = "it has closed the exchange, and this process has none of its output"
"""The reason in a RESET from a receiver that has no failed link to report. Part of the protocol."""


class InboundSession:
    """The receive state for one incarnation of a peer, across reconnections.

    ``mailbox_of`` returns the mailbox of a new channel, or raises
    :class:`~laminar.errors.ChannelClosedError` to reject the channel.
    """

    def __init__(
        self,
        hello: Hello,
        config: ShuffleConfig,
        mailbox_of: Callable[[str], Mailbox],
        budget: ReceiveBudget | None = None,
    ) -> None:
        self.peer: NodeId = hello.node
        self.incarnation = hello.incarnation
        self.number = hello.session
        """Distinguishes this session from others of the same incarnation."""
        self.config = config
        self.round = 0
        self.since = 0
        """The round of the first connection, by which the peer identifies this session."""
        self.channels: dict[str, InboundChannel] = {}
        self.connections = 0
        self.begun = False
        """Whether the peer has opened any channel."""
        self.awaiting: frozenset[str] | None = None
        """While disconnected: the channels whose consumers expected the peer when the connection
        broke. Consumers that start waiting later are unaffected by the loss of this session."""
        self.duplicates = 0
        """Duplicate frames dropped after a reconnection."""
        self.wake: Callable[[], None] = _no_op
        """Tells the driver of the current connection that :meth:`take` has something."""
        self.ended = False
        """Whether the peer is gone; its frames may still be queued."""
        self.fell_silent = False
        """Whether the last connection timed out, instead of being closed by the peer's host."""
        self.on_settled: Callable[[], None] = _no_op
        """Called when a receipt arrives, or the peer has closed its connection or is gone."""
        self._receipt_due = False
        self._budget = budget or ReceiveBudget(config)
        self._mailbox_of = mailbox_of
        self._by_number: dict[int, InboundChannel] = {}
        self.credit_due: dict[str, InboundChannel] = {}
        """Channels for which a CREDIT, GRANT or STOP frame is due."""
        self._losses: list[bytes] = []
        """RESET frames to send, for channels in the opposite direction."""
        self._resets: list[int] = []
        """Numbers of channels that the peer has closed, to be confirmed."""
        self._pong: int | None = None
        """The newest token to confirm, which confirms those before."""
        self._ping = False
        """Whether a keepalive PING is due."""
        self.meter: LinkMeter | None = None
        """Measures the current connection, if the peer has asked for that."""
        self._rate: int | None = None
        """The measurement to report."""

    # -- the connection ------------------------------------------------------------------

    def attach(self, hello: Hello, local: NodeId, incarnation: Incarnation) -> bytes:
        """Start a connection, superseding the previous one; return the WELCOME frame.

        Raises :class:`~laminar.errors.ProtocolError` when ``hello`` is of an older round
        than a connection that this session has seen.
        """
        if hello.round <= self.round:
            raise ProtocolError("round", f"connection round {hello.round} of {self.peer} is stale")
        self.round = hello.round
        self.since = self.since or hello.round
        self.connections += 1
        self.detach()
        self._by_number.clear()
        for channel in self.channels.values():
            channel.stop_sent = False
        self.awaiting = None
        self.credit_due.clear()
        self._resets.clear()
        self._losses.clear()
        self._pong = None
        self._ping = False
        self.meter, self._rate = None, None
        welcome = Welcome(
            node=local,
            incarnation=incarnation,
            window_bytes=self.config.window_bytes,
            control_frames=self.config.control_frames_max,
            since=self.since,
            channels={name: channel.resume_position() for name, channel in self.channels.items()},
            exclusive_bytes=self._budget.exclusive_bytes,
        )
        return encode_frame(Kind.WELCOME, control.encode(welcome))

    def detach(self) -> None:
        """The connection is gone, and its unused grants with it."""
        for channel in self.channels.values():
            channel.connected_at, channel.grant_due = None, False
            self._budget.update(channel)

    def disconnected(self, *, fell_silent: bool) -> None:
        self.fell_silent = fell_silent
        self.detach()
        if not fell_silent:
            self.on_settled()

    def end(self) -> None:
        """The peer is gone."""
        self.ended = True
        self.detach()
        self.on_settled()

    def admit(self, number: int, length: int) -> None:
        """Check the credit for a large DATA body before memory is allocated for it.

        Raises :class:`~laminar.errors.ProtocolError`.
        """
        self._channel(number).window.check_credit(length)

    def on_frames(self, frames: Iterable[Frame]) -> Close | None:
        """Process frames of the current connection; return ``Close`` if the peer sent one.

        Raises :class:`~laminar.errors.ProtocolError`; frames before the offending one have been
        processed.
        """
        by_number = self._by_number
        for frame in frames:
            kind, flags, number, sequence, body = frame
            if kind > SEQUENCED_MAX:
                close = self._on_connection_frame(frame)
                if close is not None:
                    return close
                continue
            channel = by_number.get(number) or self._channel(number)
            charge = 0
            if kind == Kind.DATA:
                charge = len(body)
                if charge == 0:
                    raise ProtocolError("arrow", "a DATA frame without body")
                if flags & ~(Flag.STREAM_START | Flag.TAGGED):
                    frame = self._compressed(frame)  # noqa: PLW2901
                    charge = len(frame.body)
            elif len(body) > CONTROL_MESSAGE_BYTES_MAX:
                raise ProtocolError("size", f"a {KIND_NAMES[kind]} of {len(body)} bytes")
            if channel.ended and sequence > channel.window.received:
                raise ProtocolError("order", f"a frame follows the end of {channel.name!r}")
            if not channel.window.receive(sequence, charge):
                self.duplicates += 1
                continue
            if kind == Kind.END:
                channel.ended = True
                channel.is_exchange |= len(body) > 0
                self._budget.update(channel)
            channel.bytes += charge
            if channel.mailbox is None:
                channel.window.consume_all()
            else:
                channel.mailbox.put(channel, frame)
        return None

    def _compressed(self, frame: Frame) -> Frame:
        """``frame`` with a body that has the length of its original, and is restored on demand."""
        known = Flag.STREAM_START | Flag.TAGGED | Flag.COMPRESSED
        if frame.flags & ~known:
            raise ProtocolError("flags", f"unknown flags {frame.flags:#x}")
        body = CompressedBody(frame.body, self.config.max_frame_bytes)
        return frame._replace(body=cast(Body, body))

    def _on_connection_frame(self, frame: Frame) -> Close | None:
        body = frame.body_bytes()
        if frame.kind == Kind.OPEN:
            self._open(frame.channel, control.decode_channel_name(body), frame.sequence)
        elif frame.kind == Kind.RESET:
            self._reset(*control.decode_reset(body))
        elif frame.kind == Kind.FINGERPRINT:
            channel = self._channel(frame.channel)
            channel.fingerprint, channel.is_exchange = control.decode_fingerprint(body), True
            if channel.mailbox is not None:
                channel.mailbox.put_fingerprint(channel)
        elif frame.kind == Kind.REQUEST:
            self._request(self._channel(frame.channel), frame.sequence)
        elif frame.kind == Kind.PING:
            self._pong = max(frame.sequence, self._pong or 0)
        elif frame.kind == Kind.RATE:
            self.meter = LinkMeter()
        elif frame.kind == Kind.CLOSE:
            return control.decode_close(body)
        elif frame.kind == Kind.PONG and frame.sequence == RECEIPT_TOKEN:
            self.on_settled()
        elif frame.kind != Kind.PONG:
            raise ProtocolError("order", f"unexpected {KIND_NAMES[frame.kind]} frame from a sender")
        return None

    def _request(self, channel: InboundChannel, position: int) -> None:
        position += channel.connected_at or 0
        size = position - channel.bytes
        if not 0 < size <= max(self.config.window_bytes, self.config.max_frame_bytes):
            raise ProtocolError(
                "size",
                f"a request for {size} bytes exceeds the limit of {self.config.max_frame_bytes}",
            )
        self._budget.request(channel, position)

    def _open(self, number: int, name: str, consumed: int) -> None:
        """Open a channel; a new one skips frames up to ``consumed``, which predate the session."""
        if number in self._by_number:
            raise ProtocolError("channel", f"channel {number} was opened twice")
        channel = self.channels.get(name)
        if channel is None:
            if len(self.channels) >= self.config.channels_max:
                raise ProtocolError("channel", f"more than {self.config.channels_max} channels")
            channel = self.channels[name] = self._new_channel(name, consumed)
        elif channel in self._by_number.values():
            raise ProtocolError("channel", f"channel {name!r} was opened twice")
        self._by_number[number] = channel
        channel.connected_at = channel.bytes
        if channel.exchange_closed:
            self.report_loss(name, EXCHANGE_CLOSED)
        # Frames may have been consumed since the welcome, which has no flags either.
        if channel.closed or channel.window.unreported or channel.credit_flags:
            self.schedule_credit(channel)

    def _new_channel(self, name: str, consumed: int) -> InboundChannel:
        channel = InboundChannel(self, name, None, consumed)
        try:
            channel.mailbox = self._mailbox_of(name)
            self.begun = True
        except ChannelClosedError as error:
            channel.close(f"{control.REFUSED}{error}")
        return channel

    def _reset(self, name: str, failure: str) -> None:
        """The peer has closed a channel, after its end was consumed or before.

        An unknown channel is ignored, as it may have been closed twice; but a ``failure`` may
        precede the opening.
        """
        channel = self.channels.pop(name, None)
        if channel is None:
            if not failure:
                return
            channel = self._new_channel(name, 0)
        channel.failure = failure
        for number in [n for n, known in self._by_number.items() if known is channel]:
            del self._by_number[number]
            if not channel.stop_sent:
                self._resets.append(number)
        mailbox, channel.mailbox = channel.mailbox, None
        self._budget.update(channel)
        if mailbox is not None and (channel.window.held or not channel.ended):
            mailbox.reset(channel)

    def _channel(self, number: int) -> InboundChannel:
        channel = self._by_number.get(number)
        if channel is None:
            raise ProtocolError("channel", f"channel {number} was not opened")
        return channel

    def ping(self) -> None:
        self._ping = True

    def request_receipt(self) -> None:
        """Send all credit, and a PING whose answer shows that the peer has it."""
        self.schedule_all_credit()
        self._receipt_due = True
        self.wake()

    def report_rate(self, bytes_per_s: float) -> None:
        """Schedule a result of :attr:`meter` for the peer."""
        self._rate = 0 if bytes_per_s == inf else max(1, round(bytes_per_s))

    def report_loss(self, name: str, why: str) -> None:
        """Notify the peer that this node cannot deliver its own channel ``name`` to it."""
        if len(self._losses) < self.config.channels_max:
            self._losses.append(encode_frame(Kind.RESET, control.encode_reset(name, why)))
            self.wake()

    def report_closed(self, name: str) -> None:
        """Notify a peer that ended ``name`` before it had input from here that it is closed.

        That input may have gone to an earlier incarnation, so that this one would wait forever.
        """
        channel = self.channels.get(name)
        if channel and channel.summary and not channel.summary.input_incarnation:
            channel.exchange_closed = True
            self.report_loss(name, EXCHANGE_CLOSED)

    # -- what the user takes -------------------------------------------------------------

    def schedule_all_credit(self) -> None:
        """Schedule all unreported credit, before the connection closes."""
        for channel in self._by_number.values():
            if channel.window.unreported:
                self.schedule_credit(channel)

    def schedule_credit(self, channel: InboundChannel) -> None:
        """Return what ``channel`` has consumed to the budget and to the peer."""
        self._budget.update(channel)
        self.schedule_reply(channel)

    def schedule_reply(self, channel: InboundChannel) -> None:
        """Schedule the frames that are due for ``channel``."""
        self.credit_due[channel.name] = channel
        self.wake()

    @property
    def has_work(self) -> bool:
        """Whether :meth:`take` would return something."""
        due = self._pong is not None or self._rate is not None or self._receipt_due
        return bool(self.credit_due or self._resets or self._losses or self._ping or due)

    def take(self) -> list[bytes]:
        """The replies to send now."""
        replies, self._losses = self._losses, []
        if self._ping:
            replies.append(encode_frame(Kind.PING))
            self._ping = False
        if self._rate is not None:
            replies.append(encode_frame(Kind.RATE, sequence=self._rate))
            self._rate = None
        for channel in list(self.credit_due.values()):
            self._budget.update(channel)  # it may have consumed more since it was scheduled
        for number, channel in self._by_number.items():
            if channel.name not in self.credit_due:
                continue
            if not channel.closed:
                sequence, flags = channel.window.report(), channel.credit_flags
                replies.append(
                    encode_frame(Kind.CREDIT, flags=flags, channel=number, sequence=sequence)
                )
                granted = channel.granted - (channel.connected_at or 0)
                if channel.grant_due and granted > 0:
                    replies.append(encode_frame(Kind.GRANT, channel=number, sequence=granted))
                channel.grant_due = False
            elif not channel.stop_sent:
                channel.stop_sent = True
                replies.append(_stop(number, channel.closed))
        self.credit_due.clear()
        replies += [_stop(number, "") for number in self._resets]
        self._resets.clear()
        if self._receipt_due:
            self._receipt_due = False
            replies.append(encode_frame(Kind.PING, sequence=RECEIPT_TOKEN))
        if self._pong is not None:  # last, so that a flush knows of a refusal when it returns
            replies.append(encode_frame(Kind.PONG, sequence=self._pong))
            self._pong = None
        return replies


def _stop(number: int, reason: str) -> bytes:
    return encode_frame(Kind.STOP, control.encode_close(Close(reason)), channel=number)


def _no_op() -> None:
    """Do nothing: without a connection, pending credit is reported in the next WELCOME."""
