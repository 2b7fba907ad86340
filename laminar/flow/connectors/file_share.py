"""Reads one worker's share of ``flow.files``, and bounds the event times of its unread rows.

The bounds come from the statistics of the files. A large share without them is read twice, because
it would otherwise keep all of its windows in memory.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Mapping, Sequence
from typing import NamedTuple

import pyarrow as pa

from laminar.flow.connectors.source_context import READING
from laminar.flow.connectors.sources import EventTimes, FolderItem, Item
from laminar.flow.connectors.time_index import HELD_BYTES_MAX, TimeIndex
from laminar.flow.operators.times import BEGIN_OF_TIME
from laminar.io.read.plan import Split
from laminar.io.read.readers import Reader
from laminar.state.snapshot import Json


class _Unread(NamedTuple):
    number: int
    lane: str
    done: int
    """The rows of the piece that were read before."""


class FileShare:
    """The pieces of the lanes in ``positions``. A position is a piece and a row offset in it."""

    def __init__(
        self,
        reader: Reader,
        pieces: Sequence[Sequence[Split]],
        lanes: int,
        positions: Mapping[str, Json],
    ) -> None:
        self._reader, self._pieces, self._positions = reader, pieces, positions
        self._unread: list[_Unread] = []
        for number in range(len(pieces)):
            if (lane := str(number % lanes)) in positions:
                begun, rows = positions[lane] or (0, 0)
                if number >= begun:
                    self._unread.append(_Unread(number, lane, rows if number == begun else 0))

    def items(self, earliest: Sequence[int | None]) -> Iterator[Item]:
        """The unread rows. ``earliest`` has the known bound of each piece, or is empty."""
        context = READING.get()
        times = context.event_times if context else None
        index = None if times is None else (yield from self._index(earliest, times))
        for piece in self._unread:
            for done, batch in self._batches(piece):
                item = piece.lane, [piece.number, done], batch
                if index is None:
                    yield item
                else:
                    yield FolderItem.of(item, index.after({"piece": piece.number, "rows": done}))

    def _batches(self, piece: _Unread) -> Iterator[tuple[int, pa.RecordBatch]]:
        done = 0
        for batch in self._reader.batches(*self._pieces[piece.number]):
            start, done = done, done + batch.num_rows
            if done > max(start, piece.done):
                yield done, batch.slice(max(0, piece.done - start))

    def _index(
        self, earliest: Sequence[int | None], times: EventTimes
    ) -> Generator[Item, None, TimeIndex]:
        """The items have no rows, and only let the runtime stop this."""
        splits = (split for piece in self._unread for split in self._pieces[piece.number])
        is_small = sum(split.size_bytes for split in splits) <= HELD_BYTES_MAX
        parts = []
        for piece in self._unread:
            bound = earliest[piece.number] if earliest else None
            if bound is not None or is_small:
                parts.append((piece.number + 1, 0, BEGIN_OF_TIME if bound is None else bound))
                continue
            for done, batch in self._batches(piece):
                parts.append((piece.number, done, times.earliest(batch)))
                unchanged = piece.lane, self._positions[piece.lane], batch.slice(0, 0)
                yield FolderItem.of(unchanged, BEGIN_OF_TIME)
        return TimeIndex(parts)
