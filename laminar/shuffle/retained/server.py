"""The fetch server: answers each peer's requests in order, and keeps no state between requests.

Each peer with waiting requests has its own task. A request is consumed only when its turn comes,
so the channel's credit window bounds the requests that wait.
"""

from __future__ import annotations

import logging
from collections import deque
from functools import partial
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

import anyio
import pyarrow as pa
from anyio.lowlevel import checkpoint

from laminar.arrow.compression.codec import Level
from laminar.errors import ClosedError, ProtocolError, RemoteError
from laminar.model import NodeId
from laminar.shuffle.compression.bodies import CompressibleBody
from laminar.shuffle.inbound.channel import InboundChannel
from laminar.shuffle.inbound.inbox import Inbox
from laminar.shuffle.inbound.items import Arrived
from laminar.shuffle.offload import in_thread
from laminar.shuffle.retained.channels import channel_to, next_frame, schedule
from laminar.shuffle.retained.messages import (
    FREED,
    REQUEST_BYTES_MAX,
    Reassembler,
    Request,
    Selection,
    decode_request,
)
from laminar.shuffle.retained.response import ResponseWriter
from laminar.shuffle.retained.store import OutputStore
from laminar.shuffle.sender import ShuffleSender
from laminar.shuffle.window import SendBuffer
from laminar.wire.channel_name import BLOCKS_CHANNEL

_log = logging.getLogger(__name__)

LOADS_MAX: Final = 4
"""The number of frames that may be read from disk, or compressed, at the same time."""

FRAME_BYTES_MIN: Final = 1024
"""The frame size that is allowed even if the channel has less room."""


class _EncodedFrame(NamedTuple):
    """A frame of a response, ready for the channel."""

    buffers: list[SendBuffer]
    size: int
    """The size before compression."""
    compressible: CompressibleBody | None
    """The body for the link to compress; ``None`` if ``buffers`` are already compressed."""


class BlockServer:
    """Serves the outputs of ``store`` to the peers whose requests arrive in ``inbox``."""

    def __init__(self, store: OutputStore, sender: ShuffleSender, inbox: Inbox) -> None:
        self.served_bytes = 0
        self._store = store
        self._sender = sender
        self._inbox = inbox
        self._waiting: dict[NodeId, deque[Arrived]] = {}
        """The unconsumed request frames of each peer that a task is serving."""
        self._reassemblers: WeakKeyDictionary[InboundChannel, Reassembler] = WeakKeyDictionary()
        self._load_slots = anyio.Semaphore(LOADS_MAX, fast_acquire=True)
        # A separate limiter, because readers may hold all threads of the default limiter.
        self._threads = anyio.CapacityLimiter(LOADS_MAX)

    async def run(self) -> None:
        """Serve requests until cancelled."""
        async with anyio.create_task_group() as tasks:
            while True:
                arrived = await next_frame(self._inbox)
                peer = arrived.channel.session.peer
                if peer not in self._waiting:
                    self._waiting[peer] = deque()
                    tasks.start_soon(self._serve_peer, peer)
                waiting = self._waiting[peer]
                if waiting and waiting[-1].channel is not arrived.channel:
                    # The channel of the earlier frames is gone, so no window bounds them.
                    waiting.clear()
                waiting.append(arrived)

    async def _serve_peer(self, peer: NodeId) -> None:
        """Answer the requests of ``peer`` until none is waiting."""
        waiting = self._waiting[peer]
        while waiting:
            channel, frame = waiting.popleft()
            if channel.mailbox is None or channel.session.ended:
                continue  # the reader is gone, or will resend the request
            try:
                reassembler = self._reassemblers.setdefault(channel, Reassembler())
                message = reassembler.add(channel.take_bytes(frame), lambda _: REQUEST_BYTES_MAX)
                if message is not None:
                    await self._respond(peer, message.number, decode_request(message.description))
            except ProtocolError as error:
                self._inbox.drops[error.reason] += 1
                channel.close(f"it could not decode a request: {error}")
            except (RemoteError, ClosedError) as error:
                _log.debug("%s asks again if it needs the response that was lost: %s", peer, error)
            except Exception as error:  # noqa: BLE001 - logged, and reported to the reader
                _log.exception("cannot serve a request of %s", peer)
                channel.close(f"it could not serve a request: {error!r}")
        del self._waiting[peer]

    async def _respond(self, peer: NodeId, number: int, request: Request) -> None:
        """Send the response frame by frame, as the channel gets room."""
        config = self._sender.config
        known_headers = frozenset(request.known_headers)
        if request.drop is None:
            selections = [self._store.select(part, known_headers) for part in request.parts]
        else:
            await in_thread(partial(self._drop, request, request.drop.shuffle), self._threads)
            selections = [Selection.of_lost_output(FREED)] * len(request.parts)
        may_compress = config.compression is not None  # which parses the blocks
        response = ResponseWriter(number, selections, known_headers, verifies=may_compress)
        schema = None
        if selections and selections[0].concatenator:
            schema = selections[0].concatenator.schema
        frame_bytes_max = min(request.frame_bytes, 2 * config.piece_bytes)
        link, channel = channel_to(self._sender, peer, BLOCKS_CHANNEL)

        def next_frame_bytes() -> int:
            free_bytes = channel.limit_bytes - channel.used_bytes
            return min(frame_bytes_max, max(FRAME_BYTES_MIN, free_bytes))

        while not response.done:
            await link.wait_capacity(channel, min(frame_bytes_max, channel.limit_bytes // 2))
            needs_thread = config.ipc_compression or not response.load_cached(next_frame_bytes())
            if needs_thread:
                async with self._load_slots:
                    encode = partial(self._encode_frame, response, schema, next_frame_bytes())
                    frame = await in_thread(encode, self._threads)
            else:
                frame = self._encode_frame(response, schema, next_frame_bytes())
            if channel.error is not None:  # the error that has terminated the channel
                raise channel.error
            channel.push_bytes(frame.buffers, frame.size, frame.compressible)
            schedule(link, channel)
            self.served_bytes += frame.size
            del frame  # so that the channel frees it as soon as the peer has consumed it
            if not response.done:
                await checkpoint()  # let the link send the frame while it is in the CPU's cache
        for reason in set(response.failures.values()):
            _log.warning("%s cannot fetch an output: %s", peer, reason)

    def _drop(self, request: Request, shuffle: bytes) -> None:
        if shuffle:
            self._store.drop_all(self._store.list_outputs(shuffle.decode(errors="surrogatepass")))
        else:
            for part in request.parts:
                self._store.drop(part.output)

    def _encode_frame(
        self, response: ResponseWriter, schema: pa.Schema | None, frame_bytes: int
    ) -> _EncodedFrame:
        frame = response.next_frame(frame_bytes)
        body = CompressibleBody(frame.buffers, schema if frame.is_arrow else None)
        if self._sender.config.ipc_compression:
            # Arrow's IPC codecs would need decoded batches, so the frame is compressed instead.
            compressed = body.compress(Level.ZSTD)
            if compressed.worthwhile:
                return _EncodedFrame([b"".join(compressed.buffers)], frame.size, None)
        return _EncodedFrame(frame.buffers, frame.size, body)
