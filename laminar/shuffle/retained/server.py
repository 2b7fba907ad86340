"""The fetch server: answers the requests on each connection that a reader has opened.

Invariant: the holder never dials, and keeps nothing of a fetch after its response. A connection
has one frame in memory, and frames shrink while others wait to be sent. So stalled readers delay no
other, and any connection may be closed: its reader asks again.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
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
from laminar.errors import (
    NAMED_MAX,
    ConfigError,
    ProtocolError,
    SpillError,
    StreamClosedError,
    StreamError,
)
from laminar.model import Incarnation, NodeId
from laminar.net.descriptors import reserve_descriptors
from laminar.net.stream import SendBuffer
from laminar.shuffle.fetch.connection import is_dead, keepalive_of
from laminar.shuffle.fetch.messages import (
    Drop,
    Lease,
    Request,
    decode_drop,
    decode_lease,
    decode_request,
)
from laminar.shuffle.network_memory import NetworkMemory
from laminar.shuffle.offload import in_thread
from laminar.shuffle.retained.response import ResponseFrame
from laminar.shuffle.retained.store import OutputStore
from laminar.support.gil import GIL_MONITOR
from laminar.wire import control
from laminar.wire.acceptor import Accepted, Acceptor
from laminar.wire.close_frame import close_frame, send_close_frame
from laminar.wire.frames import KIND_NAMES, Flag, Frame, Kind, encode_frame
from laminar.wire.handshake_driver import receive_frames, refuse_data
from laminar.wire.keepalive import Keepalive
from laminar.wire.messages import Purpose, Welcome

_log = logging.getLogger(__name__)

LOADS_MAX: Final = 4
"""The number of frames that may be read from disk, or compressed, at the same time."""

RESERVED_DESCRIPTORS: Final = 64
"""The limit on open files is checked once for so many connections."""

FRAME_PIECES: Final = 4
"""A frame has up to this multiple of ``target_frame_bytes``: usually a whole response."""

QUIET_S: Final = 0.05
"""A closing holder waits this long for requests that are on their way."""

MEASURED_BYTES: Final = 256 << 10
FRAME_BYTES_MIN: Final = 16 << 10
FREE_SHARE: Final = 4
"""A frame takes at most this fraction of the memory that the other frames have left."""


@dataclass(slots=True, eq=False)
class _Reader:
    """The holder's end of one connection."""

    accepted: Accepted
    keepalive: Keepalive
    rule: CompressionRule | None
    age_s: float = 0.0
    sent_bytes: int = 0
    is_answering: bool = False
    lease: int = 0
    """The reader that has asked on this connection to be waited for."""


class BlockServer:
    """Serves the outputs of ``store`` on the connections of ``acceptor``.

    ``on_drop`` gets the name of each shuffle that a peer drops.
    """

    def __init__(
        self,
        store: OutputStore,
        acceptor: Acceptor,
        config: ShuffleConfig,
        on_drop: Callable[[str], None],
    ) -> None:
        self.served_bytes = 0
        self.served_wire_bytes = 0
        self._on_drop = on_drop
        self._store = store
        self._acceptor = acceptor
        self._config = config
        self._free_bytes = NetworkMemory.of(config).serve_bytes
        self._frame_bytes = FRAME_PIECES * config.piece_bytes
        self._level = Level.ZSTD if config.ipc_compression else Level.PLAIN
        self._readers: dict[_Reader, None] = {}
        self._rules: WeakValueDictionary[NodeId, CompressionRule] = WeakValueDictionary()
        """What the connections of each peer have learned about its link."""
        # A separate limiter, because readers may hold all threads of the default limiter.
        self._threads = anyio.CapacityLimiter(LOADS_MAX)

    def run_in(self, tasks: TaskGroup) -> None:
        """Take connections until :meth:`close`, and serve them until ``tasks`` are cancelled."""
        self._acceptor.handlers[Purpose.FETCH] = partial(self._take, tasks)
        tasks.start_soon(self._close_dead_connections)

    async def wait_for_reads(self) -> None:
        """Wait up to ``close_timeout_s`` until no read needs the outputs any more."""
        with anyio.move_on_after(self._config.close_timeout_s):
            is_needed = True
            while is_needed and self._store.usage:
                served_bytes = self.served_bytes
                await anyio.sleep(QUIET_S)
                is_needed = served_bytes != self.served_bytes or bool(self._active_peers())
            return
        if peers := self._active_peers():
            _log.warning(
                "%s closes after close_timeout_s (%g s), although %s still read its outputs",
                self._store.node,
                self._config.close_timeout_s,
                ", ".join(peers[:NAMED_MAX]),
            )

    def _active_peers(self) -> list[str]:
        active = (reader for reader in self._readers if reader.lease or reader.is_answering)
        return sorted({reader.accepted.hello.node for reader in active})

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
        elif (len(self._readers) + 1) % RESERVED_DESCRIPTORS == 0:
            with suppress(ConfigError):  # at the hard limit, the acceptor counts its failures
                reserve_descriptors(RESERVED_DESCRIPTORS, "serving readers")
        config, rule = self._config, None
        if config.compression == "auto":
            rule = self._rules.setdefault(accepted.hello.node, CompressionRule())
        reader = _Reader(accepted, keepalive_of(config, config.keepalive_interval_s), rule)
        self._readers[reader] = None
        tasks.start_soon(self._serve, reader)

    def _close(self, reader: _Reader) -> None:
        self._readers.pop(reader, None)
        reader.accepted.close()

    async def _close_dead_connections(self) -> None:
        while True:
            await anyio.sleep(self._config.keepalive_interval_s)
            for reader in list(self._readers):
                reader.age_s += self._config.keepalive_interval_s
                if is_dead(reader.accepted.stream, reader.keepalive):
                    self._close(reader)

    async def _serve(self, reader: _Reader) -> None:
        accepted, turn = reader.accepted, anyio.Semaphore(1, fast_acquire=True)
        accepted.decoder.open_for_data(refuse_data, 0)
        welcome = control.encode(Welcome(self._store.node, Incarnation(0), 1, 1, 1, {}))

        async def respond_in_turn(frame: Frame) -> None:
            async with self._closing_on_error(reader):
                await self._respond(reader, frame)
            turn.release()

        async with anyio.create_task_group() as responses, self._closing_on_error(reader):
            await accepted.stream.send_vectored(
                [accepted.prefaced(encode_frame(Kind.WELCOME, welcome))]
            )
            while True:
                for frame in await receive_frames(accepted.stream, accepted.decoder):
                    if reader.rule is None:
                        await self._respond(reader, frame)
                    elif frame.kind == Kind.RATE:
                        reader.rule.measure(frame.sequence or inf)
                    else:  # in a task, because the link is measured during the response
                        await turn.acquire()
                        responses.start_soon(respond_in_turn, frame)

    @asynccontextmanager
    async def _closing_on_error(self, reader: _Reader) -> AsyncIterator[None]:
        peer = reader.accepted.hello.node
        try:
            yield
        except StreamError as error:
            _log.debug("the connection of %s has ended: %s", peer, error)
            self._close(reader)
        except Exception as error:  # noqa: BLE001 - reported to the reader
            if isinstance(error, ProtocolError):
                self._acceptor.drops[error.reason] += 1
            else:
                _log.exception("cannot serve a request of %s", peer)
            failure = close_frame(f"it could not serve a request: {error!r}")
            await send_close_frame(reader.accepted.stream, failure)
            self._close(reader)

    async def _drop(self, drop: Drop) -> None:
        def free() -> None:
            for output_id in drop.outputs:
                self._store.drop(output_id)
            self._store.drop_all(self._store.list_outputs(name))

        if name := drop.shuffle.decode(errors="surrogatepass"):
            self._on_drop(name)
        await in_thread(free, self._threads)

    def _lease(self, reader: _Reader, lease: Lease) -> None:
        if lease.is_reading:
            reader.lease = lease.reader
            return
        for other in self._readers:
            if other.lease == lease.reader:
                other.lease = 0

    async def _respond(self, reader: _Reader, request_frame: Frame) -> None:
        """Send the response. Rows are selected for one frame at a time, so the rest can spill."""
        config, rule, (kind, _, _, _, body) = self._config, reader.rule, request_frame
        if reader.age_s >= config.connection_age_max_s:
            raise StreamClosedError("it has reached connection_age_max_s")
        if kind == Kind.DROP:
            await self._drop(decode_drop(body))
        elif kind == Kind.LEASE:
            self._lease(reader, decode_lease(body))
        elif kind != Kind.FETCH:
            raise ProtocolError("order", f"{KIND_NAMES[kind]} instead of a request")
        request = decode_request(body) if kind == Kind.FETCH else Request([], 0)
        GIL_MONITOR.record_transfer(may_shorten=config.shorten_switch_interval)
        pieces, room_bytes, known = request.pieces, request.bytes_max, set(request.known_headers)
        is_last, reader.is_answering = False, True
        while not is_last:
            share_bytes = max(FRAME_BYTES_MIN, self._free_bytes // FREE_SHARE)
            frame_bytes = min(share_bytes, self._frame_bytes_for(reader, request.repeats))
            selection = self._store.select(pieces, frame_bytes, known)
            pieces, used_bytes = selection.rest, min(selection.size_bytes, share_bytes)
            level = self._level if rule is None else rule.choose(used_bytes, anyio.current_time())
            frame = ResponseFrame(selection, known, share_bytes)
            del selection
            self._free_bytes -= used_bytes
            try:
                if level or request.repeats or not frame.read_spilled(wait=False):
                    await self._load_in_thread(frame, level, rule, verifies=request.repeats > 0)
                else:
                    frame.load(level, verifies=False)
                size_bytes = sum([block.size_bytes for block in frame.blocks if block.stored_bytes])
                self.served_bytes += size_bytes
                self.served_wire_bytes += sum([block.stored_bytes for block in frame.blocks])
                reader.sent_bytes += size_bytes
                room_bytes -= size_bytes
                is_last = bool(frame.lost) or room_bytes < 0 or not pieces
                buffers = frame.buffers(Flag.MEASURE if rule else 0, is_last=is_last)
                await self._send(reader, buffers, share_bytes)
            finally:
                self._free_bytes += used_bytes
        reader.is_answering = False

    def _frame_bytes_for(self, reader: _Reader, repeats: int) -> int:
        size = self._frame_bytes >> repeats
        if reader.rule is not None:  # a frame has one level, and a new link is not yet measured
            size = min(size, MEASURED_BYTES + reader.sent_bytes // 8)
        return max(size, min(self._frame_bytes, FRAME_BYTES_MIN))

    async def _load_in_thread(
        self, frame: ResponseFrame, level: Level, rule: CompressionRule | None, *, verifies: bool
    ) -> None:
        for result in await in_thread(partial(frame.load, level, verifies=verifies), self._threads):
            if rule is not None:
                rule.observe(result)

    async def _send(self, reader: _Reader, buffers: list[SendBuffer | Block], size: int) -> None:
        """Send ``buffers``, and the blocks among them in chunks of ``size``."""
        stream = reader.accepted.stream
        ready: list[SendBuffer] = []
        for buffer in buffers:
            if not isinstance(buffer, Block):
                ready.append(buffer)
                continue
            for start in range(0, buffer.stored_bytes, size):
                read = partial(_read_chunk, buffer, start, min(size, buffer.stored_bytes - start))
                await stream.send_vectored([*ready, await in_thread(read, self._threads)])
                ready, reader.keepalive.received = [], True
        await stream.send_vectored(ready)
        reader.keepalive.received = True


def _read_chunk(block: Block, start: int, size: int) -> SendBuffer:
    with suppress(SpillError):  # the checksum fails, and the repeated request reports the cause
        return block.stored(start, size)
    return bytes(size)
