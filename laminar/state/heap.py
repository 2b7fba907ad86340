"""Append-only heap for values of any Arrow type, addressed by position.

It consists of immutable chunks, so a snapshot only references them. Chunk sizes decrease
geometrically, so there are few chunks and a value is copied a logarithmic number of times. Position
0 is null.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from laminar.arrow.compaction import copied_array
from laminar.arrow.nested_types import any_type
from laminar.partition.gather import gather, is_view, null_row

Positions = npt.NDArray[np.int64]

SLACK_BYTES: Final = 16 << 20
"""A heap of up to this size is not worth compacting."""


class Heap:
    """Values by position."""

    def __init__(self, kind: pa.DataType) -> None:
        self._chunks = [null_row(kind)]
        self._count = 1
        self._has_views = any_type(kind, is_view)

    def append(self, values: pa.Array[Any]) -> Positions:
        """Append ``values``, and return their positions."""
        first = self._count
        self._count += len(values)
        # Copy, because ``values`` may be a small slice of a large buffer.
        self._chunks.append(
            copied_array(values) if self._has_views else gather(values, np.arange(len(values)))
        )
        while len(self._chunks) > 2 and len(self._chunks[-2]) < 2 * len(self._chunks[-1]):
            last = self._chunks.pop()
            self._chunks[-1] = pa.concat_arrays([self._chunks[-1], last])
        return np.arange(first, self._count)

    def frozen(self, positions: Positions) -> Callable[[], pa.Array[Any]]:
        """A function that returns the values which are at ``positions`` now."""
        return partial(_gather, tuple(self._chunks), positions)

    def is_loose(self, used: int) -> bool:
        """Whether the heap is large and more than half garbage, given ``used`` live values."""
        return self._count > 2 * used + 1 and self.nbytes > SLACK_BYTES

    @property
    def nbytes(self) -> int:
        """The size of all values, including garbage."""
        return sum(chunk.get_total_buffer_size() for chunk in self._chunks)

    def compact(self, positions: Positions) -> Positions:
        """Keep only the values at ``positions``, and return their new positions."""
        kept = _gather(self._chunks, positions)
        self._chunks = [self._chunks[0].slice(0, 1), kept]
        self._count = 1 + len(kept)
        return np.arange(1, self._count)


def _gather(chunks: Sequence[pa.Array[Any]], positions: Positions) -> pa.Array[Any]:
    """Copy the values at ``positions``, in that order, into a new array."""
    starts = np.cumsum([0, *map(len, chunks)])
    chunk_of = np.searchsorted(starts, positions, "right") - 1
    order, parts = [], []
    for number, chunk in enumerate(chunks):
        here = np.flatnonzero(chunk_of == number)
        if len(here) == len(positions):
            return gather(chunk, positions - starts[number])
        if len(here):
            order.append(here)
            parts.append(gather(chunk, positions[here] - starts[number]))
    back = np.empty(len(positions), np.int64)
    back[np.concatenate(order)] = np.arange(len(positions))
    return gather(pa.concat_arrays(parts), back)
