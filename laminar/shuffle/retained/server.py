"""The server: answers each peer's requests in order, and keeps nothing between them.

A request is consumed only when its turn comes, so the window bounds those that wait.
"""

from __future__ import annotations

import logging
from collections import deque
from functools import partial
from typing import Final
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
    REQUEST_BYTES_MAX,
    Reassembler,
    Request,
    decode_request,
)
from laminar.shuffle.retained.response import ResponseWriter
from laminar.shuffle.retained.store import OutputStore
from laminar.shuffle.sender import ShuffleSender
from laminar.shuffle.window import SendBuffer
from laminar.wire.channel_name import BLOCKS_CHANNEL

_log = logging.getLogger(__name__)

LOADS_MAX: Final = 4
"""Frames that are read from disk, or compressed, at the same time."""

FRAME_BYTES_MIN: Final = 1024
"""However short the budget is, a frame may have this much."""


class BlockServer:
    """Serves the outputs of ``store`` to the peers whose requests arrive in ``inbox``."""

    def __init__(self, store: OutputStore, sender: ShuffleSender, inbox: Inbox) -> None:
        self.served_bytes = 0
        self._store, self._sender, self._inbox = store, sender, inbox
        self._waiting: dict[NodeId, deque[Arrived]] = {}
        self._partial: WeakKeyDictionary[InboundChannel, Reassembler] = WeakKeyDictionary()
        self._loading = anyio.Semaphore(LOADS_MAX, fast_acquire=True)
        self._threads = anyio.CapacityLimiter(LOADS_MAX)  # readers may hold all default threads

    async def run(self) -> None:
        """Serve until cancelled."""
        async with anyio.create_task_group() as tasks:
            while True:
                arrived = await next_frame(self._inbox)
                peer = arrived.channel.session.peer
                if peer not in self._waiting:
                    self._waiting[peer] = deque()
                    tasks.start_soon(self._serve, peer)
                waiting = self._waiting[peer]
                if waiting and waiting[-1].channel is not arrived.channel:
                    waiting.clear()  # their channel is gone, so no window bounds them
                waiting.append(arrived)

    async def _serve(self, peer: NodeId) -> None:
        waiting = self._waiting[peer]
        while waiting:
            channel, frame = waiting.popleft()
            if channel.mailbox is None or channel.session.ended:
                continue  # its reader is gone, or asks again
            try:
                reassembler = self._partial.setdefault(channel, Reassembler())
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
        config = self._sender.config
        selections = list(map(self._store.select, request.parts))
        response = ResponseWriter(number, selections)
        concatenator = selections[0].concatenator if selections else None
        encode = partial(self._encode, response, concatenator.schema if concatenator else None)
        frame_bytes = min(request.frame_bytes, 2 * config.piece_bytes)
        link, channel = channel_to(self._sender, peer, BLOCKS_CHANNEL)

        def room() -> int:
            return min(frame_bytes, max(FRAME_BYTES_MIN, channel.limit_bytes - channel.used_bytes))

        while not response.done:
            await link.wait_capacity(channel, min(frame_bytes, channel.limit_bytes // 2))
            if config.ipc_compression or not response.load_cached(room()):
                async with self._loading:
                    frame = await in_thread(partial(encode, room()), self._threads)
            else:
                frame = encode(room())
            if channel.over is not None:
                raise channel.over
            channel.push_bytes(*frame)
            schedule(link, channel)
            self.served_bytes += frame[1]
            del frame  # the channel frees it as soon as it is consumed
            if not response.done:
                await checkpoint()  # send it while it is in the processor's cache
        for why in set(response.failures.values()):
            _log.warning("%s cannot fetch an output: %s", peer, why)

    def _encode(
        self, response: ResponseWriter, schema: pa.Schema | None, frame_bytes: int
    ) -> tuple[list[SendBuffer], int, CompressibleBody | None]:
        buffers, size, is_arrow = response.next_frame(frame_bytes)
        body = CompressibleBody(buffers, schema if is_arrow else None)
        # Arrow's own codecs would need the batches, so an explicit one means the frame's codec.
        if self._sender.config.ipc_compression and (small := body.compress(Level.ZSTD)).worthwhile:
            return [b"".join(small.buffers)], size, None
        return buffers, size, body
