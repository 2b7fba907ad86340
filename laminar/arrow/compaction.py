"""Compaction: detaches sliced batches from the buffers of their parents.

A slice of an Arrow array shares its parent's buffers. The IPC writer omits the data outside the
slice, with exceptions: views and list views keep all of the parent's data, dense unions their
children, and empty slices all offsets. A slice also keeps its whole parent in memory.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.nested_types import any_type, physical_children
from laminar.partition.gather import (
    compact,
    gather,
    gather_rows,
    has_plain_columns,
    is_loose_view,
    is_plain,
    is_view,
    no_rows,
    used_items,
)
from laminar.support.schema_cache import once_per_schema

SLACK_BYTES: Final = 4096
"""Bytes that a column may retain beyond a multiple of its own size before it is copied."""

PINNED_TIMES_MAX: Final = 4
"""The multiple of its size that a column may retain, so a few nodes' parts can share a buffer."""

_SMALL_BYTES: Final = 64


def trim(batch: pa.RecordBatch, columns: Iterable[int] | None = None) -> pa.RecordBatch:
    """Rewrite the columns of ``batch`` that would be serialized with more than their own rows.

    ``columns`` are the indices of those that :func:`may_need_trimming`, computed if omitted.
    Returns ``batch`` itself if there is nothing to trim.
    """
    for index in columns_to_trim(batch.schema) if columns is None else columns:
        column = batch.column(index)
        rewritten = _trimmed(column)
        if rewritten is not column:
            batch = batch.set_column(index, batch.schema.field(index), rewritten)
    return batch


def _trimmed(column: pa.Array[Any]) -> pa.Array[Any]:
    if is_view(column.type) and len(column):
        return compact(column)
    return gather(column, np.arange(len(column))) if _needs_trimming(column) else column


def unpin(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Copy the columns of ``batch`` that retain more than a few times their own size.

    A dictionary that a column refers to is shared, not copied.
    """
    if batch.num_rows and batch.num_columns and has_plain_columns(batch.schema):
        held = sum(roots_of(batch.to_struct_array().buffers()).values())
        if held <= PINNED_TIMES_MAX * pa.ipc.get_record_batch_size(batch) + SLACK_BYTES:
            return batch
        return gather_rows(batch, np.arange(batch.num_rows))
    for index, field in enumerate(batch.schema):
        column = batch.column(index)
        held = sum(roots_of(column.buffers()).values())
        if held > SLACK_BYTES and held > PINNED_TIMES_MAX * _own_bytes(column) + SLACK_BYTES:
            batch = batch.set_column(index, field, copied_array(column))
    return batch


def with_own_views(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Copy the columns that have views, whose values gathering leaves in their source's memory."""
    for index in _columns_with_views(batch.schema):
        batch = batch.set_column(
            index, batch.schema.field(index), copied_array(batch.column(index))
        )
    return batch


@once_per_schema
def _columns_with_views(schema: pa.Schema) -> tuple[int, ...]:
    return tuple(index for index, kind in enumerate(schema.types) if any_type(kind, is_view))


def roots_of(buffers: Iterable[pa.Buffer | None]) -> dict[int, int]:
    """The size, by address, of each allocation that ``buffers`` keep alive."""
    roots = {}
    for buffer in buffers:
        if (root := buffer) is not None:
            while (parent := root.parent) is not None:
                root = parent
            roots[root.address] = root.size
    return roots


def _own_bytes(column: pa.Array[Any]) -> int:
    if not may_need_trimming(column.type) and not pat.is_dictionary(column.type):
        return int(column.nbytes)
    alone = trim(pa.RecordBatch.from_arrays([column], [""]))
    return int(pa.ipc.get_record_batch_size(alone))


def to_ipc_stream(parts: Sequence[pa.RecordBatch | pa.Table]) -> pa.Buffer:
    """Copy one or more ``parts`` with the same schema into a complete IPC stream."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, parts[0].schema) as writer:
        for part in parts:
            writer.write(part)
    return sink.getvalue()


def _copied_buffer(buffer: pa.Buffer | None) -> pa.Buffer:
    copy = pa.allocate_buffer(buffer.size if buffer else 0)
    memoryview(copy).cast("B")[:] = memoryview(buffer or b"").cast("B")
    return copy


def with_own_values(views: pa.Array[Any]) -> pa.Array[Any]:
    """A view array whose long values are in buffers of their own. Those may be part of a batch."""
    packed = compact(views)
    validity, references, *data = packed.buffers()
    if packed is not views or not data:
        return packed
    buffers = [validity, references, *map(_copied_buffer, data)]
    return pa.Array.from_buffers(views.type, len(views), buffers, views.null_count, views.offset)


def copied_array(column: pa.Array[Any]) -> pa.Array[Any]:
    """The values of ``column`` in buffers that keep no other memory alive."""
    if len(column) == 0:
        return no_rows(column.type)
    if is_plain(column.type):
        return gather(column, np.arange(len(column)))
    if is_view(column.type):
        return with_own_values(gather(column, np.arange(len(column))))
    # Gathering a nested array may still share the data buffers of views, so copy through IPC.
    schema = pa.schema([pa.field("", column.type)])
    stream = to_ipc_stream([trim(pa.RecordBatch.from_arrays([column], schema=schema))])
    stream = _copied_buffer(stream)  # its allocation has up to twice its size
    copy: pa.Array[Any] = pa.ipc.open_stream(stream).read_next_batch().column(0)
    if copy.type == column.type:
        return copy
    # An extension type that is not registered comes back as its storage.
    if isinstance(column.type, pa.ExtensionType) and copy.type == column.type.storage_type:
        return pa.ExtensionArray.from_storage(column.type, copy)
    return gather(column, np.arange(len(column)))


@once_per_schema
def columns_to_trim(schema: pa.Schema) -> tuple[int, ...]:
    """The columns of ``schema`` that :func:`trim` must look at."""
    return tuple(index for index, kind in enumerate(schema.types) if may_need_trimming(kind))


def may_need_trimming(kind: pa.DataType) -> bool:
    """Whether slices of ``kind`` with rows may be written with more than those rows."""
    if isinstance(kind, pa.BaseExtensionType):
        return may_need_trimming(kind.storage_type)
    if pat.is_fixed_size_list(kind) and pat.is_primitive(kind.field(0).type):
        return False  # vectors are common, and looking into each slice costs more than encoding it
    return is_view(kind) or (kind.num_fields > 0 and not pat.is_dictionary(kind))


def _needs_trimming(array: Any) -> bool:
    """Whether ``array`` would be written with clearly more than its rows refer to."""
    kind = array.type
    if isinstance(kind, pa.BaseExtensionType):
        return _needs_trimming(array.storage)
    if len(array) == 0:
        held = 0 if pat.is_dictionary(kind) else array.get_total_buffer_size()
        return bool(held > _SMALL_BYTES)
    if not may_need_trimming(kind):
        return False
    if is_view(kind):
        return is_loose_view(array)
    if pat.is_list_view(kind) or pat.is_large_list_view(kind):
        items = array.values
        return int(used_items(array).sum()) * 10 < len(items) * 9 or _needs_trimming(items)
    if pat.is_union(kind) and kind.mode == "dense":
        children = physical_children(array)
        return sum(map(len, children)) > len(array) or any(map(_needs_trimming, children))
    return any(map(_needs_trimming, _children(array)))


def _children(array: Any) -> list[Any]:
    """The child arrays of ``array``, sliced to the range that its rows refer to."""
    kind = array.type
    if pat.is_fixed_size_list(kind):
        size = kind.list_size
        return [array.values.slice(array.offset * size, len(array) * size)]
    if pat.is_run_end_encoded(kind):
        return [array.values.slice(array.find_physical_offset(), array.find_physical_length())]
    if pat.is_struct(kind) or pat.is_union(kind):
        return physical_children(array)
    offsets = array.offsets
    first = offsets[0].as_py()
    return [array.values.slice(first, offsets[-1].as_py() - first)]
