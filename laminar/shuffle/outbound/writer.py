"""Writer: sends the frames of an outbound session on its current connection."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from threading import Lock
from typing import cast

import anyio

from laminar.config import ShuffleConfig
from laminar.errors import StreamError
from laminar.net.stream import ByteStream, SendBuffer
from laminar.net.tls import RECORD_BYTES
from laminar.shuffle.offload import offload
from laminar.shuffle.outbound.channel_scheduler import ToCompress
from laminar.shuffle.outbound.session import OutboundSession
from laminar.support.gil import GIL_MONITOR

WRITE_BYTES = 2 * 1024 * 1024
"""Approximate size of one write to the stream."""

ADAPTIVE_WRITE_BYTES = 512 * 1024
"""The same with compression, whose level cannot change within a write."""


class Writer:
    """The writer of one link, across its connections."""

    def __init__(self, session: OutboundSession, config: ShuffleConfig) -> None:
        self.wakeup: anyio.Event | None = None
        """Set by :meth:`wake`; ``None`` while the writer is busy."""
        self._session = session
        self._config = config

    def wake(self) -> None:
        if self.wakeup is not None:
            self.wakeup.set()
            self.wakeup = None

    async def run(self, stream: ByteStream, renew: Callable[[], None]) -> None:
        """Send what the session has to send, and sleep while there is nothing.

        Calls ``renew`` when the connection has reached its byte limit.
        """
        session, adaptive = self._session, self._session.scheduler.rule is not None
        bytes_max = session.scheduler.bytes_sent + self._config.connection_bytes_max
        try:
            while not session.close_sent:
                frames_sent = session.scheduler.frames_sent
                if adaptive:
                    buffers = await self._take_compressed()
                else:
                    buffers = cast("list[SendBuffer]", session.take(WRITE_BYTES))
                if session.scheduler.frames_sent > frames_sent:  # not only a keepalive
                    GIL_MONITOR.record_transfer(may_shorten=self._config.shorten_switch_interval)
                if buffers:
                    await stream.send_vectored(buffers)
                    bytes_max -= len(buffers) * RECORD_BYTES  # each takes at least one TLS record
                    if session.scheduler.bytes_sent > bytes_max:
                        renew()
                        return
                else:
                    self.wakeup = wakeup = anyio.Event()
                    await wakeup.wait()
            await stream.send_eof()
        except StreamError:
            stream.close()  # the reader then fails and ends the connection
        finally:
            self.wakeup = None

    async def _take_compressed(self) -> Sequence[SendBuffer]:
        """Take the next buffers, with the frames compressed that the rule has chosen."""
        taken = self._session.take(ADAPTIVE_WRITE_BYTES, anyio.current_time())
        tasks = [item for item in taken if isinstance(item, ToCompress)]
        if not tasks:
            return cast("list[SendBuffer]", taken)
        for task in tasks:
            if task.body.shared and task.body.lock is None:
                task.body.lock = Lock()
        size = sum(task.frame.size for task in tasks)
        results = iter(await offload(lambda: [t.body.compress(t.level) for t in tasks], size))
        buffers: list[SendBuffer] = []
        for item in taken:
            if isinstance(item, ToCompress):
                buffers += self._session.scheduler.finish(item.frame, next(results))
            else:
                buffers.append(item)
        return buffers
