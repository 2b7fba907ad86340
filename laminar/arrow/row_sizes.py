"""The sizes of single rows, and slices that are bounded by them. No I/O.

The mean size of a batch's rows bounds nothing: a few images may follow a million short values.
Sizes are taken from the offsets, so no value is read, and invalid offsets give only wrong sizes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.nested_types import any_type
from laminar.partition.gather import is_view
from laminar.partition.hashing import null_mask, raw_values
from laminar.support.schema_cache import once_per_schema

Ints: TypeAlias = npt.NDArray[np.int64]

MEASURED_ROWS_MAX: Final = 1 << 17
"""The rows that are measured at a time, which bounds the memory for their sizes."""

_STRIDE_ROWS, _STRIDES_MIN = 64, 16
_SCANNED_PER_ROW_MAX: Final = 16
"""Scanning this many offsets takes about as long as looking up one row."""
_VIEW_BYTES: Final = 16
_SHORT_OFFSETS: Final = (
    pa.string(),
    pa.binary(),
    pa.list_(pa.int8()),
    pa.map_(pa.int8(), pa.int8()),
)
_LONG_OFFSETS: Final = (pa.large_string(), pa.large_binary(), pa.large_list(pa.int8()))
_OFFSET_BYTES: Final = {kind.id: 4 for kind in _SHORT_OFFSETS} | {
    kind.id: 8 for kind in _LONG_OFFSETS
}
_LIST_VIEW_IDS: Final = {pa.list_view(pa.int8()).id, pa.large_list_view(pa.int8()).id}
_VIEW_IDS: Final = _LIST_VIEW_IDS | {pa.string_view().id, pa.binary_view().id}


def row_sizes(batch: pa.RecordBatch, *, decoded: bool = False) -> Ints:
    """The bytes of each row. A dictionary's values count only if it will be ``decoded``."""
    if not len(batch):
        return np.zeros(0, np.int64)
    layout = _layout_of(batch.schema)
    rows = np.arange(len(batch) + 1)
    offsets = byte_offsets(map(batch.column, layout.others), rows, decoded=decoded)
    for position in layout.texts:
        offsets += _stored_offsets(batch.column(position))
    return np.diff(offsets) + layout.least_bytes


class _Layout(NamedTuple):
    """The columns of a schema by how they are measured. Primitive ones need no look at all."""

    least_bytes: int
    """The :func:`least_bytes` of all columns but the ``others``."""
    texts: tuple[int, ...]
    others: tuple[int, ...]


@once_per_schema
def _layout_of(schema: pa.Schema) -> _Layout:
    size_bytes, texts, others = 0, [], []
    for position, kind in enumerate(schema.types):
        if _is_flat_text(kind):
            texts.append(position)
        elif not pat.is_primitive(kind):
            others.append(position)
            continue
        size_bytes += least_bytes(kind)
    return _Layout(size_bytes, tuple(texts), tuple(others))


def _is_flat_text(kind: pa.DataType) -> bool:
    return kind.id in _OFFSET_BYTES and not kind.num_fields


def longest_value(array: Any) -> int:
    """The largest of the :func:`row_sizes` of one decoded column; 0 without rows."""
    kind = array.type
    if not len(array):
        return 0
    if pat.is_primitive(kind):
        return least_bytes(kind)
    if _is_flat_text(kind):
        offsets = _stored_offsets(array)
        return int(offsets.itemsize + (offsets[1:] - offsets[:-1]).max())
    return int(np.diff(byte_offsets([array], np.arange(len(array) + 1), decoded=True)).max())


def sizes_at(batch: pa.RecordBatch, rows: Ints) -> Ints:
    """The :func:`row_sizes` of some ``rows``, in any order, without measuring the others."""
    sizes = np.full(len(rows), sum(map(least_bytes, batch.schema.types)), np.int64)
    arrays = [array for array in batch.columns if not pat.is_primitive(array.type)]
    if arrays and len(rows):
        edges = np.append(rows, rows + 1)
        for array in arrays:
            for offsets in _variable_offsets(array, edges, decoded=False):
                sizes += offsets[len(rows) :] - offsets[: len(rows)]
    return sizes


def bytes_bound(batch: pa.RecordBatch, rows: Ints) -> int:
    """An upper bound on the sum of :func:`sizes_at`, which is much faster for flat columns."""
    longest = 0
    for index, kind in enumerate(batch.schema.types):
        if pat.is_primitive(kind) and not pat.is_null(kind):
            longest += (kind.bit_width + 7) // 8
            continue
        if not (_is_flat_text(kind) and 0 < len(batch) <= _SCANNED_PER_ROW_MAX * len(rows)):
            return int(sizes_at(batch, rows).sum())
        longest += longest_value(batch.column(index))
    return longest * len(rows)


def byte_offsets(arrays: Iterable[Any], rows: Ints, *, decoded: bool = False) -> Ints:
    """An offset for each of the ``rows``: two differ by the bytes of the rows between them."""
    offsets, width = np.zeros(len(rows), np.int64), 0
    for array in arrays:
        width += least_bytes(array.type)
        for variable in _variable_offsets(array, rows, decoded):
            offsets += variable
    return offsets + width * rows


def least_bytes(kind: Any) -> int:
    """The bytes that every value of a type takes, even a null."""
    if isinstance(kind, pa.BaseExtensionType):
        return least_bytes(kind.storage_type)
    if kind.id in _OFFSET_BYTES:
        return _OFFSET_BYTES[kind.id]
    if pat.is_fixed_size_list(kind):
        return int(kind.list_size) * least_bytes(kind.value_type)
    if pat.is_struct(kind):
        return sum(least_bytes(field.type) for field in kind)
    if kind.num_fields or pat.is_null(kind):
        return 0
    return _VIEW_BYTES if is_view(kind) else int(kind.bit_width + 7) // 8


def bounded_spans(sizes: Ints, bytes_max: int) -> Iterator[slice]:
    """Divide rows of these ``sizes`` into spans of at most ``bytes_max``, or of a single row."""
    if len(sizes) and sizes.sum() <= bytes_max:
        yield slice(0, len(sizes))
        return
    ends = np.cumsum(sizes)
    start = 0
    while start < len(sizes):
        limit = ends[start] - sizes[start] + bytes_max
        stop = max(start + 1, int(ends.searchsorted(limit, "right")))
        yield slice(start, stop)
        start = stop


def bounded_slices(
    batch: pa.RecordBatch, bytes_max: int, *, decoded: bool = False
) -> Iterator[pa.RecordBatch]:
    """The rows in slices of at most ``bytes_max``, or of a single row."""
    is_small = not decoded and _buffers_fit(batch, bytes_max)
    if len(batch) and (is_small or total_bytes(batch, decoded=decoded) <= bytes_max):
        yield batch
        return
    for start in range(0, len(batch), MEASURED_ROWS_MAX):
        window = batch.slice(start, MEASURED_ROWS_MAX)
        edges, offsets = cut_points(window, bytes_max, decoded=decoded)
        for span in bounded_spans(np.diff(offsets), bytes_max):
            yield window[edges[span.start] : edges[span.stop]]


def cut_points(
    batch: pa.RecordBatch, bytes_max: int, *, decoded: bool = False
) -> tuple[Ints, Ints]:
    """Rows, from 0 to the length, at which to cut parts of ``bytes_max``; and their byte offsets.

    These are all rows, unless they are so narrow that measuring a few is precise enough.
    """
    edges = np.append(np.arange(0, len(batch), _STRIDE_ROWS), len(batch))
    offsets = byte_offsets(batch.columns, edges, decoded=decoded)
    if np.diff(offsets).max(initial=0) * _STRIDES_MIN <= bytes_max:
        return edges, offsets
    edges = np.arange(len(batch) + 1)
    return edges, byte_offsets(batch.columns, edges, decoded=decoded)


def total_bytes(batch: pa.RecordBatch, *, decoded: bool = False) -> int:
    """The sum of :func:`row_sizes`."""
    start, stop = byte_offsets(batch.columns, np.array([0, len(batch)]), decoded=decoded)
    return int(stop - start)


def _buffers_fit(batch: pa.RecordBatch, bytes_max: int) -> bool:
    """A cheaper check than measuring rows. Views are excluded: many may share one value."""
    return batch.get_total_buffer_size() <= bytes_max and not _has_shared_values(batch.schema)


@once_per_schema
def _has_shared_values(schema: pa.Schema) -> bool:
    return any(any_type(kind, _shares_values) for kind in schema.types)


def _shares_values(kind: pa.DataType) -> bool:
    return kind.id in _VIEW_IDS


def _variable_offsets(array: Any, rows: Ints, decoded: bool) -> Iterator[Any]:
    """The terms of :func:`byte_offsets` besides :func:`least_bytes`."""
    kind = array.type
    if not len(array):
        return
    if isinstance(kind, pa.BaseExtensionType):
        yield from _variable_offsets(array.storage, rows, decoded)
    elif kind.id in _OFFSET_BYTES:
        items = _stored_offsets(array).take(rows, mode="clip")
        if kind.num_fields:
            items = byte_offsets([array.values], items.astype(np.int64), decoded=decoded)
        yield items
    elif pat.is_fixed_size_list(kind):
        yield from _variable_offsets(array.values, (rows + array.offset) * kind.list_size, decoded)
    elif pat.is_struct(kind):
        for index in range(kind.num_fields):
            yield from _variable_offsets(array.field(index), rows, decoded)
    elif _shares_values(kind) or (decoded and pat.is_dictionary(kind)):
        # The values of a sliced list are those of its parent: measure only the ones in use.
        first, last = np.clip([rows.min(), rows.max()], 0, len(array)).tolist()
        ends = np.cumsum(_referenced_bytes(array[first:last], decoded), dtype=np.int64)
        yield np.append(0, ends).take(rows - first, mode="clip")
    elif kind.num_fields:  # unions and runs: their rows share values in any order
        yield rows * array.get_total_buffer_size() // len(array)


def _stored_offsets(array: Any) -> Any:
    width = _OFFSET_BYTES[array.type.id]
    return np.frombuffer(array.buffers()[1], f"i{width}", len(array) + 1, array.offset * width)


def _referenced_bytes(array: Any, decoded: bool) -> Any:
    """The size of the value that each view or dictionary index refers to."""
    if not len(array):
        return np.zeros(0, np.int64)
    if is_view(array.type):
        sizes = raw_values(array, np.int32, 4)[::4]
    elif array.type.id in _LIST_VIEW_IDS:
        width = array.offsets.type.byte_width
        starts = raw_values(array.offsets, f"i{width}").astype(np.int64)
        edges = np.append(starts, starts + raw_values(array.sizes, f"i{width}"))
        offsets = byte_offsets([array.values], edges, decoded=decoded)
        sizes = 2 * width + offsets[len(array) :] - offsets[: len(array)]
    else:
        entries = np.arange(len(array.dictionary) + 2)  # one more, since there may be none
        of_entries = np.diff(byte_offsets([array.dictionary], entries, decoded=True))
        indices = raw_values(array.indices, f"u{array.type.bit_width // 8}")
        sizes = of_entries.take(indices.astype(np.intp), mode="clip")
    return np.where(null_mask(array), 0, sizes) if array.null_count else sizes
