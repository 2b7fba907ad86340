"""An inbound channel: decodes its frames as they are consumed, and counts them. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from laminar.arrow.codec import BatchDecoder
from laminar.config import ShuffleConfig
from laminar.errors import ProtocolError
from laminar.model import Incarnation, NodeId
from laminar.shuffle.compression.bodies import CompressedBody
from laminar.shuffle.statistics import ChannelStatistics
from laminar.shuffle.window import ReceiveWindow
from laminar.wire import control
from laminar.wire.frames import TAG_BYTES, Flag, Frame, Kind
from laminar.wire.messages import Barrier, ChannelMessage, Data, End, EndSummary, Idle, Watermark


class Session(Protocol):
    """What a channel and its users need of its session."""

    peer: NodeId
    incarnation: Incarnation
    config: ShuffleConfig
    ended: bool
    credit_due: dict[str, InboundChannel]

    def schedule_credit(self, channel: InboundChannel) -> None:
        """Return what ``channel`` has consumed to the budget and to the peer."""

    def schedule_reply(self, channel: InboundChannel) -> None:
        """Schedule the frames that are due for ``channel``."""


class Mailbox(Protocol):
    """Where a channel puts its frames, in order; the driver's inbox."""

    is_stopped: bool
    """Whether the consumer needs no more rows."""

    def put(self, channel: InboundChannel, frame: Frame) -> None:
        """Keep ``frame`` until the user takes it."""

    def reset(self, channel: InboundChannel) -> None:
        """Drop the queued frames of ``channel``, which the peer closed before its end."""

    def put_fingerprint(self, channel: InboundChannel) -> None:
        """``channel`` has a new fingerprint."""

    def wants(self, peer: NodeId) -> bool:
        """Whether the consumer would take the next frame of ``peer`` now."""

    @property
    def idle(self) -> bool:
        """Whether the consumer has nothing to take."""


def compressed_body(frame: Frame) -> CompressedBody | None:
    """The body of a frame in a mailbox, if it arrived compressed."""
    body: object = frame.body
    return body if isinstance(body, CompressedBody) else None


class InboundChannel:
    """One named channel from the peer: decodes frames as they are consumed, and counts them."""

    def __init__(
        self, session: Session, name: str, mailbox: Mailbox | None, consumed: int = 0
    ) -> None:
        self.session = session
        self.name = name
        self.mailbox = mailbox
        """Where the channel's frames go; ``None`` when it is closed."""
        self.ended = False
        self.closed = ""
        """Why the channel was closed locally; later frames are dropped and the peer gets STOP."""
        self.fingerprint: Mapping[str, str] | None = None
        """The fingerprint of the sending partitioner, if the peer has sent one."""
        self.is_exchange = False
        """Whether a fingerprint, or the summary in an end, has shown that an exchange sends it."""
        self.failure = ""
        """Why the peer's exchange failed."""
        self.exchange_closed = False
        """Whether each connection tells the peer so, which gets no STOP after a consumed end."""
        self.stop_sent = False
        """Whether STOP was sent on the current connection."""
        config = session.config
        self.window = ReceiveWindow(config.window_bytes, config.control_frames_max, consumed)
        self.batches = 0
        self.bytes = 0
        self.rows = 0
        """Rows decoded."""
        self.summary: EndSummary | None = None
        """What the channel's end says, once that is read."""
        self.connected_at: int | None = None
        """The value of :attr:`bytes` when the current connection opened it, if one has."""
        self.requested = self.granted = 0
        """The values of :attr:`bytes` up to which the peer wants to send, and may."""
        self.grant_due = False
        self._skipped = consumed
        self._decoder = BatchDecoder(
            session.config.max_frame_bytes, validate_full=session.config.validates_values
        )

    def take(self, frame: Frame) -> ChannelMessage:
        """The message in the oldest frame of this channel, which is thereby consumed.

        Raises :class:`~laminar.errors.ProtocolError` when it cannot be decoded; the channel
        is then closed, and no other.
        """
        try:
            return self.read(frame)
        except Exception as error:
            self.close(f"it could not decode a frame: {error}", failed=True)
            raise

    @property
    def expects_data(self) -> bool:
        """Whether the current connection may bring more frames to keep."""
        return self.connected_at is not None and self.mailbox is not None and not self.ended

    @property
    def credit_flags(self) -> int:
        return Flag.NO_ROWS if self.mailbox is not None and self.mailbox.is_stopped else 0

    def close(self, reason: str, *, failed: bool = False) -> None:
        """Discard buffered and future frames, and notify the peer unless all were delivered."""
        if failed or self.window.held or not self.ended:
            self.closed = self.closed or reason
            self.mailbox = None
            self.window.consume_all()
        self.session.schedule_credit(self)

    def resume_position(self) -> tuple[int, int]:
        """The last received and consumed frames, for a WELCOME.

        Refused frames do not count as consumed: the sender would take that for their delivery.
        """
        is_refused = self.closed.startswith(control.REFUSED)
        return self.window.received, self.window.reported if is_refused else self.window.report()

    @property
    def frames(self) -> int:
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
                data = self._decode(frame)
            else:
                data = Data(self._decoder.decode(body, False), self.name)
            self.rows += data.batch.num_rows
            return data
        if kind == Kind.WATERMARK:
            timestamp = control.decode_timestamp(frame.body_bytes())
            return Idle(self.name) if flags & Flag.IDLE else Watermark(timestamp, self.name)
        if kind == Kind.BARRIER:
            barrier, last = control.decode_barrier(frame.body_bytes())
            if last != sequence - 1:
                raise ProtocolError(
                    "gap", f"barrier {sequence} claims to follow frame {last} on {self.name!r}"
                )
            return Barrier(barrier, self.name)
        if kind == Kind.END:
            self.summary = control.decode_end(frame.body_bytes()) if body else None
            return End(self.name)
        raise ProtocolError("kind", f"unexpected frame kind {kind} on {self.name!r}")

    def _decode(self, frame: Frame) -> Data:
        """Decode a DATA frame that has flags."""
        start = TAG_BYTES if frame.flags & Flag.TAGGED else 0
        starts_stream = frame.flags & Flag.STREAM_START != 0
        compressed = compressed_body(frame)
        body = frame.body if compressed is None else compressed.original()
        return Data(self._decoder.decode(body[start:], starts_stream), self.name)

    def statistics(self) -> ChannelStatistics:
        return ChannelStatistics(
            frames=self.frames,
            batches=self.batches,
            bytes=self.bytes,
            window_used_bytes=self.window.held_bytes,
            window_used_frames=self.window.held,
            credit_bytes=max(0, self.window.window_bytes - self.window.held_bytes),
        )
