"""Encodes one frame of a holder's response.

Encoded blocks are normally sent as they are stored. The exception is a block of which the reader
needs at most half. The reader then gets an *excerpt*: only the needed rows, encoded again. Rows that
are not yet encoded become blocks here, and small ones share a block. A *header* is a block with the
dictionaries of other blocks.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from itertools import groupby
from typing import TYPE_CHECKING, Final, cast

import pyarrow as pa

from laminar.arrow import codec
from laminar.arrow.buffer.blocks import ALIGNMENT, Block, BlockSlice, in_memory, resident
from laminar.arrow.buffer.decoding import excerpt
from laminar.arrow.buffer.disk_compression import COMPRESSED_BYTES_MAX
from laminar.arrow.buffer.partition_buffer import UNCOPIED_GRAINS
from laminar.arrow.buffer.segments import joined
from laminar.arrow.compression.codec import Compressed, Level, compress
from laminar.arrow.compression.layout import buffer_widths
from laminar.errors import ProtocolError, SpillError
from laminar.net.stream import BOUNDARY, SendBuffer
from laminar.shuffle.retained.messages import REASON_LENGTH_MAX, Answer
from laminar.wire import control
from laminar.wire.frames import HEADER, Flag, Kind

if TYPE_CHECKING:
    from laminar.shuffle.retained.output import Output
    from laminar.shuffle.retained.store import Selection

JOINED_BYTES_MAX: Final = 1 << 20

_NO_DATA: Final = pa.py_buffer(b"")


class _Entry:
    """A block of a frame, and the ranges of its rows that the reader needs."""

    __slots__ = ("block", "is_excerpt", "needed_rows", "number", "output", "positions")

    def __init__(self, number: int, block: Block, output: Output) -> None:
        self.number = number
        self.block = block
        """At first the stored block, and then what is sent."""
        self.output = output
        self.needed_rows = 0
        self.positions: dict[tuple[int, int], int] = {}
        """For each needed range of rows, the row at which it would begin in an excerpt."""
        self.is_excerpt = False

    @property
    def needs_excerpt(self) -> bool:
        """Whether the reader needs some of the rows, and at most half."""
        return 0 < 2 * self.needed_rows <= self.block.rows


class ResponseFrame:
    """The frame with the rows of ``selection``. Call :meth:`load`, and then :meth:`buffers`.

    A header whose checksum is among ``known_headers`` is described, but not sent; the others are
    added to that set. A spilled block that exceeds ``bytes_max`` stays on the disk until it is sent.
    """

    def __init__(self, selection: Selection, known_headers: set[int], bytes_max: int) -> None:
        self.lost = selection.lost
        self.size_bytes = 0
        """The size of the blocks before compression."""
        self.compressed: list[Compressed] = []
        self._known_headers = known_headers
        self._bytes_max = bytes_max
        self._entries: dict[tuple[int, int], _Entry] = {}
        self._slices: list[tuple[_Entry, int, int, int]] = []
        for is_sorted, rows in groupby(selection.rows, _is_sorted):
            for output, found in _encoded(list(rows)) if is_sorted else rows:
                self._add(output, found)

    def _add(self, output: Output, found: BlockSlice) -> None:
        block, header, start, stop = found
        entry = self._entry_of(block.identity, block, output)
        if (start, stop) not in entry.positions:
            entry.positions[start, stop] = entry.needed_rows
            entry.needed_rows += stop - start
        header_number = 0
        if header is not None:  # equal headers of several runs or outputs are one
            if header.checksum in self._known_headers:
                header = header._replace(place=_NO_DATA, stored_bytes=0)
            header_number = self._entry_of(header.content, header, output).number
            self._known_headers.add(header.checksum)
        self._slices.append((entry, header_number, start, stop))

    def _entry_of(self, key: tuple[int, int], block: Block, output: Output) -> _Entry:
        if (entry := self._entries.get(key)) is None:
            entry = self._entries[key] = _Entry(len(self._entries) + 1, block, output)
        return entry

    def read_spilled(self, *, wait: bool) -> bool:
        """Read the spilled blocks; without ``wait``, from the page cache. Return if all are read."""
        entries = [
            entry
            for entry in self._entries.values()
            if not isinstance(entry.block.place, pa.Buffer) and not self._is_streamed(entry)
        ]
        if not entries:
            return True
        entries.sort(key=lambda entry: entry.block.identity)  # neighbours take one read call
        loaded = in_memory([entry.block for entry in entries], wait=wait)
        with suppress(SpillError):  # load() tries each block again, and reports the failure
            for entry, block in zip(entries, loaded, strict=False):
                entry.block = block
        return isinstance(entries[-1].block.place, pa.Buffer)

    def _is_streamed(self, entry: _Entry) -> bool:
        return entry.block.stored_bytes > self._bytes_max and not entry.needs_excerpt

    def load(self, level: Level, *, verifies: bool) -> None:
        """Prepare the blocks. If one cannot be read, its output is lost and no rows are sent."""
        self.read_spilled(wait=True)
        for entry in self._entries.values():
            try:
                if entry.block.stored_bytes:
                    self._load(entry, level, verifies=verifies)
            except (ProtocolError, SpillError) as error:
                self.lost = {entry.output.id: f"it is damaged, or was dropped: {error}"}
                self._entries, self._slices, self.size_bytes = {}, [], 0
                return

    def _load(self, entry: _Entry, level: Level, *, verifies: bool) -> None:
        block, concatenator = entry.block, entry.output.concatenator
        if entry.needs_excerpt:
            rows = excerpt(block, list(entry.positions), concatenator)
            if rows.stored_bytes <= block.stored_bytes:
                block, entry.is_excerpt = rows, True
        elif verifies:
            block.load()
        if not (isinstance(block.place, pa.Buffer) or self._is_streamed(entry)):
            block = Block(block.stored(0, block.stored_bytes), 0, *block[2:])
        if level and block.is_ready and block.size_bytes <= COMPRESSED_BYTES_MAX:
            result = compress([block.load()], buffer_widths(concatenator.schema), level)
            self.compressed.append(result)
            if result.worthwhile:
                block = Block(pa.py_buffer(b"".join(result.buffers)), 0, result.size, *block[3:])
        entry.block = block
        self.size_bytes += block.size_bytes

    def buffers(self, flags: int, *, is_last: bool) -> list[SendBuffer | Block]:
        """Encode the frame. A block among the buffers must be read while it is sent."""
        buffers: list[SendBuffer | Block] = [b"", BOUNDARY]
        blocks, slices, size = [], [], 0
        for entry in self._entries.values():
            place, _, stored_bytes, size_bytes, checksum, rows, _ = entry.block
            blocks.append((stored_bytes, size_bytes, checksum, rows))
            if stored_bytes:
                is_loaded = isinstance(place, pa.Buffer)
                buffers.append(entry.block.stored(0, stored_bytes) if is_loaded else entry.block)
                if padding := -stored_bytes % ALIGNMENT:
                    buffers.append(bytes(padding))
                size += stored_bytes + padding
                flags |= Flag.COMPRESSED * (stored_bytes < size_bytes)
        for entry, header_number, start, stop in self._slices:
            first = entry.positions[start, stop] if entry.is_excerpt else start
            slices.append((entry.number, header_number, first, first + stop - start))
        # A reason may contain a path that is not valid UTF-8.
        lost = {
            output: reason.encode(errors="backslashreplace").decode()[:REASON_LENGTH_MAX]
            for output, reason in self.lost.items()
        }
        body = control.encode(Answer(blocks, slices, is_last, lost))
        buffers[0] = HEADER.pack(len(body), Kind.BLOCKS, flags, 0, size)
        return [*buffers, body]


def _is_sorted(row: tuple[Output, BlockSlice]) -> bool:
    return isinstance(row[1].block.place, pa.RecordBatch)


def _encoded(rows: list[tuple[Output, BlockSlice]]) -> Iterable[tuple[Output, BlockSlice]]:
    """Encode slices of sorted runs. Small ones are joined, which costs less than a block each."""
    output = rows[0][0]
    concatenator = output.concatenator
    pieces = [
        codec.Piece(cast("pa.RecordBatch", found.block.place), found.block.size_bytes)
        for _, found in rows
    ]
    alone_bytes = UNCOPIED_GRAINS * concatenator.grain_bytes
    for batch in joined(pieces, concatenator, JOINED_BYTES_MAX, alone_bytes):
        block = resident(concatenator.trim(batch).serialize(), batch.num_rows, 0)
        yield output, BlockSlice(block, None, 0, block.rows)
