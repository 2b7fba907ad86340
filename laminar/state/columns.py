"""Columns of keyed state: one value per slot, updated in place.

A column is an array with one fixed-width cell per slot. Fixed-width values are stored in the cell.
Strings and binaries are stored as Arrow views: inline if short, otherwise as a reference to a
block. For any other type, the cell holds a position in a heap.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, Protocol, TypeAlias

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.compaction import copied_array, with_own_values
from laminar.arrow.nested_types import any_type
from laminar.partition.equality import equal_values
from laminar.partition.gather import (
    bitmap_of,
    buffer_of,
    compact,
    gather,
    is_view,
    null_row,
    valid_rows,
)
from laminar.partition.hashing import raw_values
from laminar.state.index import Slots

Flags: TypeAlias = npt.NDArray[np.bool_]
SLACK_BYTES: Final = 16 << 20
"""Values outside of cells are not worth compacting up to this size."""
_BLOCKS_MAX: Final = 1024
_SHORT_BYTES_MAX: Final = 12  # a view inlines up to this; longer ones hold a block and offset

Frozen: TypeAlias = Callable[[], "pa.Array[Any]"]
"""Returns an array whose content is already fixed; callable at any time, from any thread."""


class Column(Protocol):
    """The values of one column by slot."""

    cell_bytes: int

    @property
    def outside_bytes(self) -> int:
        """The size of the values that are not in cells."""

    def resize(self, capacity: int) -> None:
        """Resize to ``capacity`` slots."""

    def set(self, slots: Slots, values: pa.Array[Any]) -> None:
        """Put ``values`` into ``slots``. If a slot is repeated, its last value wins."""

    def get(self, slots: Slots) -> pa.Array[Any]:
        """The values in ``slots``; null for -1."""

    def first(self, count: int) -> pa.Array[Any]:
        """The values of the first ``count`` slots, even free ones; valid until the next change."""

    def frozen(self, slots: Slots) -> Frozen:
        """A snapshot of what :meth:`get` returns now."""

    def same(self, slots: Slots, values: pa.Array[Any]) -> Flags:
        """Compare the values in ``slots`` with ``values``, element-wise."""

    def is_loose(self, used: int) -> bool:
        """Whether the column needs compaction, given ``used`` live slots."""

    def compact(self, slots: Slots) -> None:
        """Discard everything except the values of ``slots``."""


def column_of(kind: pa.DataType) -> Column:
    """An empty column for values of ``kind``."""
    dtype = _cell_type(kind)
    if dtype is not None:
        return FixedColumn(kind, dtype)
    view = view_type(kind)
    return HeapColumn(kind) if view is None else TextColumn(kind, view)


def view_type(kind: Any) -> pa.DataType | None:
    """The view type for any layout of text or bytes; None for other types."""
    if pat.is_string(kind) or pat.is_large_string(kind) or pat.is_string_view(kind):
        return pa.string_view()
    if pat.is_binary(kind) or pat.is_large_binary(kind) or pat.is_binary_view(kind):
        return pa.binary_view()
    return None


def cast_columns(
    columns: Sequence[pa.Array[Any]], kinds: Sequence[pa.DataType]
) -> list[pa.Array[Any]]:
    """Cast each column to the type at its position. ``kinds`` may have further types."""
    pairs = zip(columns, kinds, strict=False)
    return [column if column.type == kind else column.cast(kind) for column, kind in pairs]


def _cell_type(kind: Any) -> np.dtype[Any] | None:
    """The NumPy type of a ``kind`` cell; ``None`` unless ``kind`` has a fixed width."""
    if pat.is_boolean(kind):
        return np.dtype(np.uint8)
    if pat.is_floating(kind):
        return np.dtype(f"f{kind.bit_width // 8}")
    if pat.is_primitive(kind) or pat.is_decimal(kind) or pat.is_fixed_size_binary(kind):
        width = kind.bit_width // 8
        if width:
            return np.dtype(f"u{width}" if width in (1, 2, 4, 8) else f"V{width}")
    return None


class FixedColumn:
    """A :class:`Column` of values of fixed width."""

    def __init__(self, kind: pa.DataType, dtype: np.dtype[Any]) -> None:
        self._kind = kind
        self._boolean = pat.is_boolean(kind)
        self._cells = np.zeros(0, dtype)
        self._valid: Flags | None = None  # allocated on the first null
        self.cell_bytes, self.outside_bytes = dtype.itemsize, 0

    def resize(self, capacity: int) -> None:
        """See :class:`Column`."""
        self._cells = resized(self._cells, capacity)
        if self._valid is not None:
            self._valid = resized(self._valid, capacity)

    def set(self, slots: Slots, values: pa.Array[Any]) -> None:
        """See :class:`Column`."""
        self._cells[slots] = self._raw(values)
        if values.null_count:
            if self._valid is None:
                self._valid = np.ones(len(self._cells), np.bool_)
            self._valid[slots] = valid_rows(values)
        elif self._valid is not None:
            self._valid[slots] = True

    def get(self, slots: Slots) -> pa.Array[Any]:
        """See :class:`Column`."""
        if not len(self._cells):
            return gather(null_row(self._kind), np.zeros(len(slots), np.int64))
        there = slots >= 0
        if self._valid is not None:
            there &= self._valid.take(slots)
        return self._array(self._cells.take(slots), there)

    def first(self, count: int) -> pa.Array[Any]:
        """See :class:`Column`."""
        valid = np.ones(count, np.bool_) if self._valid is None else self._valid[:count]
        return self._array(self._cells[:count], valid)

    def frozen(self, slots: Slots) -> Frozen:
        """See :class:`Column`."""
        values = self.get(slots)
        return lambda: values

    def same(self, slots: Slots, values: pa.Array[Any]) -> Flags:
        """See :class:`Column`."""
        cells, others = self._cells.take(slots), self._raw(values)
        same: Flags = cells == others
        if cells.dtype.kind == "f":
            same |= np.isnan(cells) & np.isnan(others)
        if self._valid is not None or values.null_count:
            valid = True if self._valid is None else self._valid.take(slots)
            others_valid = valid_rows(values)
            same = np.where(others_valid & valid, same, others_valid == valid)
        return same

    def is_loose(self, used: int) -> bool:
        """See :class:`Column`."""
        return False

    def compact(self, slots: Slots) -> None:
        """See :class:`Column`."""

    def _raw(self, values: Any) -> npt.NDArray[Any]:
        if self._boolean:
            values = values.cast(pa.uint8())
        return raw_values(values, self._cells.dtype)

    def _array(self, cells: npt.NDArray[Any], valid: Flags) -> pa.Array[Any]:
        data = bitmap_of(cells != 0) if self._boolean else buffer_of(cells)
        validity = None if valid.all() else bitmap_of(valid)
        array: pa.Array[Any] = pa.Array.from_buffers(self._kind, len(cells), [validity, data])
        return array


class TextColumn(FixedColumn):
    """A :class:`Column` of variable-length strings or binaries; long values are kept in blocks."""

    def __init__(self, kind: pa.DataType, view: pa.DataType) -> None:
        super().__init__(view, np.dtype("V16"))
        self._declared_type = kind
        self._blocks: list[pa.Buffer] = []
        self._long = 0  # number of values written to the blocks

    def set(self, slots: Slots, values: pa.Array[Any]) -> None:
        """See :class:`Column`."""
        self._set_views(slots, with_own_values(values.cast(self._kind)))

    def _set_views(self, slots: Slots, views: Any) -> None:
        valid = valid_rows(views)
        words = self._raw(views).view(np.int32).reshape(-1, 4).copy()
        words[~valid] = 0
        long = words[:, 0] > _SHORT_BYTES_MAX
        count = int(np.count_nonzero(long))
        if count:
            words[long, 2] += len(self._blocks)
            self._blocks += views.buffers()[2:]
            self._long += count
            self.outside_bytes += sum(map(len, views.buffers()[2:]))
        validity = bitmap_of(valid) if views.null_count else None
        bare = pa.Array.from_buffers(self._kind, len(views), [validity, buffer_of(words)])
        super().set(slots, bare)

    def get(self, slots: Slots) -> pa.Array[Any]:
        """See :class:`Column`."""
        views: Any = super().get(slots)
        keeps_views = self._declared_type == self._kind
        return compact(views) if keeps_views else views.cast(self._declared_type)

    def first(self, count: int) -> pa.Array[Any]:
        """See :class:`Column`."""
        return super().first(count).cast(self._declared_type)

    def frozen(self, slots: Slots) -> Frozen:
        """See :class:`Column`; returns views, which can hold more data than a string array."""
        values = super().get(slots)
        return lambda: values

    def same(self, slots: Slots, values: pa.Array[Any]) -> Flags:
        """See :class:`Column`."""
        return equal_values(super().get(slots), values.cast(self._kind))

    def is_loose(self, used: int) -> bool:
        """See :class:`Column`."""
        if len(self._blocks) > _BLOCKS_MAX:
            return True
        return self._long > 2 * used and self.outside_bytes > SLACK_BYTES

    def compact(self, slots: Slots) -> None:
        """See :class:`Column`."""
        large = pa.large_string() if pat.is_string_view(self._kind) else pa.large_binary()
        kept = super().get(slots).cast(large)
        self._cells[:] = np.zeros(1, self._cells.dtype)  # free slots refer to nothing
        self._blocks, self._long, self.outside_bytes = [], 0, 0
        self._set_views(slots, compact(kept.cast(self._kind)))

    def _array(self, cells: npt.NDArray[Any], valid: Flags) -> pa.Array[Any]:
        validity = None if valid.all() else bitmap_of(valid)
        buffers = [validity, buffer_of(cells), *self._blocks]
        array: pa.Array[Any] = pa.Array.from_buffers(self._kind, len(cells), buffers)
        return array


class HeapColumn:
    """A :class:`Column` of any other values. A cell holds a position in an append-only heap.

    The heap consists of immutable chunks, so a snapshot only references them. Chunk sizes decrease
    geometrically, so there are few chunks and a value is copied a logarithmic number of times.
    Position 0 is null.
    """

    def __init__(self, kind: pa.DataType) -> None:
        self._chunks = [null_row(kind)]
        self._count = 1  # number of values in the heap, including garbage
        self._has_views = any_type(kind, is_view)
        self._cells = np.zeros(0, np.int64)
        self.cell_bytes = self._cells.itemsize

    @property
    def outside_bytes(self) -> int:
        """See :class:`Column`."""
        return sum(chunk.get_total_buffer_size() for chunk in self._chunks)

    def resize(self, capacity: int) -> None:
        """See :class:`Column`."""
        self._cells = resized(self._cells, capacity)

    def set(self, slots: Slots, values: pa.Array[Any]) -> None:
        """See :class:`Column`."""
        # Copy, because ``values`` may be a small slice of a large buffer.
        self._chunks.append(
            copied_array(values) if self._has_views else gather(values, np.arange(len(values)))
        )
        while len(self._chunks) > 2 and len(self._chunks[-2]) < 2 * len(self._chunks[-1]):
            last = self._chunks.pop()
            self._chunks[-1] = pa.concat_arrays([self._chunks[-1], last])
        self._cells[slots] = np.arange(self._count, self._count + len(values))
        self._count += len(values)

    def get(self, slots: Slots) -> pa.Array[Any]:
        """See :class:`Column`."""
        return self.frozen(slots)()

    def first(self, count: int) -> pa.Array[Any]:
        """See :class:`Column`."""
        return self.get(np.arange(count))

    def frozen(self, slots: Slots) -> Frozen:
        """See :class:`Column`."""
        if not len(self._cells):
            return partial(_gather, tuple(self._chunks), np.zeros(len(slots), np.int64))
        positions = np.where(slots >= 0, self._cells.take(slots), 0)
        return partial(_gather, tuple(self._chunks), positions)

    def same(self, slots: Slots, values: pa.Array[Any]) -> Flags:
        """See :class:`Column`."""
        return equal_values(self.get(slots), values)

    def is_loose(self, used: int) -> bool:
        """Whether the heap is large and more than half garbage."""
        return self._count > 2 * used + 1 and self.outside_bytes > SLACK_BYTES

    def compact(self, slots: Slots) -> None:
        """See :class:`Column`."""
        self._chunks = [self._chunks[0].slice(0, 1), _gather(self._chunks, self._cells[slots])]
        self._count = 1 + len(slots)
        self._cells[:] = 0  # free slots refer to nothing
        self._cells[slots] = np.arange(1, self._count)


def _gather(chunks: Sequence[pa.Array[Any]], positions: npt.NDArray[np.int64]) -> pa.Array[Any]:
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


def resized(array: npt.NDArray[Any], capacity: int) -> npt.NDArray[Any]:
    """A copy of ``array``, zero-padded or truncated to ``capacity``."""
    larger = np.zeros(capacity, array.dtype)
    kept = min(capacity, len(array))
    larger[:kept] = array[:kept]
    return larger
