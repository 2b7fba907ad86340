"""Builds nested arrays from their parts and takes them apart, with errors that name the field."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.nested import Field, is_bytes, storage
from laminar.partition.gather import gather


class FieldError(ValueError):
    """A value that cannot be converted, with the path of its field."""

    def __init__(self, path: str, reason: object) -> None:
        super().__init__(path, reason)

    def __str__(self) -> str:
        return "field {!r}: {}".format(*self.args)


@contextmanager
def in_field(name: str) -> Iterator[None]:
    """Raise conversion errors as :class:`FieldError`."""
    try:
        yield
    except FieldError as error:
        raise FieldError(f"{name}.{error.args[0]}", error.args[1]) from error
    except (ValueError, OverflowError, pa.ArrowTypeError, pa.ArrowNotImplementedError) as error:
        raise FieldError(name, error) from error


# -- building arrays ---------------------------------------------------------------------------


def interleave(parts: Sequence[Any], part_of_row: Any) -> Any:
    """Merge arrays of one type: each row takes the next value of the part that it names."""
    positions = np.empty(len(part_of_row), np.int64)
    positions[np.argsort(part_of_row, kind="stable")] = np.arange(len(part_of_row))
    return gather(pa.concat_arrays(parts), positions)


def with_nulls(present: Any, valid: Any) -> Any:
    """The values of ``present`` where ``valid`` is true, and nulls elsewhere."""
    positions = np.where(valid, np.cumsum(valid) - 1, len(present))
    return gather(pa.concat_arrays([present, _placeholder(present.type, null=True)]), positions)


def _placeholder(kind: Any, *, null: bool) -> Any:
    """One row. Parquet rejects a null in a required field, even under a null struct."""
    if pa.types.is_struct(kind) and kind.num_fields:
        fields = [_placeholder(field.type, null=field.nullable) for field in kind]
        return pa.StructArray.from_arrays(fields, fields=list(kind), mask=pa.array([null]))
    if null:
        return pa.nulls(1, kind)
    parent: Any = pa.array([None], pa.struct([("empty", storage(kind))]))
    return wrap(parent.field(0), kind)


def build(values: Sequence[Any], kind: Any, from_present: Callable[[Sequence[Any]], Any]) -> Any:
    """An array of ``kind``. ``from_present`` converts the values that are not None, if any."""
    present = [value for value in values if value is not None]
    array = wrap(from_present(present), kind) if present else pa.nulls(0, kind)
    if len(present) == len(values):
        return array
    return with_nulls(array, np.array([value is not None for value in values]))


def wrap(array: Any, kind: Any) -> Any:
    """Turn an array of the storage type of ``kind`` into ``kind``."""
    if array.type == kind:
        return array
    if isinstance(kind, pa.BaseExtensionType):
        return pa.ExtensionArray.from_storage(kind, wrap(array, kind.storage_type))
    return wrap(array, kind.value_type).dictionary_encode().cast(kind)


def _checked(array: Any, field: Field) -> Any:
    if array.null_count and not field.nullable:
        raise ValueError("null or missing, but the schema forbids nulls")
    return array


def struct_array(kind: Any, rows: int, column: Callable[[int, Field], Any]) -> Any:
    """A struct array without nulls, with ``column(index, field)`` for each field."""
    columns = []
    for index, field in enumerate(kind):
        with in_field(field.name):
            columns.append(_checked(column(index, field), field))
    if not columns:
        return pa.array([{}] * rows, kind)
    return pa.StructArray.from_arrays(columns, fields=list(kind))


def list_array(kind: Any, lengths: Any, items: Any) -> Any:
    """An array without nulls of any list type, which divides ``items`` into ``lengths``."""
    _checked(items, kind.value_field)
    if pa.types.is_fixed_size_list(kind):
        if set(lengths) - {kind.list_size}:
            raise ValueError(f"expected lists of {kind.list_size} items")
        return pa.Array.from_buffers(kind, len(lengths), [None], children=[items])
    large = pa.types.is_large_list(kind) or pa.types.is_large_list_view(kind)
    offsets = _offsets(lengths, np.int64 if large else np.int32)
    buffers: Any = [None, *map(pa.py_buffer, (offsets, offsets[1:] - offsets[:-1]))]
    return pa.Array.from_buffers(kind, len(lengths), buffers[: kind.num_buffers], children=[items])


def map_array(kind: Any, lengths: Any, keys: Any, items: Any) -> Any:
    """A map array without nulls, which divides the entries into ``lengths``."""
    maps: Any = pa.MapArray
    offsets = pa.array(_offsets(lengths, np.int32))
    return maps.from_arrays(offsets, keys, _checked(items, kind.item_field), type=kind)


def _offsets(lengths: Any, dtype: Any) -> Any:
    return np.concatenate([[0], np.cumsum(lengths, dtype=np.int64)]).astype(dtype)


# -- taking arrays apart -----------------------------------------------------------------------


def unwrap(array: Any) -> Any:
    """The values of a dictionary, run-end encoded or extension array other than UUIDs."""
    if pa.types.is_dictionary(array.type):
        return unwrap(array.dictionary_decode())
    if pa.types.is_run_end_encoded(array.type):
        return unwrap(pc.call_function("run_end_decode", [array]))
    if isinstance(array.type, pa.Bool8Type):
        return array.storage.cast(pa.bool_())
    if isinstance(array, pa.ExtensionArray) and array.type != pa.uuid():
        return unwrap(array.storage)
    return array


def split_nulls(array: Any) -> tuple[Any, Any]:
    """The inverse of :func:`with_nulls`."""
    valid = array.is_valid().to_numpy(zero_copy_only=False)
    return gather(array, np.flatnonzero(valid)), valid


def flatten(array: Any) -> tuple[Any, Any]:
    """The lengths and the items of lists or maps without nulls. Map entries are structs."""
    if pa.types.is_map(array.type):
        offsets = array.offsets.to_numpy()
        return np.diff(offsets), array.values[offsets[0] : offsets[-1]]
    return pc.list_value_length(array).to_numpy(), array.flatten()


def is_binary(kind: Any) -> bool:
    """Whether ``kind`` is a binary type of variable or fixed length."""
    return is_bytes(kind) or pa.types.is_fixed_size_binary(kind)


def concat_text(*parts: Any) -> Any:
    """Concatenate the text of columns and constants, row by row."""
    texts = [pa.scalar(part) if isinstance(part, str) else part for part in (*parts, "")]
    return pc.binary_join_element_wise(*(text.cast(pa.large_string()) for text in texts))
