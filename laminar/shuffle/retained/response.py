"""A holder's response: selects blocks, and cuts them into frames without decoding them.

Invariant: a block is loaded only when its frame has room, so a stalled reader costs the holder no
more than its channel's allowance.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

import pyarrow as pa

from laminar.errors import ProtocolError, SpillError
from laminar.shuffle.buffer.blocks import END_OF_STREAM, Block, BlockSlice, Run, select
from laminar.shuffle.retained.messages import (
    ALIGNMENT,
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


def selection_of(runs: Sequence[Run], part: PartRequest) -> Selection:
    """The first slices of ``part``: at least one, if it has any."""
    slices: list[BlockSlice] = []
    seen: set[tuple[int, int]] = set()
    first = size = 0
    for position, found in select(runs, part.ranges, part.start):
        if position >= part.stop:
            break
        if size > part.bytes_max or len(slices) == SLICES_MAX:
            return Selection(first, slices, complete=False)
        first = first if slices else position
        slices.append(found)
        for block in filter(None, (found.header, found.block)):
            size += block.size_bytes * (_identity(block) not in seen)
            seen.add(_identity(block))
    return Selection(first, slices, complete=True)


def _identity(block: Block) -> tuple[int, int]:
    return id(block.place), block.offset


class ResponseFrame(NamedTuple):
    """The body of one frame."""

    buffers: list[SendBuffer]
    size: int
    is_arrow: bool
    """Whether it starts with whole, intact IPC messages, up to an end-of-stream marker."""


class ResponseWriter:
    """The frames of the response to request ``number``."""

    def __init__(self, number: int, selections: Sequence[Selection]) -> None:
        self.done = False
        self.failures: dict[int, str] = {}
        """Why blocks could not be read, by their number."""
        self._number, self._selections = number, selections
        self._blocks: list[Block] = []
        self._numbers: dict[tuple[int, int], int] = {}
        self._slices = [
            [(self._add(it.block), self._add(it.header), it.start, it.stop) for it in each.slices]
            for each in selections
        ]
        self.reads_disk = not all(isinstance(it.place, pa.Buffer) for it in self._blocks)
        self._unsent = deque(enumerate(self._blocks, 1))
        self._offset = self._within = 0
        """The position in the message, and in its next block or its description."""
        self._description = b""

    def _add(self, block: Block | None) -> int:
        if block is None:
            return 0
        number = self._numbers.setdefault(_identity(block), len(self._blocks) + 1)
        if number > len(self._blocks):
            self._blocks.append(block)
        return number

    def next_frame(self, frame_bytes: int) -> ResponseFrame:
        """Whole blocks while they fit; a part of one only if it is larger than the frame."""
        room = limit = content_bytes(frame_bytes)
        buffers: list[SendBuffer] = []
        is_arrow = not self._within
        while self._unsent:
            number, block = self._unsent[0]
            rest = block.stored_bytes - self._within
            if buffers and rest > room:
                break
            size = min(rest, room)
            buffers += self._read(number, block, size), bytes(-size % ALIGNMENT)
            is_arrow = is_arrow and size == block.size_bytes and number not in self.failures
            room -= size + -size % ALIGNMENT
            self._within += size
            if size == rest:
                self._unsent.popleft()
                self._within = 0
        if not self._unsent:
            self._description = self._description or END_OF_STREAM + self._describe()
            buffers.append(piece := self._description[self._within : self._within + room])
            self._within, room = self._within + len(piece), room - len(piece)
            self.done = self._within == len(self._description)
        described = self.done * (len(self._description) - len(END_OF_STREAM))
        buffers.append(trailer(self._number, self._offset, described))
        self._offset += limit - room
        return ResponseFrame(list(filter(len, buffers)), sum(map(len, buffers)), is_arrow)

    def _read(self, number: int, block: Block, size: int) -> SendBuffer:
        """The next bytes of ``block``. Zeros stand in for a failure, which the description has."""
        try:
            if size == block.size_bytes and not isinstance(block.place, pa.Buffer):
                return block.load()  # verified, because compression parses it
            return block.stored(self._within, size)
        except ProtocolError as error:
            self.failures[number] = f"{block.place} is damaged: {error.detail}"
        except SpillError as error:
            self.failures[number] = str(error)
        return bytes(size)

    def _describe(self) -> bytes:
        parts = []
        for selection, slices in zip(self._selections, self._slices, strict=True):
            failed = (self.failures.get(number) for each in slices for number in each[:2])
            lost = next(filter(None, failed), selection.lost) if self.failures else selection.lost
            lost = lost.encode(errors="backslashreplace").decode()[:REASON_LENGTH_MAX]
            parts.append(PartResponse(selection.position, slices, selection.complete, lost))
        blocks = [(it.stored_bytes, it.size_bytes, it.checksum, it.rows) for it in self._blocks]
        return control.encode(Response(blocks, parts))
