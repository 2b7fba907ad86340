"""The CLOSE frame, sent to a peer before its connection is closed."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import anyio

from laminar.errors import StreamError
from laminar.net.stream import ByteStream
from laminar.wire import control
from laminar.wire.frames import Kind, encode_frame
from laminar.wire.messages import Close

RECEIVER_DONE: Final = "the receiver is done"
"""Marks an orderly close. Peers compare it, so it must not change."""

LAST_FRAME_TIMEOUT_S: Final = 1.0
"""Timeout for sending the final frame."""


def close_frame(reason: str) -> bytes:
    """A CLOSE frame."""
    return encode_frame(Kind.CLOSE, control.encode_close(Close(reason)))


async def send_close_frame(stream: ByteStream, frame: bytes) -> None:
    """Send the final frame to the peer, on a best-effort basis."""
    # After an error, the peer sees the end of the stream instead.
    with anyio.move_on_after(LAST_FRAME_TIMEOUT_S), suppress(StreamError):
        await stream.send_vectored([frame])
