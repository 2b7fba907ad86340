"""The wire format of fetch requests and responses. Pure.

A reader sends one FETCH, DROP or LEASE frame, whose body is MessagePack. The holder answers with
BLOCKS frames, of which the last says so. Their bodies follow the blocks that they describe::

    frame header | blocks, each padded to 8 bytes: `sequence` bytes | Answer: `length` bytes

The input is untrusted: decoding raises :class:`~laminar.errors.ProtocolError`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Final, TypeAlias, TypeVar

import pyarrow as pa
from msgspec import Meta, MsgspecError, Struct, msgpack

from laminar.arrow.buffer.blocks import ALIGNMENT, Block, BlockSlice
from laminar.errors import ProtocolError
from laminar.net.stream import SendBuffer
from laminar.wire.messages import Positive, Unsigned

T = TypeVar("T")

# The limits of one request.
PIECES_MAX: Final = 1024
PARTITIONS_MAX: Final = 4096
KNOWN_HEADERS_MAX: Final = 256
REPEATS_MAX: Final = 16

# The limits of one frame of a response.
SLICES_MAX: Final = 4096
REASON_LENGTH_MAX: Final = 512
ANSWER_BYTES_MAX: Final = 4 << 20

OutputId: TypeAlias = Annotated[bytes, Meta(min_length=16, max_length=16)]

Ranges: TypeAlias = Annotated[list[tuple[Unsigned, Unsigned]], Meta(max_length=PARTITIONS_MAX)]
"""Half-open ranges of partitions, as (first, stop)."""

Piece: TypeAlias = tuple[OutputId, Ranges, Unsigned, Unsigned]
"""An output, partitions, and the range of their rows. Without rows, it asks if that exists."""


class Request(Struct, frozen=True, array_like=True):
    """The body of a FETCH frame. The response has a prefix of the rows of ``pieces``, in order."""

    pieces: Annotated[list[Piece], Meta(max_length=PIECES_MAX)]
    bytes_max: Unsigned
    """The response ends with the frame that exceeds this total size."""
    known_headers: Annotated[tuple[Unsigned, ...], Meta(max_length=KNOWN_HEADERS_MAX)] = ()
    """The checksums of headers that the reader has."""
    repeats: Annotated[int, Meta(ge=0, le=REPEATS_MAX)] = 0
    """The earlier attempts. Each halves the frames, so that a link that often breaks delivers some.
    After any, the holder verifies its blocks, to tell a damaged disk from a damaged response."""


class Drop(Struct, frozen=True, array_like=True):
    """The body of a DROP frame. The response has no rows."""

    outputs: Annotated[list[OutputId], Meta(max_length=PIECES_MAX)]
    shuffle: bytes = b""
    """If given, all outputs with this name, in UTF-8, are freed too."""

    def __post_init__(self) -> None:
        self.shuffle.decode(errors="surrogatepass")  # the decoder refuses an invalid name


class Lease(Struct, frozen=True, array_like=True):
    """The body of a LEASE frame. The response has no rows."""

    reader: Positive
    """A random number that is the same on all connections of the reader."""
    is_reading: bool


class Answer(Struct, frozen=True, array_like=True):
    """The body of a BLOCKS frame."""

    blocks: Annotated[
        list[tuple[Unsigned, Positive, Unsigned, Unsigned]], Meta(max_length=2 * SLICES_MAX)
    ]
    """(stored bytes, uncompressed bytes, checksum, rows). A known header has no stored bytes."""
    slices: Annotated[
        list[tuple[Positive, Unsigned, Unsigned, Positive]], Meta(max_length=SLICES_MAX)
    ]
    """The next rows, as (block, header or 0, start row, stop row). Blocks count from 1."""
    is_last: bool
    lost: dict[OutputId, str]
    """The requested outputs that cannot be read, each with the reason."""


encode: Final = msgpack.encode


def _decoder(kind: type[T]) -> Callable[[SendBuffer], T]:
    """Unlike the codec of control frames, this takes one call. All lists have a limit."""
    decoder = msgpack.Decoder(kind)

    def decode(body: SendBuffer) -> T:
        try:
            return decoder.decode(body)
        except (MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise ProtocolError("fetch", f"{kind.__name__}: {error!s:.200}") from error

    return decode


decode_drop: Final = _decoder(Drop)
decode_lease: Final = _decoder(Lease)
decode_answer: Final = _decoder(Answer)
_decode_request: Final = _decoder(Request)


def decode_request(body: SendBuffer) -> Request:
    """Decode the body of a FETCH frame."""
    request = _decode_request(body)
    sizes = [stop - first for piece in request.pieces for first, stop in piece[1]]
    if sum(sizes) > PARTITIONS_MAX or min(sizes, default=1) < 1:
        raise ProtocolError("fetch", f"empty ranges, or more than {PARTITIONS_MAX} partitions")
    return request


def slices_of(answer: Answer, content: pa.Buffer, headers: dict[int, Block]) -> list[BlockSlice]:
    """Find the rows of ``answer`` in ``content``. Checksums are verified later, as blocks load.

    ``headers`` are the known ones by checksum, to which those of this frame are added.
    """
    blocks, offset = [], 0
    for stored_bytes, size, checksum, rows in answer.blocks:
        if stored_bytes == 0 and checksum in headers:
            blocks.append(headers[checksum])
            continue
        if offset + stored_bytes > content.size or not 0 < stored_bytes <= size:
            raise ProtocolError("fetch", f"a block of {stored_bytes:,} and {size:,} bytes")
        blocks.append(
            tuple.__new__(Block, (content, offset, stored_bytes, size, checksum, rows, 0))
        )
        if rows == 0:
            headers[checksum] = blocks[-1]
        offset += stored_bytes + -stored_bytes % ALIGNMENT
    slices = []
    for number, header, start, stop in answer.slices:
        if max(number, header) > len(blocks) or not start < stop <= blocks[number - 1].rows:
            raise ProtocolError("fetch", f"there are no rows {start} to {stop} of block {number}")
        found = blocks[number - 1], blocks[header - 1] if header else None, start, stop
        slices.append(tuple.__new__(BlockSlice, found))
    return slices


def without_rows(pieces: list[Piece], count: int) -> list[Piece]:
    """What remains of ``pieces`` after their first ``count`` rows."""
    for number, (output, ranges, start, stop) in enumerate(pieces):
        if count < stop - start or start == stop:
            return [(output, ranges, start + count, stop), *pieces[number + 1 :]]
        count -= stop - start
    return []


def invalid_data_error(subject: str, error: ProtocolError, peer: str) -> ProtocolError:
    """Not a loss: the checksum matched, so a rerun would write the same block."""
    return ProtocolError(
        error.reason,
        f"{subject} was written with invalid Arrow data ({error.detail}): correct those values, or "
        "skip their validation with ShuffleConfig(validate='layout')",
        peer=peer,
    )
