"""Decodes the blocks of one read to record batches. Pure."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from operator import attrgetter
from typing import Any, Final, NamedTuple, TypeAlias

import pyarrow as pa

from laminar.arrow.buffer.blocks import BlockSlice, Found
from laminar.arrow.buffer.decoding import BlockDecoder, HeaderCache, with_schema
from laminar.arrow.buffer.segments import joined
from laminar.arrow.codec import Piece, size_of
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ProtocolError, SpillError
from laminar.shuffle.fetch.messages import invalid_data_error
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.schemas import TargetSchema

JOINED_BYTES_MAX: Final = 128 << 10
"""Batches below this size are concatenated, because consumers have a fixed cost per batch."""

DECODED_BYTES: Final = 1 << 20
"""How much is decoded at a time, which a paused consumer then holds."""


Source: TypeAlias = Callable[[ShuffleOutput], Hashable]
HOLDER_OF: Final[Source] = attrgetter("_holder")
_HOLDER_AND_SCHEMA_OF: Final[Source] = attrgetter("_holder", "_layout.schema")


class Undecoded(NamedTuple):
    """Rows of a local or a stored output, which are decoded when the consumer reaches them."""

    output: ShuffleOutput
    rows: Sequence[Found]
    size_bytes: int


Rows: TypeAlias = Piece | Undecoded


class RowDecoder(NamedTuple):
    """Decodes rows to ``schema``, in any thread."""

    schema: pa.Schema
    concatenator: Concatenator
    header_cache: HeaderCache
    validates: Callable[[ShuffleOutput], bool]
    """Whether the values of an output are validated."""
    target: TargetSchema | None = None
    """Converts decoded rows, if the outputs have other schemas."""

    @property
    def source_of(self) -> Source:
        """What the outputs of one request must share. A holder joins their rows in one block."""
        return HOLDER_OF if self.target is None else _HOLDER_AND_SCHEMA_OF

    def for_blocks_of(self, output: ShuffleOutput) -> tuple[BlockDecoder, Concatenator]:
        """Return a decoder and a concatenator for the source of ``output``, in its own schema."""
        schema, concatenator = self.schema, self.concatenator
        if self.target is not None:
            concatenator = Concatenator(schema := output.schema)
        validates = self.validates(output)
        return BlockDecoder(schema, self.header_cache, validate_full=validates), concatenator

    def batches(self, rows: Sequence[Rows]) -> tuple[list[pa.RecordBatch], dict[Any, str]]:
        """Return ``rows`` as batches of a useful size, or else the id of a damaged output."""
        pieces: list[Piece] = []
        for each in rows:
            if isinstance(each, Piece):
                pieces.append(each)
                continue
            blocks, concatenator = self.for_blocks_of(each.output)
            try:
                batches = blocks.decode_all(each.rows, concatenator)
            except (ProtocolError, SpillError) as error:
                if isinstance(error, ProtocolError) and error.reason == "arrow":
                    raise invalid_data_error(str(each.output), error, each.output.node) from error
                return [], {each.output._location.id: f"it is damaged, or was dropped: {error}"}
            # Measuring a batch takes as long as decoding it, and an estimate is enough.
            row_bytes = each.size_bytes / sum(map(len, batches))
            pieces += [Piece(batch, int(len(batch) * row_bytes)) for batch in batches]
        if self.target is not None:
            converted = (batch for piece in pieces for batch in self.target.convert(piece.rows))
            pieces = [Piece(with_schema(batch, self.schema), size_of(batch)) for batch in converted]
        if len(pieces) == 1:
            return [pieces[0].rows], {}
        return list(joined(pieces, self.concatenator, JOINED_BYTES_MAX)), {}


def undecoded(output: ShuffleOutput, rows: Iterable[Found]) -> list[Rows]:
    """Group ``rows`` by about ``DECODED_BYTES``, without separating the slices of a block."""
    groups: list[Rows] = []
    group: list[Found] = []
    blocks: set[object] = set()
    size = 0
    for found in rows:
        if isinstance(found, Piece):
            key, own = None, found.size
        else:
            block, _, start, stop = found
            key, own = block.identity, block.size_bytes * (stop - start) // block.rows
        if size >= DECODED_BYTES and (key is None or key not in blocks):
            groups.append(Undecoded(output, group, size))
            group, blocks, size = [], set(), 0
        group.append(found)
        blocks.add(key)
        size += own
    return [*groups, Undecoded(output, group, size)] if group else groups


def are_ready(rows: Sequence[Rows]) -> bool:
    """Return whether ``rows`` can be decoded without blocking the event loop."""
    slices = (found for each in rows if isinstance(each, Undecoded) for found in each.rows)
    blocks = (block for found in slices if isinstance(found, BlockSlice) for block in found[:2])
    return all(block is None or block.is_ready for block in blocks)
