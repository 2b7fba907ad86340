"""Gathers rows from Arrow arrays of any layout into buffers that hold only those rows.

pyarrow's own ``take`` does most of it. It has no kernel for views (``string_view``,
``binary_view``) and run-end-encoded arrays, alone or nested, and for list views it keeps all
items of the source alive; those are rebuilt here. The type of an array, with the metadata
and nullability of the fields inside, never changes.

A view array has 16 bytes per row: values of up to 12 bytes are inline, and longer ones reference
shared data buffers. Gathering moves the 16 bytes; :func:`compact` then drops the unreferenced data,
which would otherwise be sent with every slice.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from itertools import pairwise
from typing import Any, Final, TypeAlias

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.types as pat

from laminar.support.schema_cache import once_per_schema

Positions: TypeAlias = npt.NDArray[np.int64]

_VIEW_BYTES: Final = 16
_VIEW_INLINE_BYTES_MAX: Final = 12
_INT32_MAX: Final = 2**31 - 1

# Resolved once: for a small part, that takes as long as the copy, and holds the GIL.
_TAKE: Final[Any] = pc.get_function("take")
_UNCHECKED: Final = pc.TakeOptions(boundscheck=False)
_arrow_type: Final = cache(pa.from_numpy_dtype)


def gather(array: pa.Array[Any], positions: Positions) -> pa.Array[Any]:
    """The rows of ``array`` at ``positions``, in that order, in buffers of their own.

    ``positions`` are ``0 … len(array) - 1``, repeats allowed; they are not checked.
    A dictionary is shared, not copied.
    """
    if len(array) == 0:  # its buffers may be missing, which not all of pyarrow expects
        return array if pat.is_dictionary(array.type) else no_rows(array.type)
    if is_plain(array.type):
        taken: pa.Array[Any] = _take(array, positions)
        return taken
    if is_view(array.type):
        return compact(_take_views(array, positions))
    return _gather_nested(array, positions)


def gather_rows(batch: pa.RecordBatch, positions: Positions) -> pa.RecordBatch:
    """The rows of ``batch`` at ``positions``; see :func:`gather`."""
    if batch.num_columns and has_plain_columns(batch.schema):
        taken: pa.RecordBatch = _take(batch, positions)
        return taken
    columns = [gather(column, positions) for column in batch.columns]
    return pa.RecordBatch.from_arrays(columns, schema=batch.schema)


@once_per_schema
def has_plain_columns(schema: pa.Schema) -> bool:
    """Whether the type of every column :func:`is_plain`."""
    return all(map(is_plain, schema.types))


def gather_parts(
    array: pa.Array[Any], positions: Positions, cuts: Sequence[int]
) -> list[pa.Array[Any]]:
    """The rows at ``positions[cuts[i] : cuts[i + 1]]`` for each ``i``.

    The parts are slices of one gathered array if a slice serializes only its own rows, and separate
    arrays otherwise.
    """
    if is_plain(array.type):
        taken = gather(array, positions)
        return [taken.slice(start, stop - start) for start, stop in pairwise(cuts)]
    if is_view(array.type):
        return _view_parts(_take_views(array, positions), cuts)
    return [gather(array, positions[start:stop]) for start, stop in pairwise(cuts)]


def is_view(kind: pa.DataType) -> bool:
    """Whether ``kind`` is ``string_view`` or ``binary_view``."""
    return pat.is_string_view(kind) or pat.is_binary_view(kind)


def is_plain(kind: pa.DataType) -> bool:
    """Whether pyarrow's ``take`` supports ``kind`` and copies the result into new buffers."""
    if isinstance(kind, pa.BaseExtensionType):
        return is_plain(kind.storage_type)
    if is_view(kind) or pat.is_run_end_encoded(kind):
        return False
    if pat.is_list_view(kind) or pat.is_large_list_view(kind) or _is_matrix(kind):
        return False
    inner: Any = kind
    return all(is_plain(inner.field(index).type) for index in range(kind.num_fields))


def _is_matrix(kind: Any) -> bool:
    """Whether ``kind`` nests fixed-size lists: pyarrow takes the wrong rows from their slices."""
    return pat.is_fixed_size_list(kind) and pat.is_fixed_size_list(_storage(kind.value_type))


def _has_matrix(kind: Any) -> bool:
    kind = _storage(kind)
    return _is_matrix(kind) or any(_has_matrix(kind.field(n).type) for n in range(kind.num_fields))


def _storage(kind: Any) -> Any:
    return _storage(kind.storage_type) if isinstance(kind, pa.BaseExtensionType) else kind


def value_type(kind: Any) -> Any:
    """The type of the values of ``kind``, without any extension, dictionary or run-end encoding."""
    kind = _storage(kind)
    return value_type(kind.value_type) if is_encoded(kind) else kind


def is_encoded(kind: pa.DataType) -> bool:
    """Whether ``kind`` is a dictionary or run-end encoded type."""
    return pat.is_dictionary(kind) or pat.is_run_end_encoded(kind)


def filter_rows(batch: pa.RecordBatch, condition: Any) -> pa.RecordBatch:
    """``batch.filter(condition)``, which is wrong for slices of nested fixed-size lists."""
    if any(map(_has_matrix, batch.schema.types)):
        batch = gather_rows(batch, np.arange(batch.num_rows))  # a copy has no offsets
    return batch.filter(condition)


def compact(array: pa.Array[Any]) -> pa.Array[Any]:
    """Drop the unreferenced data of a view array; return it unchanged if there is little."""
    return _packed(array) if is_loose_view(array) else array


def is_loose_view(array: pa.Array[Any]) -> bool:
    """Whether a view array's data buffers are over 10% larger than the sum of its values."""
    data = array.buffers()[2:]
    if not data:
        return False
    held = sum(buffer.size for buffer in data if buffer is not None)
    return held * 10 > value_bytes(array) * 11  # a smaller saving is not worth a copy


def unused_view_bytes(array: pa.Array[Any]) -> int:
    """By how much a view array's data buffers are larger than the sum of its values."""
    held = sum(buffer.size for buffer in array.buffers()[2:] if buffer is not None)
    return held and held - value_bytes(array)


def used_items(array: Any) -> npt.NDArray[np.bool_]:
    """Which items of a list view array any of its rows refers to: ``bool[len(values)]``."""
    starts, lengths = list_view_ranges(array)
    # Ranges may overlap: an item is used where more of them have begun than ended.
    depth = np.zeros(len(array.values) + 1, np.int64)
    np.add.at(depth, starts, 1)
    np.subtract.at(depth, starts + lengths, 1)
    used: npt.NDArray[np.bool_] = np.cumsum(depth)[:-1] > 0
    return used


def list_view_ranges(array: Any) -> tuple[Positions, Positions]:
    """The start offset and item count of each row; a null has no items."""
    starts = array.offsets.to_numpy().astype(np.int64)
    lengths = array.sizes.to_numpy().astype(np.int64)
    if array.null_count:  # offsets and sizes of a null mean nothing
        nulls = ~valid_rows(array)
        starts[nulls] = lengths[nulls] = 0
    return starts, lengths


def no_rows(kind: Any) -> pa.Array[Any]:
    """An empty array of ``kind`` with minimal buffers.

    Avoids ``pa.nulls``, which crashes on extensions of unions and on unions without members.
    """
    if isinstance(kind, pa.BaseExtensionType):
        return pa.ExtensionArray.from_storage(kind, no_rows(kind.storage_type))
    ends: Any
    empty: pa.Array[Any]
    if pat.is_dictionary(kind):
        indices, values = no_rows(kind.index_type), no_rows(kind.value_type)
        return pa.DictionaryArray.from_arrays(indices, values, ordered=kind.ordered)
    if pat.is_run_end_encoded(kind):
        ends, values = no_rows(kind.run_end_type), no_rows(kind.value_type)
        return pa.RunEndEncodedArray.from_arrays(ends, values, type=kind)
    if kind.num_fields or pat.is_union(kind):
        children = [no_rows(kind.field(index).type) for index in range(kind.num_fields)]
        buffers = [None, *[pa.py_buffer(bytes(8))] * (kind.num_buffers - 1)]
        empty = pa.Array.from_buffers(kind, 0, buffers, children=children)
    else:
        empty = pa.nulls(0, kind)
    return empty


def null_row(kind: Any) -> pa.Array[Any]:
    """An array of ``kind`` with a single null; for a union, a null of its first member.

    Avoids ``pa.nulls`` for the reason given in :func:`no_rows`.
    """
    if isinstance(kind, pa.BaseExtensionType):
        return pa.ExtensionArray.from_storage(kind, null_row(kind.storage_type))
    if pat.is_run_end_encoded(kind):
        ends: Any = array_of(np.ones(1, kind.run_end_type.to_pandas_dtype()))
        return pa.RunEndEncodedArray.from_arrays(ends, null_row(kind.value_type), type=kind)
    if pat.is_dictionary(kind):
        indices, values = pa.nulls(1, kind.index_type), no_rows(kind.value_type)
        return pa.DictionaryArray.from_arrays(indices, values, ordered=kind.ordered)
    if not kind.num_fields:
        leaf: pa.Array[Any] = pa.nulls(1, kind)
        return leaf
    members = [kind.field(index).type for index in range(kind.num_fields)]
    buffers: list[pa.Buffer | None] = [pa.py_buffer(bytes(16))] * kind.num_buffers
    if pat.is_union(kind):
        buffers[:2] = [None, pa.py_buffer(bytes(kind.type_codes[:1]))]
    if pat.is_struct(kind) or pat.is_union(kind):
        children = list(map(null_row, members))
    elif pat.is_fixed_size_list(kind):
        children = [gather(null_row(kind.value_type), np.zeros(kind.list_size, np.int64))]
    else:
        children = list(map(no_rows, members))
    null: pa.Array[Any] = pa.Array.from_buffers(kind, 1, buffers, children=children)
    return null


def decoded(array: Any) -> pa.Array[Any]:
    """Decode a dictionary or run-end-encoded array."""
    if pat.is_run_end_encoded(array.type):
        places = np.arange(len(array)) + array.offset
        return gather(array.values, np.searchsorted(array.run_ends, places, "right"))
    values, kind = array.dictionary, array.type.value_type
    valid, positions = valid_rows(array.indices), array.indices.fill_null(0).to_numpy()
    positions = positions.astype(np.int64)
    has_bitmap = not (pat.is_union(kind) or pat.is_run_end_encoded(kind))
    if len(values) and kind.num_fields and has_bitmap:
        # pyarrow cannot concatenate values whose own dictionaries contain nulls.
        return _with_nulls(gather(values, positions), valid)
    # Copy first: pyarrow cannot concatenate some dictionaries imported from other libraries.
    values = pa.concat_arrays([gather(values, np.arange(len(values))), null_row(kind)])
    return gather(values, np.where(valid, positions, len(values) - 1))


def dictionary_values(array: Any) -> Any:
    """Decode a dictionary array. Arrow cannot do that for views, the categories of polars."""
    return decoded(array) if is_view(array.type.value_type) else array.dictionary_decode()


def _with_nulls(array: Any, valid: npt.NDArray[np.bool_]) -> pa.Array[Any]:
    """A newly gathered struct or list array, with nulls where ``valid`` is false."""
    kind = array.type
    buffers = [bitmap_of(valid & valid_rows(array)), *array.buffers()[1 : kind.num_buffers]]
    fields = range(kind.num_fields)
    children = list(map(array.field, fields)) if pat.is_struct(kind) else [array.values]
    masked = pa.Array.from_buffers(kind, len(array), buffers, children=children)
    return gather(masked, np.arange(len(array)))  # drops the items of null lists


def _view_parts(array: pa.Array[Any], cuts: Sequence[int]) -> list[pa.Array[Any]]:
    """Slices of a view array at ``cuts``, each without the data of the others."""
    if is_short(array):
        array = _without_data(array)
        return [array.slice(start, stop - start) for start, stop in pairwise(cuts)]
    return [_packed(array.slice(start, stop - start)) for start, stop in pairwise(cuts)]


def _packed(array: pa.Array[Any]) -> pa.Array[Any]:
    """Copy the values of a view array into a contiguous buffer, without unreferenced data."""
    if is_short(array):
        return _without_data(array)
    if value_bytes(array) > _INT32_MAX:  # more than one buffer can hold
        return array
    plain = pa.string() if pat.is_string_view(array.type) else pa.binary()
    packed: pa.Array[Any] = array.cast(plain).cast(array.type)
    return packed


def _value_lengths(array: pa.Array[Any]) -> npt.NDArray[np.int32]:
    """The length of each value of a view array, and 0 for nulls."""
    views: Any = array.buffers()[1]
    if len(array) == 0:
        return np.empty(0, np.int32)
    words = np.frombuffer(views, np.int32, 4 * len(array), _VIEW_BYTES * array.offset)
    lengths: npt.NDArray[np.int32] = words[::4]  # then prefix, buffer and offset, or the value
    return lengths * valid_rows(array) if array.null_count else lengths


def value_bytes(array: pa.Array[Any]) -> int:
    """The sum of the lengths of the values of a view array."""
    return int(_value_lengths(array).sum(dtype=np.int64))


def is_short(array: pa.Array[Any]) -> bool:
    """Whether all values of a view array are inline."""
    return int(_value_lengths(array).max(initial=0)) <= _VIEW_INLINE_BYTES_MAX


def _without_data(array: pa.Array[Any]) -> pa.Array[Any]:
    """Drop the data buffers of a view array whose values are all inline."""
    bare: pa.Array[Any] = pa.Array.from_buffers(
        array.type, len(array), array.buffers()[:2], array.null_count, array.offset
    )
    return bare


def array_of(values: npt.NDArray[Any]) -> Any:
    """``values`` as an Arrow array, without a copy.

    Avoids ``pa.array``, which imports pandas, if installed, to check for a series. That costs every
    worker process half a second.
    """
    return pa.Array.from_buffers(_arrow_type(values.dtype), len(values), [None, buffer_of(values)])


def _take(rows: Any, positions: Positions) -> Any:
    return _TAKE.call([rows, array_of(positions)], _UNCHECKED)


def _take_views(array: pa.Array[Any], positions: Positions) -> pa.Array[Any]:
    """Take the views as opaque 16-byte values; the data they refer to stays shared."""
    if len(positions) == 0:
        empty: pa.Array[Any] = pa.nulls(0, array.type)
        return empty
    validity, views, *data = array.buffers()
    opaque: Any = pa.Array.from_buffers(
        pa.binary(_VIEW_BYTES), len(array), [validity, views], array.null_count, array.offset
    )
    taken: Any = _take(opaque, positions)
    views_taken: pa.Array[Any] = pa.Array.from_buffers(
        array.type, len(taken), [*taken.buffers(), *data]
    )
    return views_taken


def valid_rows(array: pa.Array[Any]) -> npt.NDArray[np.bool_]:
    """Which values of ``array`` are not null: ``bool[len(array)]``."""
    rows: Any = array
    # pyarrow crashes when the values of a dictionary are of type null.
    flags: Any = (rows.indices if pat.is_dictionary(rows.type) else rows).is_valid()
    return unpack_bits(flags.buffers()[1], flags.offset, len(array))


def unpack_bits(bitmap: Any, start: int, count: int) -> npt.NDArray[np.bool_]:
    """``count`` bits of an Arrow bitmap, from bit ``start`` on."""
    first, skipped = divmod(start, 8)
    packed = np.frombuffer(bitmap, np.uint8, offset=first)
    return np.unpackbits(packed, bitorder="little", count=skipped + count)[skipped:].view(np.bool_)


def buffer_of(values: npt.NDArray[Any]) -> pa.Buffer:
    """The memory of ``values``; copied only when it is not contiguous."""
    contiguous: Any = np.ascontiguousarray(values)
    return pa.py_buffer(contiguous)


def bitmap_of(valid: npt.NDArray[np.bool_]) -> pa.Buffer:
    """The validity bitmap of an array in which these values are not null."""
    return buffer_of(np.packbits(valid, bitorder="little"))


def _validity(
    array: pa.Array[Any], positions: Positions
) -> tuple[pa.Buffer | None, npt.NDArray[np.bool_] | None]:
    """The validity of the rows at ``positions``, as a bitmap and as booleans."""
    if array.null_count == 0:
        return None, None
    valid: npt.NDArray[np.bool_] = valid_rows(array)[positions]
    return bitmap_of(valid), valid


def ranges(starts: Positions, lengths: Positions) -> Positions:
    """``starts[0], starts[0] + 1, …`` for ``lengths[0]`` positions, then the next range."""
    stops = np.cumsum(lengths)
    shift = np.repeat(starts - (stops - lengths), lengths)
    positions: Positions = np.arange(len(shift), dtype=np.int64) + shift
    return positions


def _gather_struct(array: Any, positions: Positions) -> pa.Array[Any]:
    validity, _ = _validity(array, positions)
    children = [gather(array.field(index), positions) for index in range(array.type.num_fields)]
    return pa.Array.from_buffers(array.type, len(positions), [validity], children=children)


def _gather_list(array: Any, positions: Positions) -> pa.Array[Any]:
    """Lists, large lists and maps."""
    offsets = array.offsets.to_numpy()
    validity, valid = _validity(array, positions)
    starts = offsets[:-1][positions].astype(np.int64)
    lengths = offsets[1:][positions] - starts
    if valid is not None:
        lengths[~valid] = 0
    items = gather(array.values, ranges(starts, lengths))
    stops = np.zeros(len(positions) + 1, offsets.dtype)
    np.cumsum(lengths, out=stops[1:])
    buffers = [validity, buffer_of(stops)]
    return pa.Array.from_buffers(array.type, len(positions), buffers, children=[items])


def _gather_fixed_size_list(array: Any, positions: Positions) -> pa.Array[Any]:
    size = array.type.list_size
    validity, _ = _validity(array, positions)
    item_positions = np.add.outer((positions + array.offset) * size, np.arange(size)).ravel()
    items = gather(array.values, item_positions)
    return pa.Array.from_buffers(array.type, len(positions), [validity], children=[items])


def _gather_list_view(array: Any, positions: Positions) -> pa.Array[Any]:
    """Items shared by several rows stay shared; unreferenced items are dropped."""
    picked = _picked_views(array, positions)
    used = used_items(picked)
    moved = np.append(0, np.cumsum(used))
    starts, lengths = list_view_ranges(picked)
    wide = array.offsets.type.to_pandas_dtype()
    buffers = [
        picked.buffers()[0],
        buffer_of(moved[starts].astype(wide)),
        buffer_of(lengths.astype(wide)),
    ]
    items = gather(array.values, np.flatnonzero(used))
    return pa.Array.from_buffers(array.type, len(positions), buffers, children=[items])


def _picked_views(array: Any, positions: Positions) -> Any:
    """The list views at ``positions``, still backed by all items of ``array``."""
    validity, _ = _validity(array, positions)
    taken = [array.offsets.to_numpy()[positions], array.sizes.to_numpy()[positions]]
    buffers = [validity, *map(buffer_of, taken)]
    return pa.Array.from_buffers(array.type, len(positions), buffers, children=[array.values])


def _gather_run_end_encoded(array: Any, positions: Positions) -> pa.Array[Any]:
    """Find the run of each row, and merge adjacent rows of the same run."""
    ends = array.run_ends.to_numpy()
    runs = np.searchsorted(ends, positions + array.offset, side="right")
    starts = np.flatnonzero(np.diff(runs, prepend=-1))
    stops = np.append(starts, len(positions))[1:].astype(ends.dtype)
    values = gather(array.values, runs[starts])
    return pa.RunEndEncodedArray.from_arrays(array_of(stops), values, type=array.type)


def _gather_union(array: Any, positions: Positions) -> pa.Array[Any]:
    kind = array.type
    # Avoid array.type_codes and array.offsets: they ignore the offset of a slice.
    codes = np.frombuffer(array.buffers()[1], np.int8)[positions + array.offset]
    if kind.mode == "sparse":
        children = [gather(array.field(index), positions) for index in range(kind.num_fields)]
        buffers = [None, buffer_of(codes)]
        return pa.Array.from_buffers(kind, len(positions), buffers, children=children)
    sources = np.frombuffer(array.buffers()[2], np.int32)[positions + array.offset]
    offsets = np.empty(len(positions), np.int32)
    children = []
    for index, code in enumerate(kind.type_codes):
        here = codes == code
        children.append(gather(array.field(index), sources[here].astype(np.int64)))
        offsets[here] = np.arange(len(children[-1]))
    buffers = [None, buffer_of(codes), buffer_of(offsets)]
    return pa.Array.from_buffers(kind, len(positions), buffers, children=children)


def _gather_nested(array: Any, positions: Positions) -> pa.Array[Any]:
    """:func:`gather` for a type that is neither plain nor a view."""
    kind = array.type
    if isinstance(kind, pa.BaseExtensionType):
        return pa.ExtensionArray.from_storage(kind, gather(array.storage, positions))
    if pat.is_struct(kind):
        return _gather_struct(array, positions)
    if pat.is_fixed_size_list(kind):
        return _gather_fixed_size_list(array, positions)
    if pat.is_list_view(kind) or pat.is_large_list_view(kind):
        return _gather_list_view(array, positions)
    if pat.is_run_end_encoded(kind):
        return _gather_run_end_encoded(array, positions)
    if pat.is_union(kind):
        return _gather_union(array, positions)
    return _gather_list(array, positions)
