"""Round-robin scheduler: which channel to a peer sends next, and how much.

Invariant: a channel that may have something to send is in the ready queue exactly once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from itertools import groupby
from math import inf
from typing import NamedTuple, TypeAlias, cast

from laminar.arrow.compression.codec import Compressed, Level
from laminar.arrow.compression.rule import CompressionRule
from laminar.errors import ProtocolError
from laminar.net.stream import BOUNDARY
from laminar.shuffle.compression.bodies import CompressibleBody
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.window import SendBuffer, SentFrame
from laminar.wire import control
from laminar.wire.frames import HEADER, HEADER_BYTES, Flag, Kind, encode_frame

TURN_BYTES = 256 * 1024
"""How much one channel may send before the next one gets its turn."""

BOUNDARY_BYTES_MIN = 128 * 1024
"""The body of a larger frame begins an encrypted record, which is then decrypted into place."""


class ToCompress(NamedTuple):
    """A frame that the driver must compress, and pass to :meth:`ChannelScheduler.finish`."""

    frame: SentFrame
    body: CompressibleBody
    level: Level


Outgoing: TypeAlias = SendBuffer | memoryview | ToCompress


class ChannelScheduler:
    """Serves the ready channels of one peer round-robin."""

    def __init__(self, *, adaptive: bool = False) -> None:
        self.frames_sent = 0
        self.bytes_sent = 0
        self.bytes_unencoded = 0
        self.rule: CompressionRule | None = None
        """The compression rule of the current connection, if it may compress."""
        self._adaptive = adaptive
        self._subscribed = False
        self._ready: deque[OutboundChannel] = deque()

    def __bool__(self) -> bool:
        """Whether any channel is ready."""
        return bool(self._ready)

    def add(self, channel: OutboundChannel) -> None:
        """Mark ``channel`` as ready."""
        if not channel.scheduled:
            channel.scheduled = True
            self._ready.append(channel)

    def clear(self) -> None:
        """Start a new connection, which may take another path."""
        self._ready.clear()
        self.rule, self._subscribed = CompressionRule() if self._adaptive else None, False

    def on_rate(self, bytes_per_s: int) -> None:
        """Process the receiver's measurement of the link; 0 if it found no limit."""
        if self.rule is None or not self._subscribed:
            raise ProtocolError("order", "a RATE frame that was not requested")
        self.rule.measure(bytes_per_s or inf)

    def take(
        self,
        bytes_max: int,
        channels: Mapping[str, OutboundChannel],
        buffers: list[Outgoing],
        now: float,
    ) -> None:
        """Add about ``bytes_max`` of the open ``channels`` to ``buffers``."""
        if self.rule is not None and not self._subscribed:
            self._subscribed = True
            buffers.append(encode_frame(Kind.RATE))
        available = bytes_max
        while self._ready and available > 0:
            channel = self._ready.popleft()
            channel.scheduled = False
            if channels.get(channel.name) is not channel:
                continue  # the channel was removed
            if not channel.announced:
                buffers.append(_announce(channel))
            if channel.fingerprint_due:
                channel.fingerprint_due = False
                body = control.encode_fingerprint(channel.fingerprint)
                buffers.append(encode_frame(Kind.FINGERPRINT, body, channel=channel.number))
            turn_bytes = min(available, TURN_BYTES) if self._ready else available
            taken, more = self._take_turn(channel, turn_bytes, buffers, now)
            available -= taken
            if more:
                self.add(channel)

    def _take_turn(
        self, channel: OutboundChannel, bytes_max: int, buffers: list[Outgoing], now: float
    ) -> tuple[int, bool]:
        """Take up to ``bytes_max`` of one channel; return the bytes taken and if more is ready."""
        window, rule = channel.window, self.rule
        taken = deferred = saved = frames = 0
        while taken < bytes_max:
            frame = window.take()
            if frame is None:
                if window.unsent and (position := window.request(channel.request_bytes_max)):
                    number = channel.number
                    buffers.append(encode_frame(Kind.REQUEST, channel=number, sequence=position))
                if window.unsent or not channel.pending:
                    break
                channel.seal()
                continue
            if rule and frame.body and (level := rule.choose(frame.charge, now)):
                buffers.append(ToCompress(frame, frame.body, level))
                deferred += frame.size
            else:
                buffers.extend(frame.buffers)
                if frame.size >= BOUNDARY_BYTES_MIN:
                    buffers.insert(1 - len(frame.buffers), BOUNDARY)
                saved += frame.saved
            taken += frame.size
            frames += 1
        self.frames_sent += frames
        self.bytes_sent += taken - deferred
        self.bytes_unencoded += taken - deferred + saved
        return taken, taken >= bytes_max and not channel.idle

    def finish(self, frame: SentFrame, body: Compressed) -> Sequence[SendBuffer | memoryview]:
        """The buffers to send for ``frame``, given its compressed ``body``."""
        if self.rule is not None:
            self.rule.observe(body)
        self.bytes_unencoded += frame.size
        if not body.worthwhile:
            self.bytes_sent += frame.size
            return frame.buffers
        self.bytes_sent += HEADER_BYTES + body.size
        _, kind, flags, channel, sequence = HEADER.unpack(frame.buffers[0])
        header = HEADER.pack(body.size, kind, flags | Flag.COMPRESSED, channel, sequence)
        return [header, *body.buffers]


def _announce(channel: OutboundChannel) -> bytes:
    """The OPEN frame, which binds the channel's name to the number that its frames carry."""
    channel.announced = channel.known = True
    channel.fingerprint_due = bool(channel.fingerprint)
    body = control.encode_channel_name(channel.name)
    # A new incarnation of the peer must not wait for frames that an older one consumed.
    return encode_frame(Kind.OPEN, body, channel=channel.number, sequence=channel.window.consumed)


def join_small(buffers: Iterable[Outgoing]) -> list[Outgoing]:
    """Join neighbouring byte strings: frame headers, metadata, control frames."""
    joined: list[Outgoing] = []
    for kind, run in groupby(buffers, type):
        if kind is bytes:
            joined.append(b"".join(cast("Iterable[bytes]", run)))
        else:
            joined += run
    return joined
