"""The messages of a fetch, and their framing on the internal channels. Pure.

A message is any blocks, Arrow's end-of-stream marker, and MessagePack. It is cut into the bodies of
one or more DATA frames, each of which ends with a trailer. Blocks come first so that they stay
aligned, and so that compression finds their buffers.

The input is untrusted: decoding raises :class:`~laminar.errors.ProtocolError`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Annotated, Final, NamedTuple, TypeAlias

import pyarrow as pa
from msgspec import Meta, Struct

from laminar.arrow.buffer.blocks import ALIGNMENT, END_OF_STREAM, Block, BlockSlice
from laminar.arrow.compression.layout import Chunks
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ProtocolError
from laminar.wire import control
from laminar.wire.frames import Body
from laminar.wire.messages import Positive, Unsigned

TRAILER: Final = struct.Struct("<8sQQQ")
"""The marker, the request's number, the frame's offset in the message, and in its last frame the
size of the MessagePack."""

PARTS_MAX: Final = 256
PARTITIONS_MAX: Final = 4096
REQUEST_BYTES_MAX: Final = 128 << 10
"""The limits of one request."""

SLICES_MAX: Final = 2048
REASON_LENGTH_MAX: Final = 512
PART_DESCRIPTION_BYTES_MAX: Final = 128 * SLICES_MAX
"""The limits of one part of a response."""

Ranges: TypeAlias = list[tuple[Unsigned, Unsigned]]


class PartRequest(Struct, frozen=True, array_like=True):
    """Asks for the slices of some partitions that begin at row ``start`` up to row ``stop``."""

    output: Annotated[bytes, Meta(min_length=16, max_length=16)]
    ranges: Ranges
    """Each from a partition up to another. Without any, it asks whether the output exists."""
    start: Unsigned
    stop: Unsigned
    bytes_max: Unsigned
    """The response ends with the block that exceeds this."""

    @property
    def partitions(self) -> int:
        """How many partitions it covers; an empty range counts as one."""
        return sum(max(1, stop - first) for first, stop in self.ranges)


class Request(Struct, frozen=True):
    """Without parts, it is a probe: its response shows that all earlier ones were sent."""

    parts: Annotated[list[PartRequest], Meta(max_length=PARTS_MAX)]
    frame_bytes: Positive
    """The largest frame that the reader wants."""

    def __post_init__(self) -> None:
        if sum(part.partitions for part in self.parts) > PARTITIONS_MAX:
            raise ValueError(f"more than {PARTITIONS_MAX} partitions")


class PartResponse(Struct, frozen=True, array_like=True):
    """A :class:`Selection` on the wire."""

    position: Unsigned
    slices: Annotated[
        list[tuple[Positive, Unsigned, Unsigned, Positive]], Meta(max_length=SLICES_MAX)
    ]
    """The numbers, from 1, of a block and of its header or 0, and the range of its rows."""
    complete: bool
    lost: Annotated[str, Meta(max_length=REASON_LENGTH_MAX)]


class Response(Struct, frozen=True):
    """Describes the blocks before it, and answers each part of a request."""

    blocks: list[tuple[Positive, Positive, Unsigned, Unsigned]]
    """Stored bytes, size, checksum and rows. Each is padded to ``ALIGNMENT``."""
    parts: Annotated[list[PartResponse], Meta(max_length=PARTS_MAX)]


class Selection(NamedTuple):
    """What a holder has for a part."""

    position: int
    """The row at which the first slice begins."""
    slices: list[BlockSlice]
    complete: bool
    """Whether no slice of the part follows these."""
    lost: str = ""
    """Why the output cannot be read."""
    concatenator: Concatenator | None = None
    """On the holder: the concatenator of the output, which has its schema."""


class Message(NamedTuple):
    """A complete message."""

    number: int
    content: Chunks
    description: bytes
    """Its MessagePack."""


decode_request: Final = control.decoder(Request)
_decode_response: Final = control.decoder(Response)


def trailer(number: int, offset: int, description_bytes: int) -> bytes:
    """The end of a frame's body."""
    return TRAILER.pack(END_OF_STREAM, number, offset, description_bytes)


def content_bytes(frame_bytes: int) -> int:
    """How much of a message fits a frame."""
    return max(ALIGNMENT, (frame_bytes - TRAILER.size) // ALIGNMENT * ALIGNMENT)


def encode_request(number: int, request: Request, frame_bytes: int) -> list[bytes]:
    """The bodies of the frames of ``request``."""
    description = control.encode(request)
    content, step = END_OF_STREAM + description, content_bytes(frame_bytes)
    return [
        content[at : at + step]
        + trailer(number, at, len(description) * (at + step >= len(content)))
        for at in range(0, len(content), step)
    ]


class Reassembler:
    """Joins the frames of one peer into messages."""

    def __init__(self) -> None:
        self._bodies: list[Body] = []
        self._number = self._size = 0

    def add(self, body: Body, bytes_max: Callable[[int], int]) -> Message | None:
        """Return the message that ``body`` completes; ``bytes_max`` is 0 for an unwanted number.

        A message whose frames were lost with a session is dropped: the reader asks again.
        """
        size = len(body) - TRAILER.size
        if size <= 0:
            raise ProtocolError("fetch", f"a frame of {len(body)} bytes")
        _, number, offset, description_bytes = TRAILER.unpack_from(body, size)
        bodies, self._bodies = self._bodies if offset else [], []
        follows = not offset or (bodies and (number, offset) == (self._number, self._size))
        if not follows or not (limit := bytes_max(number)):
            return None
        self._number, self._size = number, offset + size
        if not description_bytes <= self._size <= limit:
            raise ProtocolError("fetch", f"a message of {self._size:,} bytes, of at most {limit:,}")
        bodies.append(pa.py_buffer(body).slice(0, size))
        if not description_bytes:
            self._bodies = bodies
            return None
        content = Chunks(bodies)
        return Message(
            number, content, bytes(content.view(content.size - description_bytes, content.size))
        )


def decode_response(message: Message, block_bytes_max: int) -> list[Selection]:
    """The answer to each part. The blocks are verified when they are loaded."""
    response = _decode_response(message.description)
    blocks, offset = [], 0
    for stored_bytes, size, checksum, rows in response.blocks:
        end = offset + stored_bytes
        if end > message.content.size or not stored_bytes <= size <= block_bytes_max:
            raise ProtocolError("fetch", f"a block of {stored_bytes:,} and {size:,} bytes")
        data = pa.py_buffer(message.content.view(offset, end))
        blocks.append(Block(data, 0, stored_bytes, size, checksum, rows, 0))
        offset = end + -end % ALIGNMENT

    def sliced(block: int, header: int, start: int, stop: int) -> BlockSlice:
        if max(block, header) > len(blocks) or not start < stop <= blocks[block - 1].rows:
            raise ProtocolError("fetch", f"there are no rows {start} to {stop} of block {block}")
        return BlockSlice(blocks[block - 1], blocks[header - 1] if header else None, start, stop)

    return [
        Selection(part.position, [sliced(*each) for each in part.slices], part.complete, part.lost)
        for part in response.parts
    ]
