"""Builds a holder's response: selects the blocks of each part, and cuts them into frames.

Blocks are normally sent as they are stored, without decoding. The exception is a block that many
small partitions share, of which the reader needs at most half. The reader then gets an
*excerpt*: only the needed rows, encoded again. A *header* is a block with the dictionaries of other
blocks.

Invariant: a block is loaded only when the channel has room for its frame, so a stalled reader costs
the holder no more memory than its channel's allowance.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.arrow.buffer.blocks import (
    ALIGNMENT,
    END_OF_STREAM,
    Block,
    BlockSlice,
    Run,
    in_memory,
    select,
)
from laminar.arrow.buffer.decoding import excerpt
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ProtocolError, SpillError
from laminar.shuffle.retained.messages import (
    REASON_LENGTH_MAX,
    SLICES_MAX,
    PartRequest,
    PartResponse,
    Response,
    Selection,
    SliceDescription,
    frame_capacity,
    trailer,
)
from laminar.shuffle.window import SendBuffer
from laminar.wire import control

_NO_DATA: Final = pa.py_buffer(b"")


def select_slices(
    runs: Sequence[Run],
    part: PartRequest,
    concatenator: Concatenator,
    known_headers: Container[int] = (),
) -> Selection:
    """Select the slices of ``part`` up to its size limit, and at least one if it has any.

    The headers whose checksums are among ``known_headers`` take no room.
    """
    slices: list[BlockSlice] = []
    counted_blocks: set[tuple[int, int]] = set()
    first_position = 0
    size = 0
    for position, block_slice in select(runs, part.ranges, part.start):
        if position >= part.stop:
            break
        if size > part.bytes_max or len(slices) == SLICES_MAX:
            return Selection(first_position, slices, complete=False, concatenator=concatenator)
        if not slices:
            first_position = position
        slices.append(block_slice)
        for block in (block_slice.header, block_slice.block):
            if block is None or (block.rows == 0 and block.checksum in known_headers):
                continue
            key = _key_of(block)
            if key not in counted_blocks:  # a block is sent once for all its slices
                counted_blocks.add(key)
                size += block.size_bytes
    return Selection(first_position, slices, complete=True, concatenator=concatenator)


def _key_of(block: Block) -> tuple[int, int]:
    """Identify a block within a response. Equal headers of several runs or outputs are one."""
    return block.identity if block.rows else block.content


class ResponseFrame(NamedTuple):
    """The body of one frame of a response."""

    buffers: list[SendBuffer]
    size: int
    is_arrow: bool
    """Whether the body starts with whole, intact IPC messages, up to an end-of-stream marker."""


class _BlockEntry:
    """A block of a response, and the ranges of its rows that the reader needs."""

    __slots__ = (
        "block",
        "concatenator",
        "header",
        "is_excerpt",
        "is_spilled",
        "needed_rows",
        "number",
        "positions",
        "stored_block",
    )

    def __init__(self, number: int, block: Block) -> None:
        self.number = number
        """The position of the block in the response, from 1."""
        self.stored_block = block
        self.block = block
        """The block to send: at first the stored block, then its loaded copy or an excerpt."""
        self.is_spilled = not isinstance(block.place, pa.Buffer)
        self.needed_rows = 0
        self.positions: dict[tuple[int, int], int] = {}
        """For each needed range of rows, the row at which it would begin in an excerpt."""
        self.is_excerpt = False
        self.header: _BlockEntry | None = None
        self.concatenator: Concatenator | None = None
        """The concatenator for an excerpt; ``None`` for a header, and once an excerpt was tried."""

    def add_slice(self, block_slice: BlockSlice) -> None:
        """Record that the reader needs these rows."""
        span = block_slice.start, block_slice.stop
        if span not in self.positions:
            self.positions[span] = self.needed_rows
            self.needed_rows += block_slice.stop - block_slice.start

    def try_excerpt(self, concatenator: Concatenator) -> None:
        """Replace the block by its needed rows."""
        self.concatenator = None
        try:
            encoded = excerpt(self.block, list(self.positions), concatenator)
        except (ProtocolError, SpillError):
            return  # the stored block is sent, and whichever side loads it reports the failure
        if encoded.stored_bytes <= self.block.stored_bytes:  # the reader accepts no more
            self.block = encoded
            self.is_excerpt = True

    def describe_slice(self, block_slice: BlockSlice) -> SliceDescription:
        """Translate a slice of the stored block to the rows of the block that was sent."""
        header_number = self.header.number if self.header else 0
        _, _, start, stop = block_slice
        first_row = self.positions[start, stop] if self.is_excerpt else start
        return self.number, header_number, first_row, first_row + stop - start


class ResponseWriter:
    """Encodes the response to request ``number``. Call :meth:`next_frame` until :attr:`done`.

    A header whose checksum is among ``known_headers`` is described, but not sent. The reader
    verifies every block. With ``verifies``, spilled blocks are also verified here, which is
    required before anything parses them.
    """

    def __init__(
        self,
        number: int,
        selections: Sequence[Selection],
        known_headers: Container[int] = (),
        *,
        verifies: bool = True,
    ) -> None:
        self.done = False
        self.failures: dict[int, str] = {}
        """The error message of each block that could not be read, by block number."""
        self._request_number = number
        self._selections = selections
        self._known_headers = known_headers
        self._verifies = verifies
        self._entries: dict[tuple[int, int], _BlockEntry] = {}
        """The distinct blocks by their key, in the order of sending."""
        self._slice_entries = [self._add_selection(selection) for selection in selections]
        """For each selection, the entry of each of its slices."""
        self._unsent = deque(entry for entry in self._entries.values() if entry.block.stored_bytes)
        self._tail = b""
        """The end-of-stream marker and the description, which follow the last block."""
        # The bytes already sent of the whole message, of the first unsent block, and of the tail.
        self._message_offset = 0
        self._block_offset = 0
        self._tail_offset = 0

    def _add_selection(self, selection: Selection) -> list[_BlockEntry]:
        entries = []
        for block_slice in selection.slices:
            entry = self._entry_of(block_slice.block)
            entry.add_slice(block_slice)
            entry.concatenator = selection.concatenator
            if block_slice.header is not None and entry.header is None:
                entry.header = self._entry_of(block_slice.header)
            entries.append(entry)
        return entries

    def _entry_of(self, block: Block) -> _BlockEntry:
        key = _key_of(block)
        if key not in self._entries:
            if block.rows == 0 and block.checksum in self._known_headers:
                block = block._replace(place=_NO_DATA, stored_bytes=0)
            self._entries[key] = _BlockEntry(len(self._entries) + 1, block)
        return self._entries[key]

    def load_cached(self, frame_bytes: int) -> bool:
        """Load the next frame's blocks from the page cache; ``False`` if it may need the disk."""
        entries = self._entries_of_next_frame(frame_bytes)
        _load_blocks(entries, frame_bytes, wait=False)
        return all(isinstance(entry.block.place, pa.Buffer) for entry in entries)

    def next_frame(self, frame_bytes: int) -> ResponseFrame:
        """Encode the next frame. A block is split only if it is larger than a frame."""
        capacity = frame_capacity(frame_bytes)
        used_bytes = 0
        buffers: list[SendBuffer] = []
        is_arrow = self._block_offset == 0 and self._tail_offset == 0
        entries = self._entries_of_next_frame(frame_bytes)
        _load_blocks(entries, frame_bytes, wait=True)
        for entry in entries:
            if entry.concatenator and 2 * entry.needed_rows <= entry.block.rows:
                entry.try_excerpt(entry.concatenator)
            block = entry.block
            size = min(block.stored_bytes - self._block_offset, capacity - used_bytes)
            padding = -size % ALIGNMENT
            buffers.append(self._read_block(entry, size))
            buffers.append(bytes(padding))
            used_bytes += size + padding
            if size != block.size_bytes or entry.number in self.failures:
                is_arrow = False  # the block is split, compressed or unreadable
            self._block_offset += size
            if self._block_offset == block.stored_bytes:
                self._unsent.popleft()
                self._block_offset = 0
                # Release the data, and keep the other fields for the description.
                entry.block = Block(_NO_DATA, *block[1:])

        description_bytes = 0
        if not self._unsent:
            piece = self._next_piece_of_tail(capacity - used_bytes)
            buffers.append(piece)
            used_bytes += len(piece)
            if self._tail_offset == len(self._tail):
                self.done = True
                description_bytes = len(self._tail) - len(END_OF_STREAM)
        buffers.append(trailer(self._request_number, self._message_offset, description_bytes))
        self._message_offset += used_bytes
        non_empty = list(filter(len, buffers))
        return ResponseFrame(non_empty, sum(map(len, non_empty)), is_arrow)

    def _entries_of_next_frame(self, frame_bytes: int) -> list[_BlockEntry]:
        """Return the blocks that fit in the next frame: at least one, unless all were sent."""
        entries: list[_BlockEntry] = []
        # The bytes of the first block that were already sent need no room.
        free_bytes = frame_capacity(frame_bytes) + self._block_offset
        for entry in self._unsent:
            size = entry.block.stored_bytes
            if entries and size > free_bytes:
                break
            entries.append(entry)
            padding = -size % ALIGNMENT
            free_bytes -= size + padding
        return entries

    def _read_block(self, entry: _BlockEntry, size: int) -> SendBuffer:
        """Return the next bytes of a block, or zeros after a failure that the description names."""
        block = entry.block
        try:
            if self._verifies and entry.is_spilled and size == block.size_bytes:
                return block.load()
            return block.stored(self._block_offset, size)
        except ProtocolError as error:
            self.failures[entry.number] = f"{entry.stored_block.place} is damaged: {error.detail}"
        except SpillError as error:
            self.failures[entry.number] = str(error)
        return bytes(size)

    def _next_piece_of_tail(self, bytes_max: int) -> bytes:
        if not self._tail:
            self._tail = END_OF_STREAM + self._encode_description()
        piece = self._tail[self._tail_offset : self._tail_offset + bytes_max]
        self._tail_offset += len(piece)
        return piece

    def _encode_description(self) -> bytes:
        parts = []
        for selection, entries in zip(self._selections, self._slice_entries, strict=True):
            slices = list(map(_BlockEntry.describe_slice, entries, selection.slices))
            lost = self._first_failure(slices) or selection.lost
            # The reason may contain a path that is not valid UTF-8.
            lost = lost.encode(errors="backslashreplace").decode()[:REASON_LENGTH_MAX]
            parts.append(PartResponse(selection.position, slices, selection.complete, lost))
        blocks = []
        for entry in self._entries.values():
            block = entry.block
            blocks.append((block.stored_bytes, block.size_bytes, block.checksum, block.rows))
        return control.encode(Response(blocks, parts))

    def _first_failure(self, slices: list[SliceDescription]) -> str | None:
        """Return the error message of the first unreadable block or header of ``slices``."""
        if not self.failures:
            return None
        for block_number, header_number, _, _ in slices:
            failure = self.failures.get(block_number) or self.failures.get(header_number)
            if failure:
                return failure
        return None


def _load_blocks(entries: list[_BlockEntry], frame_bytes: int, *, wait: bool) -> None:
    """Read the spilled blocks that fit in a frame; without ``wait``, only from the page cache."""
    to_load = []
    for entry in entries:
        is_on_disk = not isinstance(entry.block.place, pa.Buffer)
        if is_on_disk and entry.block.stored_bytes <= frame_bytes:
            to_load.append(entry)
    to_load.sort(key=lambda entry: entry.block.identity)  # neighbours in a file take one read call
    loaded_blocks = in_memory([entry.block for entry in to_load], wait=wait)
    with suppress(SpillError):  # _read_block() tries each block again, and reports the failure
        for entry, block in zip(to_load, loaded_blocks, strict=False):
            entry.block = block
