"""Shared helpers of the driver tests: timeouts, batches, a faulty proxy and a raw peer.

Nothing here sleeps for a fixed time: :func:`eventually` polls until its condition holds, and
:func:`limited` fails a test in which it never does.
"""

import functools
import itertools
import random
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import asynccontextmanager, contextmanager

import anyio
import pyarrow as pa

from laminar.arrow.codec import BatchEncoder
from laminar.config import ShuffleConfig
from laminar.errors import StreamBrokenError, StreamError
from laminar.model import CheckpointBarrier
from laminar.net.address import parse_addr
from laminar.net.stream import receive_exactly
from laminar.net.tcp import TcpNetwork, TcpStream
from laminar.security.keyring import key_id
from laminar.security.user_key import user_keyring
from laminar.wire import control
from laminar.wire.frames import PREFACE, FrameDecoder, Kind, encode_frame
from laminar.wire.handshake_driver import introduce
from laminar.wire.messages import Hello

TEST_LIMIT_S = 60
"""Detects hangs only; a busy machine may be slow, and that is not an error."""

_dialled: list[TcpStream] = []
"""Open :class:`Raw` connections of the running test."""

KIB = 1024
MIB = 1024 * KIB

QUICK = ShuffleConfig(
    backoff_initial_s=0.002,
    backoff_max_s=0.02,
    reconnect_timeout_s=2 * TEST_LIMIT_S,
    close_timeout_s=2 * TEST_LIMIT_S,
)
"""Short backoff and long timeouts: a test that passes only by a timeout fails instead."""


def limited(test):
    """Fail an asynchronous test after ``TEST_LIMIT_S``, and close its :class:`Raw` connections."""

    @functools.wraps(test)
    async def within_limit(*args, **kwargs):
        try:
            with anyio.fail_after(TEST_LIMIT_S):
                await test(*args, **kwargs)
        finally:
            while _dialled:
                _dialled.pop().close()

    return within_limit


async def eventually(condition: Callable[[], object]) -> None:
    """Poll until ``condition`` holds; the test's timeout bounds the wait."""
    while not condition():  # noqa: ASYNC110
        await anyio.sleep(0.001)  # an arbitrary condition has no event


# -- batches ----------------------------------------------------------------------------------


def numbered(start: int, rows: int, row_bytes: int = 0) -> pa.RecordBatch:
    """Rows numbered from ``start``, each with that many bytes beside its number."""
    columns = {"row": pa.array(range(start, start + rows), pa.int64())}
    if row_bytes:
        columns["ballast"] = pa.array([b"x" * row_bytes] * rows, pa.binary())
    return pa.RecordBatch.from_pydict(columns)


def rows_of(batch: pa.RecordBatch) -> list[int]:
    return batch.column("row").to_pylist()


# -- the network ------------------------------------------------------------------------------


def free_addr() -> str:
    """An unused address that is reserved for the caller."""
    while (sock := _bound(next(_ports))) is None:
        pass
    with sock:
        host, port = sock.getsockname()
    return f"{host}:{port}"


def _own_ports() -> Iterator[int]:
    """Ports reserved for this process: binding the first of a hundred claims the rest.

    They are below the kernel's ephemeral range.
    """
    for first in range(10_000, 32_000, 100):
        if (holder := _bound(first)) is not None:
            with holder:
                yield from itertools.cycle(range(first + 1, first + 100))


def _bound(port: int) -> socket.socket | None:
    sock = socket.socket()
    try:
        sock.bind(("127.0.0.1", port))
    except OSError:
        sock.close()
        return None
    return sock


_ports = _own_ports()


@contextmanager
def silent_listener(receive_buffer_bytes: int | None = None):
    """The address of a listener that accepts connections but never reads or writes."""
    with socket.socket() as sock:
        if receive_buffer_bytes is not None:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer_bytes)
        sock.bind(("127.0.0.1", 0))
        sock.listen()
        host, port = sock.getsockname()
        yield f"{host}:{port}"


class Proxy:
    """A TCP proxy that injects disconnects.

    Each connection is cut, mid-frame and in both directions, after ``next_cut()`` bytes; ``None``
    means never. While ``open`` is false, new connections are closed immediately.
    """

    def __init__(self, target: str, next_cut: Callable[[], int | None] = lambda: None) -> None:
        self.target = target
        self.addr = ""
        self.connections = 0
        self.cuts = 0
        self.forwarded = 0
        self.open = True
        self.black_hole = False
        """Whether bytes are silently dropped, as by a black hole."""
        self._next_cut = next_cut
        self._current: set[tuple[TcpStream, TcpStream]] = set()
        self._network = TcpNetwork()

    @asynccontextmanager
    async def running(self):
        listener = await self._network.listen("127.0.0.1:0")
        self.addr = listener.local_addr
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._accept, listener, tasks)
            try:
                yield self
            finally:
                listener.close()
                self.cut()
                tasks.cancel_scope.cancel()

    def cut(self) -> None:
        """Cut every open connection."""
        for ends in list(self._current):
            for stream in ends:
                stream.close()
            self.cuts += 1
        self._current.clear()

    async def _accept(self, listener, tasks) -> None:
        while True:
            try:
                near = await listener.accept()
            except StreamError:
                return
            if not self.open:
                near.close()
                continue
            tasks.start_soon(self._serve, near)

    async def _serve(self, near: TcpStream) -> None:
        try:
            far = await self._network.connect(self.target)
        except StreamError:
            near.close()
            return
        self.connections += 1
        ends = (near, far)
        self._current.add(ends)
        left = [self._next_cut()]
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._pump, near, far, ends, left)
            tasks.start_soon(self._pump, far, near, ends, left)
        self._current.discard(ends)
        near.close()
        far.close()

    async def _pump(self, source, sink, ends, left) -> None:
        buffer = memoryview(bytearray(64 * KIB))
        try:
            while count := await source.receive_into(buffer):
                if left[0] is not None:
                    count = min(count, left[0])
                    left[0] -= count
                if self.black_hole:
                    continue
                await sink.send_vectored([bytes(buffer[:count])])
                self.forwarded += count
                if left[0] == 0:
                    if ends in self._current:
                        self._current.discard(ends)
                        self.cuts += 1
                    break
            else:
                if not self.black_hole:
                    await sink.send_eof()
                return
        except StreamError:
            pass
        if self.black_hole:
            return  # a black hole drops the close too
        for stream in ends:
            stream.close()


def random_cuts(seed: int, cuts: int, bytes_max: int) -> Callable[[], int | None]:
    """After how many bytes each connection is cut; none after the first ``cuts``."""
    rng = random.Random(seed)
    lengths = [rng.randrange(1, bytes_max) for _ in range(cuts)]
    return lambda: lengths.pop() if lengths else None


class NetworkSpy:
    """A TCP network that counts the bytes sent to each dialled address."""

    def __init__(self) -> None:
        self.sent: dict[str, int] = {}
        self.accepts_to_fail = 0
        self._tcp = TcpNetwork()

    async def connect(self, addr: str):
        stream = await self._tcp.connect(addr)
        self.sent.setdefault(addr, 0)
        return _StreamSpy(stream, addr, self.sent)

    async def listen(self, addr: str):
        return _ListenerSpy(await self._tcp.listen(addr), self)


class _StreamSpy:
    def __init__(self, stream, addr, sent) -> None:
        self._stream, self._addr, self._sent = stream, addr, sent
        self.receive_into, self.send_eof = stream.receive_into, stream.send_eof
        self.close, self.host_heard = stream.close, stream.host_heard

    async def send_vectored(self, buffers) -> None:
        self._sent[self._addr] += sum(memoryview(buffer).nbytes for buffer in buffers)
        await self._stream.send_vectored(buffers)


class _ListenerSpy:
    def __init__(self, listener, spy) -> None:
        self._listener, self._spy = listener, spy
        self.local_addr, self.close = listener.local_addr, listener.close

    async def accept(self):
        stream = await self._listener.accept()
        if self._spy.accepts_to_fail:
            self._spy.accepts_to_fail -= 1
            stream.close()
            raise StreamBrokenError("accepting failed: [Errno 24] Too many open files")
        return stream


# -- raw peers --------------------------------------------------------------------------------


class Raw:
    """A client that writes raw frames and enforces no protocol rule."""

    def __init__(self, stream: TcpStream) -> None:
        self.stream = stream
        self.encoder = BatchEncoder(64 * MIB)
        self.sequence = 0
        self._decoder: FrameDecoder | None = None

    @classmethod
    async def dial(cls, addr: str) -> "Raw":
        raw = cls(await TcpNetwork().connect(addr))
        _dialled.append(raw.stream)
        return raw

    @classmethod
    async def connect(
        cls, addr: str, node: str = "evil", *, channel: str | None = "default", **how
    ):
        """Dial, complete the handshake, and open ``channel`` as number 0."""
        raw = await cls.dial(addr)
        await raw.introduce(node, **how)
        if channel is not None:
            await raw.send(opening(channel), encode_frame(Kind.PING, sequence=1))
            await raw.frames()
        return raw

    async def introduce(self, node: str, *, keys=None, cluster="laminar", incarnation=1, round=1):  # noqa: A002
        """Run the handshake, by default with the user's key."""
        keys = user_keyring().keys if keys is None else keys
        _, self._decoder = await introduce(
            self.stream, Hello(cluster, node, incarnation, round), keys
        )

    async def send(self, *pieces: bytes) -> None:
        await self.stream.send_vectored([b"".join(pieces)])

    async def send_batch(self, batch: pa.RecordBatch) -> None:
        await self.send(self.data(batch))

    def data(self, batch: pa.RecordBatch, *, channel: int = 0) -> bytes:
        """The next DATA frame."""
        starts, buffers, _ = self.encoder.encode(batch)
        body = b"".join(bytes(buffer) for buffer in buffers)
        return self.frame(Kind.DATA, body, flags=2 if starts else 0, channel=channel)

    def frame(self, kind: int, body: bytes = b"", *, flags: int = 0, channel: int = 0) -> bytes:
        """The next frame of the channel's sequence."""
        self.sequence += 1
        return encode_frame(kind, body, flags=flags, channel=channel, sequence=self.sequence)

    def barrier(self, barrier: CheckpointBarrier) -> bytes:
        """The next frame, a barrier."""
        return self.frame(Kind.BARRIER, control.encode_barrier(barrier, self.sequence))

    async def frames(self):
        """The next frames that the other side sends, at least one."""
        if self._decoder is None:
            await receive_exactly(self.stream, PREFACE.size)
            self._decoder = FrameDecoder(lambda kind, channel, length: None)
            self._decoder.open_for_data(lambda kind, channel, length: None, 0)
        frames = []
        while not frames:
            count = await self.stream.receive_into(self._decoder.buffer())
            if count == 0:
                return []
            frames = self._decoder.received(count)
        return frames

    async def wait_closed(self) -> None:
        """Wait until the other side has ended the connection."""
        buffer = memoryview(bytearray(64 * KIB))
        try:
            while await self.stream.receive_into(buffer):
                pass
        except StreamError:
            pass
        self.stream.close()


def hello(
    node: str = "evil",
    *,
    cluster: str = "laminar",
    incarnation: int = 1,
    round: int = 1,  # noqa: A002
    keys: tuple[bytes, ...] = (),
) -> bytes:
    """A Hello frame that offers ``keys``."""
    nonce = bytes(32) if keys else b""
    message = Hello(cluster, node, incarnation, round, nonce, tuple(map(key_id, keys)))
    return encode_frame(Kind.HELLO, control.encode(message))


def opening(channel: str, number: int = 0) -> bytes:
    return encode_frame(Kind.OPEN, control.encode_channel_name(channel), channel=number)


def dial_and_reset(addr: str, *pieces: bytes) -> None:
    """Connect, send ``pieces`` and reset the connection, without yielding to the event loop."""
    sock = socket.create_connection(parse_addr(addr))
    sock.sendall(b"".join(pieces))
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.close()
