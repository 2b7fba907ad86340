"""The call that fetches parts of a read. After a cut, it asks only for the rows it lacks. Pure."""

from __future__ import annotations

import pyarrow as pa

from laminar.arrow import codec
from laminar.errors import LaminarError, ProtocolError
from laminar.shuffle.fetch.call import Call
from laminar.shuffle.fetch.messages import (
    REPEATS_MAX,
    Answer,
    Piece,
    Request,
    encode,
    slices_of,
    without_rows,
)
from laminar.shuffle.retained.decoder import RowDecoder, Rows
from laminar.shuffle.retained.parts import Part
from laminar.wire.frames import Kind, encode_frame


class Fetch(Call):
    """Fetches and decodes the rows of ``parts``, which have one holder."""

    def __init__(self, parts: list[Part], decoder: RowDecoder) -> None:
        first = parts[0].outputs[0]
        self.holder, self.incarnation = first._holder, first._location.incarnation
        self.size_bytes = self._rows_max = self._bytes_max = self._repeats = 0
        """The size of the blocks that have arrived, before compression."""
        self._parts, self._decoder = parts, decoder
        self._blocks, self._concatenator = decoder.for_blocks_of(first)
        self._pieces: list[Piece] = []
        for part in parts:
            self._pieces += part.pieces
            self._rows_max += part.rows
            self._bytes_max += 2 * part.size_bytes  # that is an estimate
        self._batches: list[tuple[pa.RecordBatch, float]] = []
        """The rows that have arrived, and the bytes per row."""
        self._lost: dict[bytes, str] = {}

    def is_wanted(self) -> bool:
        return any(part.is_wanted() for part in self._parts)

    def request(self) -> bytes:
        known = self._decoder.header_cache.headers  # kept here, in case the cache evicts them
        self._headers = {key: header.block for key, header in known.items()} if known else {}
        pieces = without_rows(self._pieces, self.rows) if self.rows else self._pieces
        room_bytes = max(0, self._bytes_max - self.size_bytes)
        request = Request(pieces, room_bytes, tuple(known), self._repeats)
        self._repeats = min(self._repeats + 1, REPEATS_MAX)
        return encode_frame(Kind.FETCH, encode(request))

    def stored_bytes(self) -> int:
        return sum(each._location.stored_bytes for part in self._parts for each in part.outputs)

    def on_frame(self, answer: Answer, content: pa.Buffer) -> None:
        size_bytes = sum([size for stored_bytes, size, _, _ in answer.blocks if stored_bytes])
        self.check_size(size_bytes)
        slices = slices_of(answer, content, self._headers)
        rows = self.rows + sum([stop - start for _, _, start, stop in slices])
        is_empty = not slices and not (answer.is_last and (answer.lost or rows == self._rows_max))
        if rows > self._rows_max or is_empty:
            raise ProtocolError("fetch", f"a response with {rows:,} of {self._rows_max:,} rows")
        if answer.lost and answer.lost.keys() - {piece[0] for piece in self._pieces}:
            raise ProtocolError("fetch", "the loss of an output that was not requested")
        batches = self._blocks.decode_slices(slices, self._concatenator)
        # Measuring a batch costs as much as decoding it. Each slice has one, unless all share one.
        widths = [block.size_bytes / block.rows for block, _, _, _ in slices]
        self._batches += zip(batches, widths, strict=False)
        self.rows, self.size_bytes, self._lost = rows, self.size_bytes + size_bytes, answer.lost

    def finish(self) -> None:
        """Give each part its rows, after the last frame."""
        batches, self._batches = self._batches[::-1], []
        for part in self._parts:
            rows: list[Rows] = []
            missing = part.rows
            while missing and batches:
                batch, row_bytes = batches.pop()
                if batch.num_rows > missing:
                    batches.append((batch.slice(missing), row_bytes))
                    batch = batch.slice(0, missing)
                missing -= batch.num_rows
                rows.append(tuple.__new__(codec.Piece, (batch, int(batch.num_rows * row_bytes))))
            part.resolve(rows, part.rows - missing, self._lost)

    def fail(self, cause: LaminarError | str) -> None:
        """End the fetch with an error, or with the reason why the holder's outputs are lost."""
        self._batches = []
        for part in self._parts:
            if isinstance(cause, str):
                part.resolve([], 0, {self.holder: cause})
            else:
                part.fail(cause)
