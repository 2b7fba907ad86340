"""Connection driver of the bus: one writer, one reader and a keepalive for one peer.

The writer sends the whole queue in one call, so a peer that stops reading blocks only its own
queue. The queue is discarded with its connection: messages are never replayed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf

import anyio

from laminar.bus.messages import decode_message
from laminar.bus.queue import BoundedQueue
from laminar.config import BusConfig, ShuffleConfig
from laminar.errors import ProtocolError, StreamBrokenError, StreamError
from laminar.model import NodeId
from laminar.net.link_failure import Symptom
from laminar.net.stream import ByteStream, remote_addr
from laminar.support.watching import Wakeup
from laminar.wire import control
from laminar.wire.close_frame import close_frame
from laminar.wire.frames import KIND_NAMES, Frame, FrameDecoder, Kind, encode_frame
from laminar.wire.watchdog import Watchdog

_log = logging.getLogger(__name__)

Deliver = Callable[[NodeId, str, bytes], None]


@dataclass(frozen=True, slots=True)
class Ending:
    """How a connection ended."""

    reason: str
    goodbye: bool = False
    """Whether the peer closed the connection gracefully."""
    symptom: Symptom | None = None
    """How the link failed, if the keepalive timed out."""


class BusConnection:
    """The connection of this ``generation`` to ``peer``; :meth:`run` lasts as long as it does."""

    def __init__(
        self,
        peer: NodeId,
        generation: int,
        stream: ByteStream,
        shuffle: ShuffleConfig,
        config: BusConfig,
        deliver: Deliver,
        first: bytes = b"",
    ) -> None:
        """``first`` is the end of the handshake, sent before anything else."""
        self.peer = peer
        self.generation = generation
        self.queue: BoundedQueue[bytes] = BoundedQueue(config.send_queue_bytes)
        self.sent = 0
        self.received = 0
        self.drained = anyio.Event()
        """Set when nothing more is written: after :meth:`close`, or at the end."""
        self.ended = anyio.Event()
        self.remote_addr = remote_addr(stream)
        self._stream = stream
        self._deliver = deliver
        self._watchdog = Watchdog(stream, shuffle, self._ping)
        self._probed_at = inf
        """When the peer's host was last probed."""
        self._signs: set[int] = set()
        """Pending PING and PONG frames, sent ahead of the queue."""
        self._first = first
        self._closing = False
        self._writer = Wakeup()

    def try_send(self, frame: bytes) -> bool:
        """Queue ``frame``; return ``False`` if the queue is full."""
        if not self.queue.put(frame, len(frame)):
            return False
        self._writer.notify()
        return True

    def probe_host(self, now: float) -> bool:
        """Probe the peer's host; return whether it responded since the previous probe.

        A probe that is still unsent, because the peer is not reading, counts as answered: only the
        keepalive can detect a failure then.
        """
        answered = Kind.PING in self._signs or self._watchdog.alive_at(now) > self._probed_at
        self._probed_at = now
        self._ping()
        return answered

    def close(self) -> None:
        """Flush the queue, send CLOSE, and wait for the peer to disconnect."""
        self._closing = True
        self._writer.notify()

    def abort(self) -> None:
        """Close the connection immediately."""
        self._stream.close()

    async def run(self, decoder: FrameDecoder, frames: Iterable[Frame] = ()) -> Ending:
        """Send and receive until the connection ends; ``frames`` came with the handshake."""
        ending = Ending("the connection was closed locally")
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._write)
                tasks.start_soon(self._watchdog.keep)
                try:
                    ending = await self._read(decoder, frames)
                except StreamError as error:
                    symptom = self._watchdog.keepalive.symptom
                    ending = Ending(str(self._watchdog.cause(error)), False, symptom)
                except ProtocolError as error:
                    ending = Ending(f"{self.peer} was disconnected: {error}")
                except Exception as error:  # noqa: BLE001 - an internal bug; logged
                    _log.exception("the bus connection of peer %s failed unexpectedly", self.peer)
                    ending = Ending(f"{self.peer} was disconnected: {error!r}")
                finally:
                    tasks.cancel_scope.cancel()
        finally:
            self._stream.close()
            self.drained.set()
            self.ended.set()
        return ending

    async def _read(self, decoder: FrameDecoder, frames: Iterable[Frame]) -> Ending:
        while True:
            for frame in frames:
                if frame.kind == Kind.MESSAGE:
                    self.received += 1
                    self._deliver(self.peer, *decode_message(frame))
                elif frame.kind == Kind.CLOSE:
                    reason = control.decode_close(frame.body_bytes()).reason
                    return Ending(reason, goodbye=True)
                else:
                    self._on_sign(frame)
            count = await self._stream.receive_into(decoder.buffer())
            if count == 0:
                raise StreamBrokenError(f"peer {self.peer} closed the connection")
            self._watchdog.record_receive()
            frames = decoder.received(count)

    def _on_sign(self, frame: Frame) -> None:
        if frame.kind == Kind.PING:
            self._signs.add(Kind.PONG)
            self._writer.notify()
        elif frame.kind != Kind.PONG:
            raise ProtocolError("order", f"{KIND_NAMES[frame.kind]} on the bus")

    def _ping(self) -> None:
        self._signs.add(Kind.PING)
        self._writer.notify()

    async def _write(self) -> None:
        try:
            if self._first:
                await self._stream.send_vectored([self._first])
            while True:
                messages = self.queue.pop_all()
                if messages or self._signs:
                    signs = [encode_frame(kind) for kind in sorted(self._signs)]
                    self._signs.clear()
                    self.sent += len(messages)
                    await self._stream.send_vectored([b"".join([*signs, *messages])])
                elif self._closing:
                    break
                else:
                    await self._writer.wait()
            await self._stream.send_vectored([close_frame("the node has left")])
            await self._stream.send_eof()
        except StreamError:
            self._stream.close()  # the reader notices, and ends the connection
        finally:
            self.drained.set()
