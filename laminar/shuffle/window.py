"""The window: one mechanism for backpressure, bounded memory and resume. Pure.

A sender must keep a frame until it knows that no broken connection can lose it. A receiver must
limit what it holds for a slow consumer. One rule does both: a frame counts against its channel's
window from the moment it is queued until the consumer has taken it. Each frame passes through
these states, in the order of the sequence numbers::

    SendWindow       push()           take()                                     consume()
                    ───────▶ unsent ─────────▶ in flight ──────────────────────────────────▶ freed
                               ▲                 │   │                               ▲
                               └─── rewind() ────┘   │ frame                         │ CREDIT
                                                     ▼ receive()      consume()      │ report()
    ReceiveWindow                                   held ─────────────▶ consumed ────┘

* The sender *retains* unsent and in-flight frames. When they fill the window, the caller waits.
* Only consumption frees a frame. If arrival did, a slow consumer would have to stop reading the
  socket, and that would block the other channels of the connection.
* After a reconnection, the receiver says what it has received, and ``rewind`` makes the later
  frames unsent again. Credit is a sequence number, so a lost or repeated report is harmless.
* A receiver reports after a quarter of the window, so that credit costs few frames.

DATA bodies count in bytes. Control frames have a separate limit, so that a barrier can be queued
behind a full window. One body may exceed the window if it is alone, or it could never be sent.

A window bounds one channel. To bound all channels of a node, a receiver may allow only
``exclusive_bytes`` in flight, and the sender must ``request`` a *grant* for more.
See ``docs/design/window.md`` and ``docs/design/network-memory.md``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple, TypeAlias

import pyarrow as pa

from laminar.errors import ProtocolError
from laminar.shuffle.compression.bodies import CompressibleBody
from laminar.shuffle.network_memory import UNLIMITED
from laminar.wire.frames import HEADER, Kind

SendBuffer: TypeAlias = bytes | pa.Buffer


class SentFrame(NamedTuple):
    """A frame that the sender keeps until it is consumed."""

    sequence: int
    charge: int
    """Bytes of the frame's DATA body; 0 for a control frame."""
    size: int
    """Bytes on the wire, header included."""
    buffers: Sequence[SendBuffer]
    """The header and the body, never compressed: the next connection may not need compression."""
    body: CompressibleBody | None = None
    """The frame's DATA body, if a connection may compress it."""
    saved: int = 0
    """Bytes by which Arrow's own compression has already reduced ``size``."""


_new_frame = tuple.__new__
"""Constructs a named tuple in half the time of calling its class."""


class SendWindow:
    """The sender's half: frames from the moment they are queued until they are consumed.

    Invariant: ``consumed < sequences of retained frames < next_sequence``, without gaps; what
    is on the wire never exceeds the limits, but for a single frame larger than the window.
    """

    def __init__(self, window_bytes: int, control_frames: int, consumed: int = 0) -> None:
        """``consumed`` is the sequence number before the first frame."""
        self.window_bytes = int(window_bytes)
        self.control_frames = control_frames
        self.next_sequence = consumed + 1
        self.consumed = consumed
        self.retained: deque[SentFrame] = deque()
        self.unsent: deque[SentFrame] = deque()
        self.retained_bytes = 0
        self.retained_control = 0
        self.inflight_bytes = 0
        """Bytes of DATA bodies handed to the connection and not yet consumed."""
        self.inflight_control = 0
        """Control frames handed to the connection and not yet consumed."""
        self.exclusive_bytes = UNLIMITED
        """What may be in flight without a grant."""
        # Positions in the DATA bodies that the current connection carries.
        self.granted = self._requested = self._sent = 0
        self.freed_up_to = 0
        """The frames up to this one are in the peer's memory, and have no buffers here."""

    def has_capacity(self, charge: int, ahead: int = 0) -> bool:
        """Whether a DATA body of ``charge`` bytes may be queued after ``ahead`` pending bytes.

        Always true if no other data is queued.
        """
        used = self.retained_bytes + ahead
        return used == 0 or used + charge <= self.window_bytes

    def has_control_capacity(self) -> bool:
        return self.retained_control < self.control_frames

    def push(
        self,
        charge: int,
        size: int,
        buffers: Sequence[SendBuffer],
        body: CompressibleBody | None = None,
        saved: int = 0,
    ) -> None:
        """Queue a frame with the next sequence number. The caller must have checked for room."""
        frame = _new_frame(SentFrame, (self.next_sequence, charge, size, buffers, body, saved))
        self.next_sequence += 1
        self.retained.append(frame)
        self.unsent.append(frame)
        if charge:
            self.retained_bytes += charge
        else:
            self.retained_control += 1

    def take(self) -> SentFrame | None:
        """The next frame that may go onto the wire, or ``None``."""
        if not self.unsent:
            return None
        charge = self.unsent[0].charge
        # Frames queued before the peer advertised its window may exceed it.
        if charge:
            if self.inflight_bytes and self.inflight_bytes + charge > self.window_bytes:
                return None
            sent = self._sent + charge
            if sent > self.granted and self.inflight_bytes + charge > self.exclusive_bytes:
                return None
            self._sent = sent
            self.inflight_bytes += charge
        else:
            if self.inflight_control >= self.control_frames:
                return None
            self.inflight_control += 1
        return self.unsent.popleft()

    def request(self, bytes_max: int) -> int:
        """After :meth:`take` returned nothing: the position to request a grant for, or 0.

        It covers only frames that can then be sent at once, and none behind a barrier.
        """
        size = 0
        for frame in self.unsent if self._requested <= self._sent else ():
            if not frame.charge:
                if not size or HEADER.unpack_from(frame.buffers[0])[1] == Kind.BARRIER:
                    break
                continue
            ahead = self.inflight_bytes + size
            if ahead and ahead + frame.charge > self.window_bytes:
                break
            if size and size + frame.charge > bytes_max:
                break
            size += frame.charge
        if size:
            self._requested = self._sent + size
        return size and self._requested

    @property
    def first_unsent(self) -> int:
        """The sequence number of the next frame to hand to the connection."""
        return self.unsent[0].sequence if self.unsent else self.next_sequence

    def consume(self, sequence: int) -> None:
        """Release everything up to ``sequence``.

        Raises :class:`~laminar.errors.ProtocolError` if it was never sent. A stale sequence number
        is ignored.
        """
        if sequence >= self.first_unsent:
            raise ProtocolError("credit", f"frame {sequence} was consumed before it was sent")
        retained = self.retained
        while retained and retained[0].sequence <= sequence:
            frame = retained.popleft()
            if frame.charge:
                self.retained_bytes -= frame.charge
                self.inflight_bytes -= frame.charge
            else:
                self.retained_control -= 1
                self.inflight_control -= 1
        self.consumed = max(self.consumed, sequence)

    def drop_buffers(self) -> None:
        """Free the memory of all frames, which the peer has received. They still await credit."""
        self.retained = deque(frame._replace(buffers=(), body=None) for frame in self.retained)
        self.freed_up_to = self.next_sequence - 1

    def rewind(self, received: int, consumed: int) -> None:
        """Prepare a new connection: send again everything after ``received``.

        Raises :class:`~laminar.errors.ProtocolError` when the peer claims frames that were never
        sent, or denies some that it had consumed.
        """
        if not max(consumed, self.consumed, self.freed_up_to) <= received < self.next_sequence:
            raise ProtocolError(
                "resume",
                f"received {received}, consumed {consumed} of a channel that has "
                f"{self.next_sequence - 1} frames, {self.consumed} of them consumed",
            )
        self.granted = self._requested = self._sent = 0
        self.unsent = deque(frame for frame in self.retained if frame.sequence > received)
        self.inflight_bytes = self.retained_bytes - sum(frame.charge for frame in self.unsent)
        unsent_control = sum(not frame.charge for frame in self.unsent)
        self.inflight_control = self.retained_control - unsent_control
        self.consume(consumed)


class ReceiveWindow:
    """The receiver's half: tracks unconsumed frames, and the credit reported to the sender."""

    def __init__(self, window_bytes: int, control_frames: int, consumed: int = 0) -> None:
        """``consumed`` is the sequence number before the first expected frame."""
        self.window_bytes = int(window_bytes)
        self.control_frames = control_frames
        self.received = consumed
        self.consumed = consumed
        self.held_bytes = 0
        self.held_control = 0
        self.report_bytes = window_bytes / 4
        """Credit is due when so much has been consumed."""
        self._reported = consumed
        self._unreported_bytes = 0

    def check_credit(self, charge: int) -> None:
        """Refuse a DATA body of ``charge`` bytes for which the sender has no credit.

        Raises :class:`~laminar.errors.ProtocolError`.
        """
        if self.held_bytes and self.held_bytes + charge > self.window_bytes:
            raise ProtocolError(
                "credit",
                f"a body of {charge} bytes plus {self.held_bytes} buffered exceeds the window of "
                f"{self.window_bytes}",
            )

    def receive(self, sequence: int, charge: int) -> bool:
        """Record a received frame; return ``False`` for a duplicate.

        Raises :class:`~laminar.errors.ProtocolError` on a gap or when credit is overdrawn.
        """
        if sequence != self.received + 1:
            if 0 < sequence <= self.received:
                return False
            raise ProtocolError("gap", f"frame {sequence} follows frame {self.received}")
        if charge:
            self.check_credit(charge)
            self.held_bytes += charge
        else:
            if self.held_control >= self.control_frames:
                raise ProtocolError("credit", f"more than {self.control_frames} control frames")
            self.held_control += 1
        self.received = sequence
        return True

    def consume(self, charge: int) -> bool:
        """Consume the oldest frame; return ``True`` if a credit update is due."""
        self.consumed += 1
        if charge:
            self.held_bytes -= charge
            self._unreported_bytes += charge
        else:
            self.held_control -= 1
        return (
            self._unreported_bytes >= self.report_bytes
            or (self.consumed - self._reported) * 4 >= self.control_frames
        )

    def is_short(self, frame_bytes: int) -> bool:
        """Whether the sender may be waiting for room for a frame of ``frame_bytes``."""
        return self.held > 0 and (
            self.held_bytes + frame_bytes > self.window_bytes
            or self.held_control * 2 > self.control_frames
        )

    def consume_all(self) -> None:
        """Discard all held frames, freeing their credit."""
        self.consumed = self.received
        self.held_bytes = self.held_control = 0

    @property
    def held(self) -> int:
        """Frames received and not yet consumed."""
        return self.received - self.consumed

    @property
    def unreported(self) -> bool:
        """Whether any consumed frames have not been reported to the sender."""
        return self.consumed != self._reported

    @property
    def reported(self) -> int:
        """The last consumed sequence number that was reported."""
        return self._reported

    def report(self) -> int:
        """Return the last consumed sequence number, and mark it as reported."""
        self._reported = self.consumed
        self._unreported_bytes = 0
        return self.consumed
