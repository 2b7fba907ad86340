"""The wire format of fetch requests and responses. Pure.

A message ends with its *description*: a :class:`Request` or :class:`Response` in MessagePack. The
message is cut into the bodies of one or more DATA frames, each of which ends with a trailer::

    message: blocks (responses only) | Arrow's end-of-stream marker | description
    body:    a piece of the message  | trailer

Blocks come first so that they stay aligned, and so that compression finds their buffers.

The input is untrusted: decoding raises :class:`~laminar.errors.ProtocolError`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Annotated, Final, NamedTuple, TypeAlias

import pyarrow as pa
from msgspec import Meta, Struct

from laminar.arrow.buffer.blocks import ALIGNMENT, END_OF_STREAM, Block, BlockSlice
from laminar.arrow.buffer.decoding import Header
from laminar.arrow.compression.layout import Chunks
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ProtocolError
from laminar.wire import control
from laminar.wire.frames import Body
from laminar.wire.messages import Positive, Unsigned

TRAILER: Final = struct.Struct("<8sQQQ")
"""The end-of-stream marker, the request number, the frame's offset in the message, and the size of
the description. That size is 0 in all frames but the last."""

# The limits of one request.
PARTS_MAX: Final = 256
PARTITIONS_MAX: Final = 4096
KNOWN_HEADERS_MAX: Final = 256
REQUEST_BYTES_MAX: Final = 128 << 10

# The limits of one part of a response.
SLICES_MAX: Final = 2048
REASON_LENGTH_MAX: Final = 512
PART_DESCRIPTION_BYTES_MAX: Final = 128 * SLICES_MAX

FREED: Final = "it was freed on request"

Ranges: TypeAlias = list[tuple[Unsigned, Unsigned]]
"""Half-open ranges of partitions, as (first, stop)."""

BlockDescription: TypeAlias = tuple[Unsigned, Positive, Unsigned, Unsigned]
"""(stored bytes, uncompressed bytes, checksum, rows). A known header has no stored bytes."""

SliceDescription: TypeAlias = tuple[Positive, Unsigned, Unsigned, Positive]
"""(block number, header number or 0, start row, stop row). Blocks are numbered from 1."""


class PartRequest(Struct, frozen=True, array_like=True):
    """A request for rows of some partitions of one output.

    Rows are numbered from 0 across all ``ranges``. The holder sends the block slices whose first
    row is in ``range(start, stop)``.
    """

    output: Annotated[bytes, Meta(min_length=16, max_length=16)]
    """The id of the output."""
    ranges: Ranges
    """The partitions to read. An empty list only asks whether the output exists."""
    start: Unsigned
    stop: Unsigned
    bytes_max: Unsigned
    """The response ends with the first block that exceeds this total size."""

    @property
    def partitions(self) -> int:
        """The number of requested partitions; an empty range counts as one."""
        return sum(max(1, stop - first) for first, stop in self.ranges)


class Drop(Struct, frozen=True, array_like=True):
    """Makes a request free the outputs that its parts name. Each answer is then :data:`FREED`."""

    shuffle: bytes = b""
    """If given, the request frees all outputs with this name, in UTF-8, instead."""


class Request(Struct, frozen=True, omit_defaults=True):
    """The parts that a reader requests from one holder.

    A request without parts is a *probe*: its response shows that all earlier responses were sent.
    """

    parts: Annotated[list[PartRequest], Meta(max_length=PARTS_MAX)]
    frame_bytes: Positive
    """The size of the largest frame that the reader wants."""
    known_headers: Annotated[tuple[Unsigned, ...], Meta(max_length=KNOWN_HEADERS_MAX)] = ()
    """The checksums of headers that the reader has."""
    drop: Drop | None = None

    def __post_init__(self) -> None:
        if sum(part.partitions for part in self.parts) > PARTITIONS_MAX:
            raise ValueError(f"more than {PARTITIONS_MAX} partitions")


class PartResponse(Struct, frozen=True, array_like=True):
    """The wire form of a :class:`Selection`."""

    position: Unsigned
    slices: Annotated[list[SliceDescription], Meta(max_length=SLICES_MAX)]
    complete: bool
    lost: Annotated[str, Meta(max_length=REASON_LENGTH_MAX)]


class Response(Struct, frozen=True):
    """The description of a response: its blocks, and the answer to each requested part."""

    blocks: list[BlockDescription]
    """The blocks in the order of the message, in which each is padded to ``ALIGNMENT``."""
    parts: Annotated[list[PartResponse], Meta(max_length=PARTS_MAX)]


class Selection(NamedTuple):
    """A holder's answer to one :class:`PartRequest`."""

    position: int
    """The row at which the first slice begins, numbered as in the request."""
    slices: list[BlockSlice]
    complete: bool
    """False if the holder stopped at a limit, so that the reader must request the rest."""
    lost: str = ""
    """The reason why the output cannot be read; empty if it can."""
    concatenator: Concatenator | None = None
    """Only on the holder: the output's concatenator, which has its schema."""

    @classmethod
    def of_lost_output(cls, reason: str) -> Selection:
        """Build the answer for an output that cannot be read."""
        return cls(position=0, slices=[], complete=True, lost=reason)


class Message(NamedTuple):
    """A request or response whose frames have all arrived."""

    number: int
    """The request number, which a response repeats."""
    content: Chunks
    """All bytes of the message, without the trailers."""
    description: bytes
    """The MessagePack at the end of ``content``."""


_NO_HEADERS: Final[Mapping[int, Header]] = MappingProxyType({})

decode_request: Final = control.decoder(Request)
_decode_response: Final = control.decoder(Response)


def trailer(number: int, offset: int, description_bytes: int) -> bytes:
    """Encode the :data:`TRAILER` of a frame's body."""
    return TRAILER.pack(END_OF_STREAM, number, offset, description_bytes)


def frame_capacity(frame_bytes: int) -> int:
    """Return how many bytes of a message fit in a frame: a multiple of ``ALIGNMENT``."""
    available = frame_bytes - TRAILER.size
    return max(ALIGNMENT, available - available % ALIGNMENT)


def encode_request(number: int, request: Request, frame_bytes: int) -> list[bytes]:
    """Encode ``request`` as the bodies of one or more frames."""
    description = control.encode(request)
    content = END_OF_STREAM + description
    capacity = frame_capacity(frame_bytes)
    bodies = []
    for start in range(0, len(content), capacity):
        stop = start + capacity
        is_last = stop >= len(content)
        description_bytes = len(description) if is_last else 0
        bodies.append(content[start:stop] + trailer(number, start, description_bytes))
    return bodies


class Reassembler:
    """Joins the frames of one peer into messages."""

    def __init__(self) -> None:
        # The incomplete message: its pieces, its request number, and its size so far.
        self._bodies: list[Body] = []
        self._number = 0
        self._size = 0

    def add(self, body: Body, bytes_max: Callable[[int], int]) -> Message | None:
        """Add a frame's body, and return the message if it is now complete.

        ``bytes_max`` maps a request number to the size limit of its message, or to 0 if the message
        is unwanted. A message that lost frames with a session is dropped; the reader asks again.
        """
        piece_bytes = len(body) - TRAILER.size
        if piece_bytes <= 0:
            raise ProtocolError("fetch", f"a frame of {len(body)} bytes")
        _, number, offset, description_bytes = TRAILER.unpack_from(body, piece_bytes)

        # The earlier pieces are put back only if this frame continues their message.
        bodies = self._bodies
        self._bodies = []
        if offset == 0:
            bodies = []
        elif not bodies or number != self._number or offset != self._size:
            return None
        limit = bytes_max(number)
        if limit == 0:
            return None

        self._number = number
        self._size = offset + piece_bytes
        if not description_bytes <= self._size <= limit:
            raise ProtocolError("fetch", f"a message of {self._size:,} bytes, of at most {limit:,}")
        bodies.append(pa.py_buffer(body).slice(0, piece_bytes))
        if description_bytes == 0:  # more frames follow
            self._bodies = bodies
            return None
        content = Chunks(bodies)
        description = bytes(content.view(content.size - description_bytes, content.size))
        return Message(number, content, description)


def decode_response(
    message: Message, block_bytes_max: int, known_headers: Mapping[int, Header] = _NO_HEADERS
) -> list[Selection]:
    """Decode the answer to each requested part. Checksums are verified later, as blocks load."""
    response = _decode_response(message.description)
    blocks = _extract_blocks(message.content, response.blocks, block_bytes_max, known_headers)
    selections = []
    for part in response.parts:
        slices = [_resolve_slice(description, blocks) for description in part.slices]
        selections.append(Selection(part.position, slices, part.complete, part.lost))
    return selections


def _extract_blocks(
    content: Chunks,
    descriptions: list[BlockDescription],
    block_bytes_max: int,
    known_headers: Mapping[int, Header],
) -> list[Block]:
    blocks = []
    offset = 0
    for stored_bytes, size, checksum, rows in descriptions:
        if stored_bytes == 0 and checksum in known_headers:
            blocks.append(known_headers[checksum].block)
            continue
        end = offset + stored_bytes
        if end > content.size or not 0 < stored_bytes <= size <= block_bytes_max:
            raise ProtocolError("fetch", f"a block of {stored_bytes:,} and {size:,} bytes")
        data = pa.py_buffer(content.view(offset, end))
        blocks.append(Block(data, 0, stored_bytes, size, checksum, rows, 0))
        padding = -end % ALIGNMENT
        offset = end + padding
    return blocks


def _resolve_slice(description: SliceDescription, blocks: list[Block]) -> BlockSlice:
    block_number, header_number, start, stop = description
    blocks_exist = max(block_number, header_number) <= len(blocks)
    if not blocks_exist or not start < stop <= blocks[block_number - 1].rows:
        raise ProtocolError("fetch", f"there are no rows {start} to {stop} of block {block_number}")
    header = blocks[header_number - 1] if header_number else None
    return BlockSlice(blocks[block_number - 1], header, start, stop)
