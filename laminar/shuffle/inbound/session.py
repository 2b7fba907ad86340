"""The receiving half of a session with one peer: ordering, credit and unconsumed frames.

Pure: takes frames, and returns messages and replies. The I/O driver is
:mod:`laminar.shuffle.receiver`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Protocol, cast

from laminar.config import ShuffleConfig
from laminar.errors import ChannelClosedError, ProtocolError, SchemaError
from laminar.model import Incarnation, NodeId
from laminar.shuffle.arrow.codec import BatchDecoder
from laminar.shuffle.arrow.known_schema import SchemaWatch
from laminar.shuffle.compression.bodies import CompressedBody
from laminar.shuffle.compression.link_meter import LinkMeter
from laminar.shuffle.statistics import ChannelStatistics
from laminar.shuffle.window import ReceiveWindow
from laminar.wire import control
from laminar.wire.frames import (
    KIND_NAMES,
    SEQUENCED_MAX,
    VERSION_COMPRESSED,
    VERSION_MAX,
    VERSION_REVERSE_RESET,
    Body,
    Flag,
    Frame,
    Kind,
    encode_frame,
)
from laminar.wire.messages import (
    Barrier,
    ChannelMessage,
    Close,
    Data,
    End,
    Hello,
    SchemaChanged,
    Watermark,
    Welcome,
)

CONTROL_MESSAGE_BYTES_MAX = 256
"""Largest body of a barrier, watermark or end, of which many may be held."""


class Mailbox(Protocol):
    """Where a channel puts its frames, in order; the driver's inbox."""

    def put(self, channel: InboundChannel, frame: Frame) -> None:
        """Keep ``frame`` until the user takes it."""

    def reset(self, channel: InboundChannel) -> None:
        """Drop the queued frames of ``channel``, which the peer closed before its end."""

    def put_fingerprint(self, channel: InboundChannel) -> None:
        """``channel`` has a new fingerprint."""


def compressed_body(frame: Frame) -> CompressedBody | None:
    """The body of a frame in a mailbox, if it arrived compressed."""
    body: object = frame.body
    return body if isinstance(body, CompressedBody) else None


class InboundChannel:
    """One named channel from the peer: decodes frames as they are consumed, and counts them."""

    def __init__(
        self, session: InboundSession, name: str, mailbox: Mailbox | None, consumed: int = 0
    ) -> None:
        self.session = session
        self.name = name
        self.mailbox = mailbox
        """Where its frames go; ``None`` when it is closed."""
        self.ended = False
        self.closed = ""
        """Why it was closed locally; later frames are dropped and the peer is sent STOP."""
        self.fingerprint: Mapping[str, str] | None = None
        """The fingerprint of the sending partitioner, if the peer has sent one."""
        self.failure = ""
        """Why the peer's exchange failed."""
        self.stop_sent = False
        """Whether STOP was sent on the current connection."""
        config = session.config
        self.window = ReceiveWindow(config.window_bytes, config.control_frames_max, consumed)
        self.batches = 0
        self.bytes = 0
        self._skipped = consumed
        self._schemas = SchemaWatch(name, config.schema_change)
        self._schema_changed = False
        self._announced: Data | None = None
        self._decoder = BatchDecoder(
            session.config.max_frame_bytes, validate_full=session.config.validates_values
        )

    def take(self, frame: Frame, *, announce: bool = False) -> ChannelMessage | SchemaChanged:
        """The message in the oldest frame of this channel, which is thereby consumed.

        With ``announce``, a frame may yield ``SchemaChanged`` first, and is then taken again.
        Raises :class:`~laminar.errors.ProtocolError` when it cannot be decoded; the channel
        is then closed, and no other.
        """
        try:
            if frame.flags & Flag.STREAM_START and announce and frame.kind == Kind.DATA:
                self._announced = data = self._decode(frame)
                if self._schema_changed:
                    self._schema_changed = False
                    return SchemaChanged(data.batch.schema, self.name)
            return self.read(frame)
        except Exception as error:
            self.close(f"it could not decode a frame: {error}")
            raise

    def close(self, reason: str) -> None:
        """Discard buffered and future frames, and notify the peer."""
        if self.window.held or not self.ended:
            self.closed = self.closed or reason
            self.mailbox = None
            self.window.consume_all()
        self.session.schedule_credit(self)

    @property
    def frames(self) -> int:
        """Number of frames received."""
        return self.window.received - self._skipped

    def read(self, frame: Frame, *, ahead: bool = False) -> ChannelMessage:
        """The message in ``frame``, the oldest one of this channel that was not read.

        It is thereby consumed, unless it is read ``ahead`` of its turn. Raises
        :class:`~laminar.errors.ProtocolError`.
        """
        kind, flags, _, sequence, body = frame
        if not ahead and self.window.consume(len(body) if kind == Kind.DATA else 0):
            self.session.schedule_credit(self)
        if kind == Kind.DATA:
            self.batches += 1
            if flags:
                return self._decode(frame)
            return Data(self._decoder.decode(body, False), self.name)
        if kind == Kind.WATERMARK:
            return Watermark(control.decode_timestamp(frame.body_bytes()), self.name)
        if kind == Kind.BARRIER:
            barrier, last = control.decode_barrier(frame.body_bytes())
            if last != sequence - 1:
                raise ProtocolError(
                    "gap", f"barrier {sequence} claims to follow frame {last} on {self.name!r}"
                )
            return Barrier(barrier, self.name)
        if kind == Kind.END:
            return End(self.name)
        raise ProtocolError("kind", f"unexpected frame kind {kind} on {self.name!r}")

    def _decode(self, frame: Frame) -> Data:
        """Decode a DATA frame that has flags, unless :meth:`take` already has."""
        data, self._announced = self._announced, None
        if data is not None:
            return data
        start = control.VNODE.size if frame.flags & Flag.VNODE else 0
        starts_stream = frame.flags & Flag.STREAM_START != 0
        compressed = compressed_body(frame)
        body = frame.body if compressed is None else compressed.original()
        data = Data(self._decoder.decode(body[start:], starts_stream), self.name)
        if start:
            data.vnode = control.decode_vnode(bytes(body[:start]))
        try:
            self._schema_changed = self._schemas.changed(data.batch.schema)
        except SchemaError as error:
            raise ProtocolError("schema", str(error)) from error
        return data

    def statistics(self) -> ChannelStatistics:
        return ChannelStatistics(
            frames=self.frames,
            batches=self.batches,
            bytes=self.bytes,
            window_used_bytes=self.window.held_bytes,
            window_used_frames=self.window.held,
            credit_bytes=max(0, self.window.window_bytes - self.window.held_bytes),
        )


class InboundSession:
    """The receive state for one incarnation of a peer, across reconnections.

    ``mailbox_of`` returns the mailbox of a new channel, or raises
    :class:`~laminar.errors.ChannelClosedError` to reject the channel.
    """

    def __init__(
        self, hello: Hello, config: ShuffleConfig, mailbox_of: Callable[[str], Mailbox]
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
        self.has_sent = False
        """Whether the peer has sent any frame after a handshake."""
        self.begun = False
        """Whether the peer has opened any channel."""
        self.awaiting: frozenset[str] | None = None
        """While disconnected: the channels whose consumers expected the peer when the connection
        broke. Consumers that start waiting later are unaffected by the loss of this session."""
        self.duplicates = 0
        """Duplicate frames dropped after a reconnection."""
        self.wake: Callable[[], None] = _no_op
        """Tells the driver of the current connection that :meth:`take` has something."""
        self._mailbox_of = mailbox_of
        self._by_number: dict[int, InboundChannel] = {}
        self.credit_due: dict[str, InboundChannel] = {}
        """Channels for which a CREDIT or STOP frame is due."""
        self._losses: list[bytes] = []
        """RESET frames to send, for channels in the opposite direction."""
        self._resets: list[int] = []
        """Numbers of channels that the peer has closed, to be confirmed."""
        self._pong: int | None = None
        """The newest token to confirm, which confirms those before."""
        self._ping = False
        """Whether a keepalive PING is due."""
        self._version = VERSION_MAX
        self.meter: LinkMeter | None = None
        """Measures the current connection, if the peer has asked for that."""
        self._rate: int | None = None
        """The measurement to report."""

    # -- the connection ------------------------------------------------------------------

    def attach(
        self, hello: Hello, local: NodeId, incarnation: Incarnation, version: int = VERSION_MAX
    ) -> bytes:
        """Start a connection, superseding the previous one; return the WELCOME frame.

        Raises :class:`~laminar.errors.ProtocolError` when ``hello`` is of an older round
        than a connection that this session has seen.
        """
        if hello.round <= self.round:
            raise ProtocolError("round", f"connection round {hello.round} of {self.peer} is stale")
        self.round = hello.round
        self.since = self.since or hello.round
        self.connections += 1
        self._by_number.clear()
        for channel in self.channels.values():
            channel.stop_sent = False
        self.awaiting = None
        self.credit_due.clear()
        self._resets.clear()
        self._losses.clear()
        self._pong = None
        self._ping = False
        self._version, self.meter, self._rate = version, None, None
        welcome = Welcome(
            node=local,
            incarnation=incarnation,
            window_bytes=self.config.window_bytes,
            control_frames=self.config.control_frames_max,
            since=self.since,
            channels={
                name: (channel.window.received, channel.window.report())
                for name, channel in self.channels.items()
            },
        )
        return encode_frame(Kind.WELCOME, control.encode_welcome(welcome, version))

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
                if flags & ~(Flag.STREAM_START | Flag.VNODE):
                    frame = self._compressed(frame)  # noqa: PLW2901
                    charge = len(frame.body)
            elif len(body) > CONTROL_MESSAGE_BYTES_MAX:
                raise ProtocolError("size", f"a {KIND_NAMES[kind]} of {len(body)} bytes")
            if channel.ended and sequence > channel.window.received:
                raise ProtocolError("order", f"a frame follows the end of {channel.name!r}")
            if not channel.window.receive(sequence, charge):
                self.duplicates += 1
                continue
            channel.ended = kind == Kind.END
            channel.bytes += charge
            if channel.mailbox is None:
                channel.window.consume_all()
            else:
                channel.mailbox.put(channel, frame)
        return None

    def _compressed(self, frame: Frame) -> Frame:
        """``frame`` with a body that has the length of its original, and is restored on demand."""
        known = Flag.STREAM_START | Flag.VNODE | Flag.COMPRESSED
        if frame.flags & ~known or self._version < VERSION_COMPRESSED:
            raise ProtocolError("flags", f"unknown flags {frame.flags:#x}")
        body = CompressedBody(frame.body, self.config.max_frame_bytes)
        return frame._replace(body=cast(Body, body))

    def _on_connection_frame(self, frame: Frame) -> Close | None:
        self.has_sent = True
        body = frame.body_bytes()
        if frame.kind == Kind.OPEN:
            self._open(frame.channel, control.decode_channel_name(body), frame.sequence)
        elif frame.kind == Kind.RESET:
            self._reset(*control.decode_reset(body))
        elif frame.kind == Kind.FINGERPRINT:
            channel = self._channel(frame.channel)
            channel.fingerprint = control.decode_fingerprint(body)
            if channel.mailbox is not None:
                channel.mailbox.put_fingerprint(channel)
        elif frame.kind == Kind.PING:
            self._pong = max(frame.sequence, self._pong or 0)
        elif frame.kind == Kind.RATE and self._version >= VERSION_COMPRESSED:
            self.meter = LinkMeter()
        elif frame.kind == Kind.CLOSE:
            return control.decode_close(body)
        elif frame.kind != Kind.PONG:
            raise ProtocolError("order", f"unexpected {KIND_NAMES[frame.kind]} frame from a sender")
        return None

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
        if channel.closed or channel.window.unreported:  # consumed between the welcome and now
            self.schedule_credit(channel)

    def _new_channel(self, name: str, consumed: int) -> InboundChannel:
        channel = InboundChannel(self, name, None, consumed)
        try:
            channel.mailbox = self._mailbox_of(name)
            self.begun = True
        except ChannelClosedError as error:
            channel.close(str(error))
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
        if mailbox is not None and (channel.window.held or not channel.ended):
            mailbox.reset(channel)

    def _channel(self, number: int) -> InboundChannel:
        channel = self._by_number.get(number)
        if channel is None:
            raise ProtocolError("channel", f"channel {number} was not opened")
        return channel

    def ping(self) -> None:
        """Request a keepalive PING."""
        self._ping = True

    def report_rate(self, bytes_per_s: float | None) -> None:
        """Schedule a result of :attr:`meter` for the peer."""
        if bytes_per_s is not None:
            self._rate = 0 if bytes_per_s == inf else max(1, round(bytes_per_s))

    def report_loss(self, name: str, why: str) -> None:
        """Notify the peer that this node cannot deliver its own channel ``name`` to it."""
        if self._version >= VERSION_REVERSE_RESET and len(self._losses) < self.config.channels_max:
            self._losses.append(encode_frame(Kind.RESET, control.encode_reset(name, why)))
            self.wake()

    # -- what the user takes -------------------------------------------------------------

    def schedule_all_credit(self) -> None:
        """Schedule all unreported credit, before the connection closes."""
        for channel in self._by_number.values():
            if channel.window.unreported:
                self.schedule_credit(channel)

    def schedule_credit(self, channel: InboundChannel) -> None:
        """Schedule a report of the consumer's position on ``channel``."""
        self.credit_due[channel.name] = channel
        self.wake()

    @property
    def has_work(self) -> bool:
        """Whether :meth:`take` would return something."""
        due = self._pong is not None or self._rate is not None
        return bool(self.credit_due or self._resets or self._losses or self._ping or due)

    def take(self) -> list[bytes]:
        """The replies to send now."""
        replies, self._losses = self._losses, []
        if self._pong is not None:
            replies.append(encode_frame(Kind.PONG, sequence=self._pong))
            self._pong = None
        if self._ping:
            replies.append(encode_frame(Kind.PING))
            self._ping = False
        if self._rate is not None:
            replies.append(encode_frame(Kind.RATE, sequence=self._rate))
            self._rate = None
        for number, channel in self._by_number.items():
            if channel.name not in self.credit_due:
                continue
            if not channel.closed:
                sequence = channel.window.report()
                replies.append(encode_frame(Kind.CREDIT, channel=number, sequence=sequence))
            elif not channel.stop_sent:
                channel.stop_sent = True
                replies.append(_stop(number, channel.closed))
        self.credit_due.clear()
        replies += [_stop(number, "") for number in self._resets]
        self._resets.clear()
        return replies


def _stop(number: int, reason: str) -> bytes:
    return encode_frame(Kind.STOP, control.encode_close(Close(reason)), channel=number)


def _no_op() -> None:
    """Do nothing: without a connection, pending credit is reported in the next WELCOME."""
