"""Exactly-once, in-order message delivery over a bus that may drop packets. Pure.

Invariant: a message is buffered and retransmitted until it is acknowledged. Every packet carries
its sequence number and a cumulative acknowledgement: the count of messages received.
"""

from __future__ import annotations

import struct
from collections import deque
from typing import Final

from laminar.errors import ProtocolError

_HEADER: Final = struct.Struct("!QQ")
_NONE: Final = 2**64 - 1
"""The sequence number of an acknowledgement-only packet."""


class AcknowledgedMessages:
    """One end of a conversation."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._sent = 0
        """The number of messages sent."""
        self._received = 0
        """The number of messages received."""
        self._kept: deque[bytes] = deque()
        """The unacknowledged messages, oldest first."""
        self._kept_bytes = 0

    @property
    def has_capacity(self) -> bool:
        """Whether another message may be sent; a single one always may."""
        return self._kept_bytes < self._bytes_max

    @property
    def oldest(self) -> int | None:
        """The sequence number of the oldest unacknowledged message, if any."""
        return self._sent - len(self._kept) if self._kept else None

    def send(self, message: bytes) -> bytes:
        """Buffer a message for retransmission, and return its packet."""
        self._kept.append(message)
        self._kept_bytes += len(message)
        self._sent += 1
        return self._packet(self._sent - 1, message)

    def unacknowledged(self) -> list[bytes]:
        """The packets of all unacknowledged messages, for retransmission."""
        first = self._sent - len(self._kept)
        return [self._packet(first + at, message) for at, message in enumerate(self._kept)]

    def acknowledgement(self) -> bytes:
        """A packet without a message."""
        return self._packet(_NONE, b"")

    def receive(self, packet: bytes) -> tuple[bytes | None, bool]:
        """Return the packet's message if it is next in sequence, and whether to acknowledge.

        Raises :class:`~laminar.errors.ProtocolError`.
        """
        if len(packet) < _HEADER.size:
            raise ProtocolError("worker", f"invalid packet of {len(packet)} bytes")
        number, arrived = _HEADER.unpack_from(packet)
        if arrived > self._sent:
            raise ProtocolError("worker", f"{arrived} messages acknowledged, but {self._sent} sent")
        while len(self._kept) > self._sent - arrived:
            self._kept_bytes -= len(self._kept.popleft())
        if number != self._received:
            return None, number != _NONE
        self._received += 1
        return packet[_HEADER.size :], True

    def _packet(self, number: int, message: bytes) -> bytes:
        return _HEADER.pack(number, self._received) + message
