"""Checked casts at every depth: a value is converted exactly, or the cast fails."""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.conversion.exact import exactly, may_fit
from laminar.io.dialects.logical_types import is_variant
from laminar.io.dialects.variant import unshred
from laminar.io.nested import (
    Field,
    children,
    decoded_array,
    is_list,
    logical_children,
    map_child_arrays,
)
from laminar.partition.gather import bitmap_of, decoded, valid_rows

# Queries convert every text column, and a wide table's are so short that the overhead counts.
_CAST: Final[Any] = pc.get_function("cast")
_TEXT_CASTS: Final = {
    kind.id: pc.CastOptions(kind) for kind in (pa.string(), pa.large_string(), pa.string_view())
}


def cast(array: Any, kind: Any) -> Any:
    """``array`` as ``kind``. Raises ``pyarrow.ArrowInvalid`` for a value that does not fit."""
    if array.type == kind:
        return array
    if kind.id in _TEXT_CASTS and array.type.id in _TEXT_CASTS:
        return _CAST.call([array], _TEXT_CASTS[kind.id])
    if _is_widening(array, kind):
        return _widened(array, kind)
    _check_required(array, kind)
    return _convert(array, kind)


def _is_widening(array: Any, kind: Any) -> bool:
    narrow = array.type
    if not (isinstance(array, pa.Decimal64Array) and pa.types.is_decimal128(kind) and len(array)):
        return False
    return (narrow.precision, narrow.scale) == (kind.precision, kind.scale)


def _widened(array: Any, kind: Any) -> Any:
    """Extend the sign of 64-bit decimals. Arrow rescales each value, which is slower."""
    values = np.frombuffer(array.buffers()[1], np.int64, len(array), 8 * array.offset)
    data: Any = pa.allocate_buffer(16 * len(array))
    words = np.frombuffer(data, np.int64)
    words[0::2] = values
    np.right_shift(values, 63, out=words[1::2])
    validity = bitmap_of(valid_rows(array)) if array.null_count else None
    return pa.Array.from_buffers(kind, len(array), [validity, data])


def _check_required(array: Any, kind: Any) -> None:
    """Arrow ignores required list elements, and rejects required fields of a null struct."""
    wanted = children(kind)
    if not wanted or is_variant(kind):
        return
    if isinstance(array, pa.ExtensionArray):
        array = array.storage
    inherited = array.null_count if pa.types.is_struct(kind) else 0
    for name, values in zip(children(array.type), logical_children(array), strict=False):
        if name in wanted:
            if not wanted[name].nullable and values.null_count > inherited:
                raise pa.ArrowInvalid(f"the required field {name!r} contains nulls")
            _check_required(values, wanted[name].type)


def _convert(array: Any, kind: Any) -> Any:
    if array.type == kind:
        return array
    if isinstance(array, pa.ExtensionArray):
        return _convert(array.storage, kind)
    if pa.types.is_run_end_encoded(array.type) and not pa.types.is_run_end_encoded(kind):
        return _convert(decoded(array), kind)  # Arrow cannot decode views or dictionaries
    if pa.types.is_null(array.type):
        return pa.nulls(len(array), kind)
    if pa.types.is_dictionary(array.type) and not pa.types.is_dictionary(kind):
        array = decoded_array(array)  # Arrow casts dictionaries to some types only
    if pa.types.is_dictionary(kind) and not pa.types.is_dictionary(array.type):
        array = array.cast(kind.value_type).dictionary_encode()
    if is_variant(kind) and "typed_value" in children(array.type).keys() - children(kind).keys():
        array = unshred(array)
    is_view = pa.types.is_list_view(array.type) or pa.types.is_large_list_view(array.type)
    if (is_view or pa.types.is_fixed_size_list(array.type)) and array.type.id != kind.id:
        array = _with_offsets(array)
    if pa.types.is_large_list(array.type) and pa.types.is_list(kind):
        array = array.cast(pa.list_(array.type.value_field))
    if is_list(array.type) and pa.types.is_large_list(kind) and array.type.id != kind.id:
        array = array.cast(pa.large_list(array.type.value_field))
    sizes = {getattr(list_type, "list_size", None) for list_type in (array.type, kind)}
    if children(kind) and array.type.id == kind.id and len(sizes) == 1:
        return map_child_arrays(array, kind, _convert_child)
    return exactly(array, kind) if may_fit(array.type, kind) else array.cast(kind)


def _with_offsets(array: Any) -> Any:
    """Lists of any layout as large lists. Arrow's cast of list views loses values."""
    lengths = array.value_lengths().fill_null(0).cast(pa.int64())
    offsets = pa.concat_arrays([pa.array([0], pa.int64()), pc.cumulative_sum(lengths)])
    build: Any = pa.LargeListArray.from_arrays
    kind = pa.large_list(array.type.value_field)
    return build(offsets, array.flatten(), type=kind, mask=array.is_null())


def _convert_child(array: Any, field: Field) -> Any:
    array = _convert(array, field.type)
    if field.nullable or not array.null_count or field.type.num_fields:
        return array
    if pa.types.is_dictionary(field.type):
        return array
    # These nulls are below null parents, but Arrow's Parquet writer rejects them.
    buffers = [None, *array.buffers()[1:]]
    return pa.Array.from_buffers(field.type, len(array), buffers, 0, array.offset)
