"""Encodes one frame of a holder's response.

Rows that are not yet encoded become blocks here. Stored blocks are sent as they are, unless the
reader needs at most half of one. It then gets an *excerpt*: only the needed rows, encoded again.
A *header* is a block with the dictionaries of other blocks.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import pyarrow as pa

from laminar.arrow.buffer.blocks import ALIGNMENT, Block, BlockSlice, in_memory, resident
from laminar.arrow.buffer.decoding import excerpt, serialized
from laminar.arrow.buffer.disk_compression import COMPRESSED_BYTES_MAX
from laminar.arrow.codec import Piece
from laminar.arrow.compression.codec import Compressed, Level, compress
from laminar.arrow.compression.layout import buffer_widths
from laminar.errors import ProtocolError, SpillError
from laminar.net.stream import BOUNDARY, SendBuffer
from laminar.shuffle.fetch.messages import REASON_LENGTH_MAX, Answer, encode
from laminar.shuffle.retained.output import Output
from laminar.shuffle.retained.store import Selection
from laminar.wire.frames import HEADER, Flag, Kind

_NO_DATA: Final = pa.py_buffer(b"")


@dataclass(slots=True)
class _Stored:
    """A stored block of a frame, and the rows of it that the reader needs."""

    index: int
    output: Output
    slices: list[int] = field(default_factory=list)
    """The positions of its slices in the frame."""
    rows: int = 0


class ResponseFrame:
    """The frame with the rows of ``selection``. Call :meth:`load`, and then :meth:`buffers`.

    A header whose checksum is among ``known_headers`` is described, but not sent; the others are
    added to that set. A spilled block above ``bytes_max`` stays on the disk until it is sent.
    """

    def __init__(self, selection: Selection, known_headers: set[int], bytes_max: int) -> None:
        self.lost = selection.lost
        self.blocks: list[Block] = []
        self._slices: list[tuple[int, int, int, int]] = []
        self._stored: dict[tuple[int, int], _Stored] = {}
        self._bytes_max = bytes_max
        pieces: list[Piece] = []
        for self._output, found in selection.rows:
            if isinstance(found, BlockSlice):
                self._add_pieces(pieces)
                self._add_slice(found, known_headers)
            else:
                pieces.append(found)
        self._add_pieces(pieces)

    def _add_pieces(self, pieces: list[Piece]) -> None:
        for data, rows in serialized(pieces, self._output.concatenator) if pieces else ():
            self.blocks.append(resident(data, rows, 0))
            self._slices.append((len(self.blocks), 0, 0, rows))
        pieces.clear()

    def _add_slice(self, found: BlockSlice, known_headers: set[int]) -> None:
        block, header, start, stop = found
        header_number = 0
        if header is not None:  # equal headers of several runs or outputs are one
            if header.checksum in known_headers:
                header = header._replace(place=_NO_DATA, stored_bytes=0)
            header_number = self._entry_of(header.content, header).index + 1
            known_headers.add(header.checksum)
        entry = self._entry_of(block.identity, block)
        entry.slices.append(len(self._slices))
        entry.rows += stop - start
        self._slices.append((entry.index + 1, header_number, start, stop))

    def _entry_of(self, key: tuple[int, int], block: Block) -> _Stored:
        if key not in self._stored:
            self._stored[key] = _Stored(len(self.blocks), self._output)
            self.blocks.append(block)
        return self._stored[key]

    def read_spilled(self, *, wait: bool) -> bool:
        """Read the spilled blocks, without ``wait`` from the page cache; return if all are read."""
        blocks = self.blocks
        spilled = [
            entry.index
            for entry in self._stored.values()
            if not isinstance((block := blocks[entry.index]).place, pa.Buffer)
            and (block.stored_bytes <= self._bytes_max or 0 < 2 * entry.rows <= block.rows)
        ]
        if not spilled:
            return True
        spilled.sort(key=lambda index: blocks[index].identity)  # neighbours take one read call
        with suppress(SpillError):  # each block is tried again, which tells the lost output
            loaded = in_memory([blocks[index] for index in spilled], wait=wait)
            for index, block in zip(spilled, loaded, strict=False):
                blocks[index] = block
        return isinstance(blocks[spilled[-1]].place, pa.Buffer)

    def load(self, level: Level, *, verifies: bool) -> list[Compressed]:
        """Prepare the blocks. If one cannot be read, its output is lost and no rows are sent."""
        if self._stored:
            self.read_spilled(wait=True)
        for entry in self._stored.values():
            try:
                # Compression parses a block, so it must be intact.
                self._load(entry, verifies=verifies or bool(level))
            except (ProtocolError, SpillError) as error:
                self.lost = {entry.output.id: f"it is damaged, or was dropped: {error}"}
                self.blocks, self._slices = [], []
                return []
        results = []
        for index, block in enumerate(self.blocks) if level else ():
            if block.is_ready and block.size_bytes <= COMPRESSED_BYTES_MAX:
                widths = buffer_widths(self._output.concatenator.schema)
                results.append(result := compress([block.stored(0, block[2])], widths, level))
                if result.worthwhile:
                    data = pa.py_buffer(b"".join(result.buffers))
                    self.blocks[index] = Block(data, 0, result.size, *block[3:])
        return results

    def _load(self, entry: _Stored, *, verifies: bool) -> None:
        block = self.blocks[entry.index]
        if 0 < 2 * entry.rows <= block.rows:
            spans = [self._slices[position][2:] for position in entry.slices]
            rows = excerpt(block, spans, entry.output.concatenator)
            if rows.stored_bytes <= block.stored_bytes:
                self.blocks[entry.index], first = rows, 0
                for position, (start, stop) in zip(entry.slices, spans, strict=True):
                    number, header, _, _ = self._slices[position]
                    self._slices[position] = number, header, first, first + stop - start
                    first += stop - start
        elif verifies and block.stored_bytes:
            block.load()

    def buffers(self, flags: int, *, is_last: bool) -> list[SendBuffer | Block]:
        """Encode the frame. A block among the buffers must be read while it is sent."""
        buffers: list[SendBuffer | Block] = []
        total = 0
        for block in self.blocks:
            place, offset, size, original_size, _, _, _ = block
            if size:
                buffers.append(place.slice(offset, size) if isinstance(place, pa.Buffer) else block)
                if size % ALIGNMENT:
                    buffers.append(bytes(-size % ALIGNMENT))
                total += size + -size % ALIGNMENT
                flags |= Flag.COMPRESSED * (size < original_size)
        for output, reason in self.lost.items():  # it may have a path that is not valid UTF-8
            self.lost[output] = reason.encode(errors="replace").decode()[:REASON_LENGTH_MAX]
        body = encode(
            Answer([block[2:6] for block in self.blocks], self._slices, is_last, self.lost)
        )
        return [HEADER.pack(len(body), Kind.BLOCKS, flags, 0, total), BOUNDARY, *buffers, body]
