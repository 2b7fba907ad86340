"""The fetch server: answers the requests on each connection that a reader has opened.

Invariant: the holder never dials, and keeps nothing of a request after its response. A connection
has one frame in memory, and frames shrink while others wait to be sent. So stalled readers delay no
other, and any connection may be closed: its reader asks again.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final
from weakref import WeakValueDictionary

import anyio
from anyio.abc import TaskGroup

from laminar.arrow.buffer.blocks import Block
from laminar.arrow.compression.codec import Level
from laminar.arrow.compression.rule import CompressionRule
from laminar.config import ShuffleConfig
from laminar.errors import ProtocolError, SpillError, StreamError
from laminar.model import Incarnation, NodeId
from laminar.net.stream import ByteStream, SendBuffer, stalled_at
from laminar.shuffle.network_memory import NetworkMemory
from laminar.shuffle.offload import in_thread
from laminar.shuffle.retained.connection import keepalive_of
from laminar.shuffle.retained.messages import Drop, Request, decode_drop, decode_request
from laminar.shuffle.retained.response import ResponseFrame
from laminar.shuffle.retained.store import OutputStore
from laminar.support.gil import GIL_MONITOR
from laminar.wire import control
from laminar.wire.acceptor import Accepted, Acceptor
from laminar.wire.close_frame import close_frame, send_close_frame
from laminar.wire.frames import KIND_NAMES, Flag, Frame, Kind, encode_frame
from laminar.wire.handshake_driver import receive_frames, refuse_data
from laminar.wire.keepalive import Keepalive, Verdict
from laminar.wire.messages import Purpose, Welcome

_log = logging.getLogger(__name__)

LOADS_MAX: Final = 4
"""The number of frames that may be read from disk, or compressed, at the same time."""

FRAME_BYTES_MIN: Final = 16 << 10
FREE_SHARE: Final = 8
"""A frame takes at most this fraction of the memory that the other frames have left."""


class _Reader:
    """The holder's end of one connection."""

    def __init__(self, accepted: Accepted, config: ShuffleConfig) -> None:
        self.accepted = accepted
        self.stream: ByteStream = accepted.stream
        self.keepalive: Keepalive = keepalive_of(config, config.keepalive_interval_s)
        self.expires_at = anyio.current_time() + config.connection_age_max_s
        self.rule: CompressionRule | None = None
        self.turn = anyio.Semaphore(1, fast_acquire=True)
        """Taken for each response, if the connection is also read meanwhile."""


class BlockServer:
    """Serves the outputs of ``store`` on the connections of ``acceptor``."""

    def __init__(self, store: OutputStore, acceptor: Acceptor, config: ShuffleConfig) -> None:
        self.served_bytes = 0
        self._store = store
        self._acceptor = acceptor
        self._config = config
        self._free_bytes = NetworkMemory.of(config).serve_bytes
        self._readers: dict[_Reader, None] = {}
        self._rules: WeakValueDictionary[NodeId, CompressionRule] = WeakValueDictionary()
        """What the connections of each peer have learned about its link."""
        # A separate limiter, because readers may hold all threads of the default limiter.
        self._threads = anyio.CapacityLimiter(LOADS_MAX)

    def run_in(self, tasks: TaskGroup) -> None:
        """Take connections until :meth:`close`, and serve them until ``tasks`` are cancelled."""
        self._acceptor.handlers[Purpose.FETCH] = partial(self._take, tasks)
        tasks.start_soon(self._close_dead_connections)

    def close(self) -> None:
        """Refuse new connections, and close the others."""
        self._acceptor.handlers.pop(Purpose.FETCH, None)
        for reader in list(self._readers):
            self._close(reader)

    def _take(self, tasks: TaskGroup, accepted: Accepted) -> None:
        accepted.release_slot()  # or readers could keep the data connections out
        if len(self._readers) >= self._config.connections_max:
            now = anyio.current_time()
            self._close(min(self._readers, key=lambda other: other.keepalive.received_at(now)))
        reader = _Reader(accepted, self._config)
        if self._config.compression == "auto":
            reader.rule = self._rules.setdefault(accepted.hello.node, CompressionRule())
        self._readers[reader] = None
        tasks.start_soon(self._serve, reader)

    def _close(self, reader: _Reader) -> None:
        self._readers.pop(reader, None)
        reader.accepted.close()

    async def _close_dead_connections(self) -> None:
        while True:
            await anyio.sleep(self._config.keepalive_interval_s)
            now = anyio.current_time()
            for reader in list(self._readers):
                heard, stalled = reader.stream.host_heard() is not False, stalled_at(reader.stream)
                verdict = reader.keepalive.check(now, host_responded=heard, stalled_at=stalled)
                if verdict is Verdict.DEAD:
                    self._close(reader)

    async def _serve(self, reader: _Reader) -> None:
        stream, decoder = reader.stream, reader.accepted.decoder
        decoder.open_for_data(refuse_data, 0)
        welcome = control.encode(Welcome(self._store.node, Incarnation(0), 1, 1, 1, {}))
        async with anyio.create_task_group() as responses:
            try:
                first = reader.accepted.prefaced(encode_frame(Kind.WELCOME, welcome))
                await stream.send_vectored([first])
                while True:
                    for frame in await receive_frames(stream, decoder):
                        if reader.rule is None:
                            await self._answer(reader, frame)
                        elif frame.kind == Kind.RATE:
                            reader.rule.measure(frame.sequence or inf)
                        else:  # in a task, because the link is measured during the response
                            await reader.turn.acquire()
                            responses.start_soon(self._answer, reader, frame)
            except ProtocolError as error:
                self._acceptor.drops[error.reason] += 1
            except StreamError as error:
                _log.debug("the connection of %s has ended: %s", reader.accepted.hello.node, error)
            finally:
                self._close(reader)
                responses.cancel_scope.cancel()

    async def _answer(self, reader: _Reader, frame: Frame) -> None:
        """Answer one request, or close the connection."""
        peer, failure = reader.accepted.hello.node, ""
        try:
            if anyio.current_time() < reader.expires_at:
                await self._respond(reader, await self._request_of(frame))
                if reader.rule is not None:
                    reader.turn.release()
                return
        except ProtocolError as error:
            self._acceptor.drops[error.reason] += 1
            failure = f"it could not decode a request: {error}"
        except StreamError as error:
            _log.debug("%s asks again if it needs the response that was cut: %s", peer, error)
        except Exception as error:  # noqa: BLE001 - logged, and reported to the reader
            _log.exception("cannot serve a request of %s", peer)
            failure = f"it could not serve a request: {error!r}"
        if failure:
            await send_close_frame(reader.stream, close_frame(failure))
        self._close(reader)
        if reader.rule is not None:
            reader.turn.release()

    async def _request_of(self, frame: Frame) -> Request:
        if frame.kind == Kind.FETCH:
            return decode_request(frame.body_bytes())
        if frame.kind != Kind.DROP:
            raise ProtocolError("order", f"{KIND_NAMES[frame.kind]} instead of a request")
        await in_thread(partial(self._drop, decode_drop(frame.body_bytes())), self._threads)
        return Request([], 0)

    def _drop(self, drop: Drop) -> None:
        for output_id in drop.outputs:
            self._store.drop(output_id)
        if drop.shuffle:
            name = drop.shuffle.decode(errors="surrogatepass")
            self._store.drop_all(self._store.list_outputs(name))

    async def _respond(self, reader: _Reader, request: Request) -> None:
        """Send the response frame by frame. Each selects its rows anew, so it pins no others."""
        config, rule = self._config, reader.rule
        GIL_MONITOR.record_transfer(may_shorten=config.shorten_switch_interval)
        pieces, room_bytes, known = request.pieces, request.bytes_max, set(request.known_headers)
        is_last = False
        while not is_last:
            share_bytes = max(FRAME_BYTES_MIN, self._free_bytes // FREE_SHARE)
            frame_bytes = min(2 * config.piece_bytes, share_bytes)
            selection = self._store.select(pieces, frame_bytes, known)
            pieces, used_bytes = selection.rest, min(selection.size_bytes, frame_bytes)
            level = Level.ZSTD if config.ipc_compression else Level.PLAIN
            if rule is not None:
                level = rule.choose(used_bytes, anyio.current_time())
            frame = ResponseFrame(selection, known, frame_bytes)
            del selection
            self._free_bytes -= used_bytes
            try:
                load = partial(frame.load, level, verifies=request.verifies)
                if level or request.verifies or not frame.read_spilled(wait=False):
                    await in_thread(load, self._threads)
                else:
                    load()
                for result in frame.compressed if rule else ():
                    rule and rule.observe(result)
                frame.compressed.clear()
                room_bytes -= frame.size_bytes
                self.served_bytes += frame.size_bytes
                is_last = bool(frame.lost) or room_bytes < 0 or not pieces
                buffers = frame.buffers(Flag.MEASURE if rule else 0, is_last=is_last)
                await self._send(reader, buffers, frame_bytes)
            finally:
                self._free_bytes += used_bytes

    async def _send(self, reader: _Reader, buffers: list[SendBuffer | Block], size: int) -> None:
        """Send ``buffers``, and the blocks among them in chunks of ``size``."""
        ready: list[SendBuffer] = []
        for buffer in buffers:
            if not isinstance(buffer, Block):
                ready.append(buffer)
                continue
            for start in range(0, buffer.stored_bytes, size):
                read = partial(_read_chunk, buffer, start, min(size, buffer.stored_bytes - start))
                await reader.stream.send_vectored([*ready, await in_thread(read, self._threads)])
                ready, reader.keepalive.received = [], True
        await reader.stream.send_vectored(ready)
        reader.keepalive.received = True


def _read_chunk(block: Block, start: int, size: int) -> SendBuffer:
    with suppress(SpillError):  # the checksum fails, and the repeated request reports the cause
        return block.stored(start, size)
    return bytes(size)
