"""Decodes the blocks of one read to record batches. Pure."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, TypeAlias

import pyarrow as pa

from laminar.arrow.buffer.blocks import BlockSlice
from laminar.arrow.buffer.decoding import BlockDecoder, HeaderCache
from laminar.arrow.buffer.segments import joined
from laminar.arrow.codec import Piece
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ProtocolError, SpillError
from laminar.shuffle.retained.handle import ShuffleOutput

JOINED_BYTES_MAX: Final = 128 << 10
"""Batches below this size are concatenated, because consumers have a fixed cost per batch."""


class Undecoded(NamedTuple):
    """Rows of a local or a stored output, which are decoded when the consumer reaches them."""

    output: ShuffleOutput
    slices: list[BlockSlice]


Rows: TypeAlias = Piece | Undecoded


class DamagedOutputError(Exception):
    """A block of ``output`` cannot be loaded."""

    def __init__(self, output: ShuffleOutput, cause: Exception) -> None:
        super().__init__(f"it is damaged, or was dropped: {cause}")
        self.output = output


class RowDecoder(NamedTuple):
    """Decodes rows to ``schema``, in any thread."""

    schema: pa.Schema
    concatenator: Concatenator
    header_cache: HeaderCache
    validates: Callable[[ShuffleOutput], bool]
    """Whether the values of an output are validated."""

    def decode_blocks(
        self, output: ShuffleOutput, slices: Sequence[BlockSlice]
    ) -> list[pa.RecordBatch]:
        """Decode rows from the holder of ``output``. Raises as ``Block.load`` does."""
        decoder = BlockDecoder(self.schema, self.header_cache, validate_full=self.validates(output))
        try:
            return decoder.decode_all(slices, self.concatenator)
        except ProtocolError as error:
            if error.reason != "arrow":
                raise
            # Not a loss: the checksum matched, so a rerun would write the same block.
            raise ProtocolError(
                error.reason,
                f"an output of {output.name!r} in {output.store or output.node} was written with "
                f"invalid Arrow data ({error.detail}): correct those values, or skip their "
                "validation with ShuffleConfig(validate='layout')",
                peer=output.node,
            ) from error

    def batches(self, rows: Sequence[Rows]) -> list[pa.RecordBatch]:
        """Return ``rows`` as batches of a useful size. Raises :class:`DamagedOutputError`."""
        pieces: list[Piece] = []
        for each in rows:
            if isinstance(each, Piece):
                pieces.append(each)
                continue
            try:
                batches = self.decode_blocks(*each)
            except (ProtocolError, SpillError) as error:
                if isinstance(error, ProtocolError) and error.reason == "arrow":
                    raise
                raise DamagedOutputError(each.output, error) from error
            # Measuring a batch takes as long as decoding it, and an estimate is enough.
            size = sum(block.size_bytes * (b - a) // block.rows for block, _, a, b in each.slices)
            row_bytes = size / sum(map(len, batches))
            pieces += [Piece(batch, int(len(batch) * row_bytes)) for batch in batches]
        if len(pieces) == 1:
            return [pieces[0].rows]
        return list(joined(pieces, self.concatenator, JOINED_BYTES_MAX))


def are_ready(rows: Sequence[Rows]) -> bool:
    """Return whether ``rows`` can be decoded without blocking the event loop."""
    return all(
        block.is_ready and (header is None or header.is_ready)
        for each in rows
        if isinstance(each, Undecoded)
        for block, header, _, _ in each.slices
    )
