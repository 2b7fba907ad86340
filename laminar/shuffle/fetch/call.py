"""A request that a reader makes to a holder. Pure.

Invariant: a call can be repeated at any point, because the holder keeps nothing of it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, TypeAlias

import pyarrow as pa

from laminar.errors import ProtocolError
from laminar.model import NodeId
from laminar.shuffle.fetch.messages import Answer, Drop, Lease, encode
from laminar.wire.frames import Kind, encode_frame

FRAME_BYTES_MAX: Final = 64 << 20
"""A larger frame needs outputs of a similar size."""

Post: TypeAlias = Callable[[Callable[[], object]], None]
"""Has the event loop call a function, from another thread."""


class Holder(NamedTuple):
    """The process from which an output is fetched."""

    node: NodeId
    addr: str
    """The holder's advertised address; empty if only the membership can tell."""
    cluster: str = ""


class Call:
    """A ``message`` for ``holder``, whose handles have this ``incarnation``.

    A subclass fetches rows instead.
    """

    rows = 0
    """The rows that have arrived."""
    is_urgent = True
    """Whether somebody waits for the response."""

    def __init__(self, holder: Holder, incarnation: int, message: Drop | Lease) -> None:
        self.holder, self.incarnation, self._message = holder, incarnation, message
        self.is_urgent = isinstance(message, Drop)

    def is_wanted(self) -> bool:
        """Return whether anybody still needs the response."""
        return True

    def request(self) -> bytes:
        """Encode the frame that starts an attempt."""
        kind = Kind.DROP if isinstance(self._message, Drop) else Kind.LEASE
        return encode_frame(kind, encode(self._message))

    def stored_bytes(self) -> int:
        """Return the size of the outputs that the response is about."""
        return 0

    def on_frame(self, answer: Answer, content: pa.Buffer) -> None:
        """Take the next frame of the response. Raises ``ProtocolError``."""

    def check_size(self, size_bytes: int) -> None:
        """Raise ``ProtocolError`` unless a frame of the response can have this size."""
        if size_bytes > FRAME_BYTES_MAX and size_bytes > FRAME_BYTES_MAX + 2 * self.stored_bytes():
            raise ProtocolError("fetch", f"blocks of {size_bytes:,} bytes")
