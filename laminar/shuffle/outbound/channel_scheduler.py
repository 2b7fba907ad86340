"""Round-robin scheduler: which channel to a peer sends next, and how much.

Invariant: a channel that may have something to send is in the ready queue exactly once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping

from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.window import SendBuffer
from laminar.wire import control
from laminar.wire.frames import Kind, encode_frame

TURN_BYTES = 256 * 1024
"""How much one channel may send before the next one gets its turn."""


class ChannelScheduler:
    """Serves the ready channels of one peer round-robin."""

    def __init__(self) -> None:
        self.frames_sent = 0
        self.bytes_sent = 0
        self.version = 1
        """The protocol version of the current connection."""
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
        """Empty the ready queue for a new connection."""
        self._ready.clear()

    def take(
        self, bytes_max: int, channels: Mapping[str, OutboundChannel], buffers: list[SendBuffer]
    ) -> None:
        """Add about ``bytes_max`` of the open ``channels`` to ``buffers``."""
        room = bytes_max
        while self._ready and room > 0:
            channel = self._ready.popleft()
            channel.scheduled = False
            if channels.get(channel.name) is not channel:
                continue  # the channel was removed
            if not channel.announced:
                buffers.append(_announce(channel))
            if channel.fingerprint_due and self.version >= 2:
                channel.fingerprint_due = False
                body = control.encode_fingerprint(channel.fingerprint)
                buffers.append(encode_frame(Kind.FINGERPRINT, body, channel=channel.number))
            turn_bytes = min(room, TURN_BYTES) if self._ready else room
            taken, more = self._take_turn(channel, turn_bytes, buffers)
            room -= taken
            if more:
                self.add(channel)

    def _take_turn(
        self, channel: OutboundChannel, bytes_max: int, buffers: list[SendBuffer]
    ) -> tuple[int, bool]:
        """Take up to ``bytes_max`` of one channel; return the bytes taken and if more is ready."""
        window, taken, frames = channel.window, 0, 0
        while taken < bytes_max:
            frame = window.take()
            if frame is None:
                if window.unsent or not channel.pending:
                    break
                channel.seal()
                continue
            buffers.extend(frame.buffers)
            taken += frame.size
            frames += 1
        self.frames_sent += frames
        self.bytes_sent += taken
        return taken, taken >= bytes_max and not channel.idle


def _announce(channel: OutboundChannel) -> bytes:
    """The OPEN frame, which binds the channel's name to the number that its frames carry."""
    channel.announced = channel.known = True
    channel.fingerprint_due = bool(channel.fingerprint)
    body = control.encode_channel_name(channel.name)
    # A new incarnation of the peer must not wait for frames that an older one consumed.
    return encode_frame(Kind.OPEN, body, channel=channel.number, sequence=channel.window.consumed)
