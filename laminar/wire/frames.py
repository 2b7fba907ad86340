"""Frames: the fixed header, and a decoder that does no I/O.

A connection starts with an 8-byte preface in each direction (magic and the range of protocol
versions spoken), followed by frames. A frame is a 16-byte little-endian header and a body::

    length u32 | kind u8 | flags u8 | channel u16 | sequence u64 | body (length bytes)

``sequence`` numbers the frames of a channel from 1 and is 0 for frames that belong to the
connection. See ``docs/design/wire.md``.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from mmap import mmap
from typing import Final, NamedTuple, TypeAlias

import pyarrow as pa

from laminar.config.shuffle import ENCRYPTION_REMEDY
from laminar.errors import ProtocolError

PREFACE = struct.Struct("<4sHH")
MAGIC = b"LMNR"
_TLS = (b"\x15\x03", b"\x16\x03")
"""The first bytes of a TLS alert record and of a TLS handshake record."""
VERSION_MIN = 4
VERSION_MAX = 5
FETCH_VERSION = 5
"""The first version with connections that fetch retained output."""
TOO_OLD_ADVICE: Final = (
    "upgrade its cluster to Laminar 0.7.0 first, or stop all nodes and upgrade them together"
)

HEADER = struct.Struct("<IBBHQ")
HEADER_BYTES = HEADER.size
TAG_BYTES = 8

GREETING_BODY_BYTES_MAX = 4 * 1024
"""Largest frame body accepted before the handshake completes."""

CONTROL_BODY_BYTES_MAX = 256 * 1024
"""Largest frame that is not data: a ``Welcome`` that names every channel, or a status."""

SCRATCH_BYTES = 256 * 1024
"""Size of the buffer in which small frames are parsed. It is memory-mapped, so a low-traffic
connection touches few pages; there may be thousands of connections."""

DIRECT_BYTES_MIN = SCRATCH_BYTES // 4
"""A larger frame that is not yet complete gets memory of its own."""

SMALL_READ_BYTES = 8 * 1024
"""The size of reads into the scratch, and of frames kept there, for one of many connections."""

READ_AHEAD_BYTES = 4 * 1024
"""How much is read past a large body: enough for the next header, too little to copy twice."""


class Kind:
    """What a frame carries. Those up to 15 are numbered within their channel.

    Plain integers rather than an enumeration, whose members cost a call to compare or pack.
    """

    DATA: Final = 1
    BARRIER: Final = 2
    WATERMARK: Final = 3
    END: Final = 4
    HELLO: Final = 16
    WELCOME: Final = 17
    OPEN: Final = 18
    CREDIT: Final = 19
    PING: Final = 20
    PONG: Final = 21
    CLOSE: Final = 22
    CHALLENGE: Final = 23
    PROOF: Final = 24
    RESET: Final = 25
    STATUS: Final = 26
    MESSAGE: Final = 27
    STOP: Final = 28
    FINGERPRINT: Final = 29
    RATE: Final = 30
    REQUEST: Final = 31
    GRANT: Final = 32
    FETCH: Final = 33
    DROP: Final = 34
    BLOCKS: Final = 35
    LEASE: Final = 36


KIND_NAMES: Final = {value: name for name, value in vars(Kind).items() if name.isupper()}
SEQUENCED_MAX: Final = 15


class Flag:
    """Bits of a frame's header. The first three are those of DATA frames."""

    TAGGED: Final = 1
    """The body starts with :data:`TAG_BYTES` that the receiver skips. Only 0.7.0 sends it."""
    STREAM_START: Final = 2
    """The body starts a new Arrow IPC stream: it begins with the schema."""
    COMPRESSED: Final = 4
    """The body is compressed; see ``docs/design/compression.md``."""
    IDLE: Final = 8
    """On a WATERMARK: the sender is idle."""
    NO_ROWS: Final = 16
    """On a CREDIT: the consumer needs no more rows."""
    MEASURE: Final = 32
    """On a BLOCKS: the holder wants RATE frames."""


Body: TypeAlias = bytes | pa.Buffer

_NOTHING = memoryview(b"")


class Frame(NamedTuple):
    """One decoded frame. ``body`` owns its memory."""

    kind: int
    flags: int
    channel: int
    sequence: int
    body: Body

    def body_bytes(self) -> bytes:
        """The body of a control frame."""
        return self.body if isinstance(self.body, bytes) else self.body.to_pybytes()


def encode_preface() -> bytes:
    """The first eight bytes of this side of a connection."""
    return PREFACE.pack(MAGIC, VERSION_MIN, VERSION_MAX)


def negotiate(preface: bytes) -> int:
    """The newest protocol version that both sides speak.

    Raises :class:`~laminar.errors.ProtocolError` if ``preface`` belongs to another protocol, or the
    version ranges do not overlap. The reason is ``release`` if the peer is too old.
    """
    magic, low, high = PREFACE.unpack(preface)
    if magic != MAGIC:
        hint = f" (TLS: {ENCRYPTION_REMEDY})" if preface[:2] in _TLS else ""
        raise ProtocolError("magic", f"not a Laminar peer: it began with {preface[:4]!r}{hint}")
    if low <= high < VERSION_MIN:
        raise ProtocolError(
            "release", f"a node of Laminar 0.3.0 or older is too old to connect: {TOO_OLD_ADVICE}"
        )
    version = min(high, VERSION_MAX)
    if low > high or version < low:
        raise ProtocolError(
            "version",
            f"the peer supports protocol versions {low} to {high}, this side {VERSION_MIN} to "
            f"{VERSION_MAX}",
        )
    return int(version)


def encode_frame(
    kind: int, body: bytes = b"", *, flags: int = 0, channel: int = 0, sequence: int = 0
) -> bytes:
    """A frame with a small body as one piece."""
    return HEADER.pack(len(body), kind, flags, channel, sequence) + body


Admit: TypeAlias = Callable[[int, int], None]
"""Called with (channel, length) before a large DATA body is allocated; may raise."""


class FrameDecoder:
    """Cuts received bytes into frames, and says where to receive the next bytes.

    Small frames are copied out of a scratch buffer that is parsed in place. A body that does
    not end within the scratch gets its own buffer, into which the rest is received directly,
    so a large batch is written once, where Arrow will read it.

    The loop is: receive into :meth:`buffer`, then pass the count to :meth:`received`.
    """

    def __init__(self, admit: Admit) -> None:
        self.data_bytes_max = 0
        """Largest body of a DATA frame; 0 until the handshake is over."""
        self.control_bytes_max = GREETING_BODY_BYTES_MAX
        """Largest body of any other frame."""
        self._admit = admit
        self._scratch = memoryview(mmap(-1, SCRATCH_BYTES))
        self._start = 0
        self._end = 0
        self._read_bytes = self._read_bytes_max = SCRATCH_BYTES
        self._direct_bytes_min = DIRECT_BYTES_MIN
        self._announced: tuple[tuple[int, int, int, int], int] | None = None
        """Header and length of a large body that begins in the scratch."""
        self._body: tuple[tuple[int, int, int, int], pa.Buffer, memoryview] | None = None
        """Header, buffer and view of an incomplete large body, with room for the next header."""
        self._rest = _NOTHING
        """The part of that buffer that is not yet filled."""
        self._error: ProtocolError | None = None

    def open_for_data(self, admit: Admit, data_bytes_max: int) -> None:
        """Raise the size limits after the handshake; large DATA bodies must pass ``admit``."""
        self._admit = admit
        self.data_bytes_max = data_bytes_max
        self.control_bytes_max = CONTROL_BODY_BYTES_MAX

    def use_little_memory(self) -> None:
        """Touch only the first pages of the scratch, at the cost of more system calls."""
        self._read_bytes = self._read_bytes_max = self._direct_bytes_min = SMALL_READ_BYTES

    def buffer(self) -> memoryview:
        """Where the next received bytes belong; never empty.

        Raises :class:`~laminar.errors.ProtocolError` if a large body is not admitted, or an invalid
        frame followed valid ones. The error is deferred to this call so that all earlier frames are
        processed first.
        """
        if self._error is not None:
            raise self._error
        if self._announced is not None:
            self._begin_body(*self._announced)
        if self._body is not None:
            return self._rest
        if self._start:
            rest = self._end - self._start
            self._scratch[:rest] = self._scratch[self._start : self._end]
            self._start, self._end = 0, rest
        return self._scratch[self._end : self._end + self._read_bytes]

    @property
    def idle(self) -> bool:
        """True between two frames: the stream may end here without loss."""
        return self._body is None and self._start == self._end

    @property
    def missing_bytes(self) -> int:
        """About how much of a large body has yet to arrive; 0 outside of one."""
        return len(self._rest)

    def received(self, count: int) -> list[Frame]:
        """Process ``count`` bytes received into :meth:`buffer`; return the complete frames.

        Raises :class:`~laminar.errors.ProtocolError` for an invalid frame, after which the decoder
        is unusable.
        """
        if self._body is not None:
            self._rest = self._rest[count:]
            return self._end_body(*self._body) if len(self._rest) <= HEADER_BYTES else []
        self._end += count
        if count == self._read_bytes:
            self._read_bytes = min(self._read_bytes * 4, self._read_bytes_max)
        return self._parse([])

    def _end_body(
        self, header: tuple[int, int, int, int], body: pa.Buffer, view: memoryview
    ) -> list[Frame]:
        """Finish the large body; any bytes after it belong to the next frame."""
        length = len(body) - HEADER_BYTES
        ahead = HEADER_BYTES - len(self._rest)
        self._scratch[:ahead] = view[length : length + ahead]
        self._start, self._end = 0, ahead
        self._body, self._rest = None, _NOTHING
        self._read_bytes = READ_AHEAD_BYTES
        return self._parse([Frame(*header, body.slice(0, length))])

    def _parse(self, frames: list[Frame]) -> list[Frame]:
        """Add to ``frames`` those that are complete in the scratch."""
        scratch, start, end = self._scratch, self._start, self._end
        data_bytes_max, control_bytes_max = self.data_bytes_max, self.control_bytes_max
        unpack = HEADER.unpack_from
        append = frames.append
        new = tuple.__new__  # twice as fast as calling the named tuple
        while end - start >= HEADER_BYTES:
            length, kind, flags, channel, sequence = unpack(scratch, start)
            body = start + HEADER_BYTES
            stop = body + length
            bytes_max = data_bytes_max if kind == Kind.DATA else control_bytes_max
            if length > bytes_max or kind not in KIND_NAMES:
                self._error = _refusal(kind, length, bytes_max)
                if not frames:
                    raise self._error
                break
            if stop > end:
                if stop - start > self._direct_bytes_min:
                    self._announced = (kind, flags, channel, sequence), length
                break
            append(new(Frame, (kind, flags, channel, sequence, bytes(scratch[body:stop]))))
            start = stop
        self._start, self._end = start, end
        return frames

    def _begin_body(self, header: tuple[int, int, int, int], length: int) -> None:
        """Move the beginning of a large body, at the front of the scratch, to its own memory."""
        if header[0] == Kind.DATA:
            self._admit(header[2], length)
        # With room for the next header, consecutive large frames take one system call each.
        body = pa.allocate_buffer(length + HEADER_BYTES)
        view = memoryview(body).cast("B")
        beginning = self._scratch[self._start + HEADER_BYTES : self._end]
        view[: len(beginning)] = beginning
        self._start = self._end = 0
        self._announced, self._body = None, (header, body, view)
        self._rest = view[len(beginning) :]


def _refusal(kind: int, length: int, bytes_max: int) -> ProtocolError:
    """The error for a frame of unknown kind or excessive size."""
    if kind not in KIND_NAMES:
        return ProtocolError("kind", f"unknown frame kind {kind}")
    return ProtocolError(
        "size", f"a {KIND_NAMES[kind]} frame of {length} bytes exceeds the limit of {bytes_max}"
    )
