"""A holder's response: selects blocks, and cuts them into frames.

Blocks are sent as they are stored. Only if a reader needs little of a block that small partitions
share, it gets an *excerpt*: those rows, encoded again.

Invariant: a block is loaded only when its frame has room, so a stalled reader costs the holder no
more than its channel's allowance.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.arrow.buffer.blocks import (
    ALIGNMENT,
    END_OF_STREAM,
    Block,
    BlockSlice,
    Run,
    excerpt,
    in_memory,
    select,
)
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ProtocolError, SpillError
from laminar.shuffle.retained.messages import (
    REASON_LENGTH_MAX,
    SLICES_MAX,
    PartRequest,
    PartResponse,
    Response,
    Selection,
    content_bytes,
    trailer,
)
from laminar.shuffle.window import SendBuffer
from laminar.wire import control

EXCERPT_GRAINS_MIN: Final = 4
"""An excerpt is made if it saves this many grains, and half of its block."""

_SENT: Final = pa.py_buffer(b"")


def selection_of(runs: Sequence[Run], part: PartRequest, concatenator: Concatenator) -> Selection:
    """The first slices of ``part``: at least one, if it has any."""
    slices: list[BlockSlice] = []
    seen: set[tuple[int, int]] = set()
    first = size = 0
    for position, found in select(runs, part.ranges, part.start):
        if position >= part.stop:
            break
        if size > part.bytes_max or len(slices) == SLICES_MAX:
            return Selection(first, slices, complete=False, concatenator=concatenator)
        first = first if slices else position
        slices.append(found)
        for block in filter(None, (found.header, found.block)):
            if (identity := block.identity) not in seen:
                seen.add(identity)
                size += block.size_bytes
    return Selection(first, slices, complete=True, concatenator=concatenator)


class ResponseFrame(NamedTuple):
    """The body of one frame."""

    buffers: list[SendBuffer]
    size: int
    is_arrow: bool
    """Whether it starts with whole, intact IPC messages, up to an end-of-stream marker."""


class _Entry:
    """A block of a response, and the range of its rows that the reader needs."""

    __slots__ = (
        "block",
        "concatenator",
        "first_row",
        "header",
        "is_spilled",
        "number",
        "start",
        "stop",
        "users",
    )

    def __init__(self, number: int, block: Block) -> None:
        self.number, self.block = number, block
        self.is_spilled = not isinstance(block.place, pa.Buffer)
        self.start, self.stop = block.rows, 0
        self.first_row = 0
        """The row of the stored block at which an excerpt begins."""
        self.header: _Entry | None = None
        self.users = 0
        """For a header: the number of blocks that use it."""
        self.concatenator: Concatenator | None = None
        """Set while an excerpt may still be made."""

    @property
    def deserves_excerpt(self) -> bool:
        if self.concatenator is None:
            return False
        unused = 1 - (self.stop - self.start) / self.block.rows
        size = self.block.size_bytes
        if self.header and self.header.users == 1:
            size += self.header.block.size_bytes
        return unused >= 0.5 and unused * size >= EXCERPT_GRAINS_MIN * self.concatenator.grain_bytes


class ResponseWriter:
    """The frames of the response to request ``number``."""

    def __init__(self, number: int, selections: Sequence[Selection]) -> None:
        self.done = False
        self.failures: dict[int, str] = {}
        """Why blocks could not be read, by their number."""
        self._number, self._selections = number, selections
        self._entries: dict[tuple[int, int], _Entry] = {}
        self._slices = [
            [self._add(found, selection.concatenator) for found in selection.slices]
            for selection in selections
        ]
        self._stored = [entry.block for entry in self._entries.values()]
        self._unsent = deque(self._entries.values())
        self._offset = self._within = 0
        """The position in the message, and in its next block or its description."""
        self._description = b""

    def _add(self, found: BlockSlice, concatenator: Concatenator | None) -> _Entry:
        entry = self._entry_of(found.block)
        entry.start, entry.stop = min(entry.start, found.start), max(entry.stop, found.stop)
        entry.concatenator = concatenator
        if found.header is not None and entry.header is None:
            entry.header = self._entry_of(found.header)  # after the block: an excerpt may change it
            entry.header.users += 1
        return entry

    def _entry_of(self, block: Block) -> _Entry:
        identity = block.identity
        if identity not in self._entries:
            self._entries[identity] = _Entry(len(self._entries) + 1, block)
        return self._entries[identity]

    def load_cached(self, frame_bytes: int) -> bool:
        """Load the blocks of the next frame; return ``False`` if that needs the disk."""
        entries = self._next_entries(frame_bytes)
        self._load(entries, frame_bytes, wait=False)
        for entry in entries:
            needs_header = entry.header is not None and entry.deserves_excerpt
            if needs_header or not isinstance(entry.block.place, pa.Buffer):
                return False
        return True

    def _next_entries(self, frame_bytes: int) -> list[_Entry]:
        """The blocks that fit the next frame; at least one, unless all were sent."""
        entries: list[_Entry] = []
        room = content_bytes(frame_bytes) + self._within
        for entry in self._unsent:
            size = entry.block.stored_bytes
            if entries and size > room:
                break
            entries.append(entry)
            room -= size + -size % ALIGNMENT
        return entries

    def _load(self, entries: list[_Entry], frame_bytes: int, *, wait: bool) -> None:
        missing = [
            entry
            for entry in entries
            if not isinstance(entry.block.place, pa.Buffer)
            and entry.block.stored_bytes <= frame_bytes
        ]
        missing.sort(key=lambda entry: entry.block.identity)
        loaded = in_memory([entry.block for entry in missing], wait=wait)
        with suppress(SpillError):  # _read() tries each block again, and reports the failure
            for entry, block in zip(missing, loaded, strict=False):
                entry.block = block

    def _make_excerpt(self, entry: _Entry, concatenator: Concatenator) -> None:
        header = entry.header
        own_header = header if header and header.users == 1 else None
        stored_header = self._stored[header.number - 1] if header else None
        found = BlockSlice(entry.block, stored_header, entry.start, entry.stop)
        entry.concatenator = None
        try:
            block, new_header, _, _ = excerpt(found, concatenator, keeps_header=own_header is None)
        except (ProtocolError, SpillError):
            return  # the stored block is sent, and whichever side loads it reports the failure
        # The reader accepts no more than the stored sizes.
        if block.stored_bytes > entry.block.stored_bytes:
            return
        if own_header and new_header:
            if new_header.stored_bytes > own_header.block.stored_bytes:
                return
            own_header.block = new_header
        entry.block, entry.first_row = block, entry.start

    def next_frame(self, frame_bytes: int) -> ResponseFrame:
        """Whole blocks while they fit; a part of one only if it is larger than the frame."""
        room = limit = content_bytes(frame_bytes)
        buffers: list[SendBuffer] = []
        is_arrow = not self._within
        entries = self._next_entries(frame_bytes)
        self._load(entries, frame_bytes, wait=True)
        for entry in entries:
            if entry.concatenator and entry.deserves_excerpt:
                self._make_excerpt(entry, entry.concatenator)
            block = entry.block
            rest = block.stored_bytes - self._within
            size = min(rest, room)
            buffers += self._read(entry, size), bytes(-size % ALIGNMENT)
            is_arrow = is_arrow and size == block.size_bytes and entry.number not in self.failures
            room -= size + -size % ALIGNMENT
            self._within += size
            if size == rest:
                self._unsent.popleft()
                entry.block, self._within = Block(_SENT, *block[1:]), 0
        if not self._unsent:
            self._description = self._description or END_OF_STREAM + self._describe()
            buffers.append(piece := self._description[self._within : self._within + room])
            self._within, room = self._within + len(piece), room - len(piece)
            self.done = self._within == len(self._description)
        described = self.done * (len(self._description) - len(END_OF_STREAM))
        buffers.append(trailer(self._number, self._offset, described))
        self._offset += limit - room
        return ResponseFrame(list(filter(len, buffers)), sum(map(len, buffers)), is_arrow)

    def _read(self, entry: _Entry, size: int) -> SendBuffer:
        """The next bytes of a block. Zeros stand in for a failure, which the description has."""
        block = entry.block
        try:
            if size == block.size_bytes and entry.is_spilled:
                return block.load()  # verified, because compression parses it
            return block.stored(self._within, size)
        except ProtocolError as error:
            place = self._stored[entry.number - 1].place
            self.failures[entry.number] = f"{place} is damaged: {error.detail}"
        except SpillError as error:
            self.failures[entry.number] = str(error)
        return bytes(size)

    def _describe(self) -> bytes:
        parts = []
        for selection, entries in zip(self._selections, self._slices, strict=True):
            slices = list(map(_described, entries, selection.slices))
            failed = (self.failures.get(number) for numbers in slices for number in numbers[:2])
            lost = next(filter(None, failed), selection.lost) if self.failures else selection.lost
            lost = lost.encode(errors="backslashreplace").decode()[:REASON_LENGTH_MAX]
            parts.append(PartResponse(selection.position, slices, selection.complete, lost))
        sent = (entry.block for entry in self._entries.values())
        blocks = [
            (block.stored_bytes, block.size_bytes, block.checksum, block.rows) for block in sent
        ]
        return control.encode(Response(blocks, parts))


def _described(entry: _Entry, found: BlockSlice) -> tuple[int, int, int, int]:
    header = entry.header.number if entry.header else 0
    return entry.number, header, found.start - entry.first_row, found.stop - entry.first_row
