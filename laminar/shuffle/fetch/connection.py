"""A reader's connection to a holder, which has one call at a time.

Its methods run in a task, or through :func:`~laminar.net.blocking.run_blocking` in the thread that
wants the rows. A receive that is interrupted while it waits can be continued by either.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf

import anyio
import pyarrow as pa

from laminar.config import ShuffleConfig
from laminar.errors import ProtocolError, StreamBrokenError
from laminar.net.stream import ByteStream, stalled_at
from laminar.net.tcp import PROBE_S
from laminar.net.tls import observe_reads
from laminar.shuffle.compression.link_meter import LinkMeter
from laminar.shuffle.fetch.call import Call
from laminar.shuffle.fetch.messages import ANSWER_BYTES_MAX, decode_answer
from laminar.shuffle.offload import offload
from laminar.wire import control
from laminar.wire.frames import HEADER, HEADER_BYTES, Flag, Kind, encode_frame
from laminar.wire.keepalive import Keepalive, Verdict


def keepalive_of(config: ShuffleConfig, interval_s: float) -> Keepalive:
    """Nothing pings on a fetch connection, so a quiet host has only the kernel's probes."""
    timeout_s = max(config.keepalive_timeout_s, 2 * PROBE_S)
    return Keepalive(interval_s, timeout_s, anyio.current_time(), config.busy_timeout_s)


def is_dead(stream: ByteStream, keepalive: Keepalive) -> bool:
    """Check either end of a fetch connection. Call this once per interval of ``keepalive``."""
    now, is_heard = anyio.current_time(), stream.host_heard() is not False
    verdict = keepalive.check(now, host_responded=is_heard, stalled_at=stalled_at(stream))
    return verdict is Verdict.DEAD


class Connection:
    """After any error, the connection must be closed."""

    def __init__(self, stream: ByteStream) -> None:
        self.stream = stream
        self.reads = 0
        """Counts the reads from the network, to show that the holder responds."""
        self.idle_s = 0.0
        self._header = memoryview(bytearray(HEADER_BYTES))
        self._rest = self._header
        """The missing part of the header, or of the frame."""
        self._frame: pa.Buffer | None = None
        self.meter: LinkMeter | None = None
        self._clock: Callable[[], float] = anyio.current_time
        self._is_observed = False

    async def send(self, call: Call) -> None:
        await self.stream.send_vectored([call.request()])

    async def receive(self, call: Call, thread_clock: Callable[[], float] | None = None) -> None:
        """Pass the response to ``call``. Raises ``StreamError`` and ``ProtocolError``."""
        self._clock = thread_clock or anyio.current_time
        while True:
            while self._rest:
                count = await self.stream.receive_into(self._rest)
                if count == 0:
                    raise StreamBrokenError("the holder closed the connection")
                self._rest = self._rest[count:]
                self.reads += 1
                if self.meter is not None and not self._is_observed:
                    await self._measure(count, bool(self._rest), len(self._rest))
            length, kind, flags, _, content_bytes = HEADER.unpack(self._header)
            if self._frame is None:
                self._begin_frame(call, length, kind, flags, content_bytes)
                continue
            frame, self._frame, self._rest = self._frame, None, self._header
            body = frame.slice(content_bytes)
            if kind == Kind.CLOSE:
                raise ProtocolError("fetch", control.decode_close(body.to_pybytes()).reason)
            answer = decode_answer(body)
            if flags & Flag.COMPRESSED and thread_clock is None:
                await offload(partial(call.on_frame, answer, frame), content_bytes)
            else:
                call.on_frame(answer, frame)
            if answer.is_last:
                return

    def _begin_frame(self, call: Call, length: int, kind: int, flags: int, size: int) -> None:
        if kind not in (Kind.BLOCKS, Kind.CLOSE) or not 0 < length <= ANSWER_BYTES_MAX:
            raise ProtocolError("fetch", f"a frame of kind {kind} with {length:,} bytes")
        call.check_size(size)
        self._frame = pa.allocate_buffer(size + length)
        self._rest = memoryview(self._frame).cast("B")
        if flags & Flag.MEASURE and self.meter is None:
            self.meter = LinkMeter()
            self._is_observed = observe_reads(self.stream, self._measure)

    async def _measure(self, size: int, drained: bool, missing_bytes: int) -> None:
        if self.meter is not None:
            rate = self.meter.record(
                self._clock(), size, drained=drained, partial=missing_bytes > 0
            )
            if rate is not None:
                bytes_per_s = 0 if rate == inf else max(1, round(rate))
                await self.stream.send_vectored([encode_frame(Kind.RATE, sequence=bytes_per_s)])
