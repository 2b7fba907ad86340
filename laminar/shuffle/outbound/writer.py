"""Writer: sends the frames of an outbound session on its current connection."""

from __future__ import annotations

from collections.abc import Callable

import anyio

from laminar.config import ShuffleConfig
from laminar.errors import StreamError
from laminar.net.stream import ByteStream
from laminar.net.tls import RECORD_BYTES
from laminar.shuffle.outbound.session import OutboundSession

WRITE_BYTES = 2 * 1024 * 1024
"""Approximate size of one write to the stream."""


class Writer:
    """The writer of one link, across its connections."""

    def __init__(self, session: OutboundSession, config: ShuffleConfig) -> None:
        self.sleeps: anyio.Event | None = None
        """Set by :meth:`wake`; ``None`` while the writer is busy."""
        self._session = session
        self._config = config

    def wake(self) -> None:
        """Wake the writer if it is idle."""
        if self.sleeps is not None:
            self.sleeps.set()
            self.sleeps = None

    async def run(self, stream: ByteStream, renew: Callable[[], None]) -> None:
        """Send what the session has to send, and sleep while there is nothing.

        Calls ``renew`` when the connection has reached its byte limit.
        """
        session = self._session
        bytes_max = session.scheduler.bytes_sent + self._config.connection_bytes_max
        try:
            while not session.said_goodbye:
                buffers = session.take(WRITE_BYTES)
                if buffers:
                    await stream.send_vectored(buffers)
                    bytes_max -= len(buffers) * RECORD_BYTES  # each takes at least one TLS record
                    if session.scheduler.bytes_sent > bytes_max:
                        renew()
                else:
                    self.sleeps = sleeps = anyio.Event()
                    await sleeps.wait()
            await stream.send_eof()
        except StreamError:
            stream.close()  # the reader then fails and ends the connection
        finally:
            self.sleeps = None
