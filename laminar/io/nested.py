"""Traversal of nested Arrow types and arrays. Leaves are in the order of Parquet's columns."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import count, repeat
from typing import Any, TypeAlias

import pyarrow as pa

from laminar.arrow.nested_types import with_fields
from laminar.partition.gather import dictionary_values

Field: TypeAlias = "pa.Field[Any]"
FieldPath: TypeAlias = tuple[str, ...]


def is_list(kind: Any) -> bool:
    """Whether ``kind`` is any of Arrow's list types; a map is not."""
    return bool(kind.num_fields) and hasattr(kind, "value_field") and not pa.types.is_map(kind)


def is_text(kind: Any) -> bool:
    """Whether ``kind`` is any of Arrow's string types."""
    return kind in (pa.string(), pa.large_string(), pa.string_view())


def is_bytes(kind: Any) -> bool:
    """Whether ``kind`` is any of Arrow's variable-length binary types."""
    return kind in (pa.binary(), pa.large_binary(), pa.binary_view())


def is_uuid(kind: Any) -> bool:
    """Whether ``kind`` is stored as a UUID is: in exactly 16 bytes."""
    return bool(storage(kind) == pa.binary(16))


def storage(kind: Any) -> Any:
    """The type of the values of an extension or dictionary type; any other type itself."""
    if isinstance(kind, pa.BaseExtensionType):
        return storage(kind.storage_type)
    return storage(kind.value_type) if pa.types.is_dictionary(kind) else kind


def decoded_type(kind: Any) -> Any:
    """The type of the values of a dictionary type; any other type itself."""
    return kind.value_type if pa.types.is_dictionary(kind) else kind


def decoded_array(array: Any) -> Any:
    """The values of a dictionary array; any other array itself."""
    return dictionary_values(array) if pa.types.is_dictionary(array.type) else array


def children(kind: Any) -> dict[str, Field]:
    """Child fields by name. Writers name those of lists and maps differently: use Parquet's."""
    if pa.types.is_map(kind):
        return {"key": kind.key_field, "value": kind.item_field}
    if is_list(kind):
        return {"element": kind.value_field}
    return {field.name: field for field in kind} if pa.types.is_struct(kind) else {}


def map_children(kind: Any, change: Callable[[str, Field], Field]) -> Any:
    """``kind`` with ``change(name, field)`` for each child; names as in :func:`children`."""
    if pa.types.is_struct(kind):
        return pa.struct([change(field.name, field) for field in kind])
    fields = [change(*child) for child in children(kind).items()]
    if not fields:
        return kind
    if pa.types.is_map(kind):
        arrow: Any = pa
        return arrow.map_(*fields, keys_sorted=kind.keys_sorted)
    return with_fields(kind, fields)


def walk(fields: Iterable[Field]) -> Iterator[tuple[FieldPath, Field]]:
    """Every field at every depth with its path, parents first."""

    def visit(path: FieldPath, field: Field) -> Iterator[tuple[FieldPath, Field]]:
        yield path, field
        if field.type.num_fields:
            for name, child in children(field.type).items():
                yield from visit((*path, name), child)

    for field in fields:
        yield from visit((field.name,), field)


def map_fields(schema: pa.Schema, change: Callable[[FieldPath, Field], Field]) -> pa.Schema:
    """``schema`` with ``change(path, field)`` for every field at every depth, children first."""

    def visit(path: FieldPath, field: Field) -> Field:
        if field.type.num_fields:
            kind = map_children(field.type, lambda name, child: visit((*path, name), child))
            if not kind.equals(field.type, check_metadata=True):
                field = field.with_type(kind)
        return change(path, field)

    metadata: Any = schema.metadata
    return pa.schema([visit((field.name,), field) for field in schema], metadata)


def leaves(fields: Iterable[Field]) -> Iterator[Field]:
    """The fields that are columns of a Parquet file."""
    for field in fields:
        kind = storage(field.type)
        if kind.num_fields:
            yield from leaves(kind.field(index) for index in range(kind.num_fields))
        else:
            yield field


def leaf_count(fields: Iterable[Field]) -> int:
    """The number of :func:`leaves`."""
    return sum(1 for _ in leaves(fields))


def leaf_owners(schema: pa.Schema) -> Iterator[str]:
    """For each of :func:`leaves`, the name of its top-level column."""
    for field in schema:
        yield from repeat(field.name, leaf_count([field]))


def map_leaves(schema: pa.Schema, change: Callable[[int, Field], Field]) -> pa.Schema:
    """``schema`` with ``change(Parquet column number, field)`` for every leaf.

    Leaves inside an extension type are counted, but cannot be changed.
    """
    counter = count()

    def visit(_: FieldPath, field: Field) -> Field:
        if field.type.num_fields:
            return field
        numbers = [next(counter) for _ in leaves([field])]
        return field if storage(field.type).num_fields else change(numbers[0], field)

    return map_fields(schema, visit)


def logical_children(array: Any) -> Sequence[Any]:
    """The values of each of :func:`children`, in the rows of ``array`` only.

    Fields of a null struct are null, if they can be. For the arrays as they are stored, see
    :func:`laminar.arrow.nested_types.physical_children`.
    """
    if pa.types.is_map(array.type):
        start, stop = array.offsets[0].as_py(), array.offsets[-1].as_py()
        return list(array.values[start:stop].flatten())
    if is_list(array.type):
        return [array.flatten()]
    if not pa.types.is_struct(array.type):
        return []
    if array.null_count and not all(_has_bitmap(field.type) for field in array.type):
        return [_masked_field(array, index) for index in range(array.type.num_fields)]
    return list(array.flatten())


def _has_bitmap(kind: pa.DataType) -> bool:
    """Pyarrow aborts if it passes the nulls of a struct on to a field that has no bitmap."""
    return not isinstance(storage(kind), pa.UnionType | pa.RunEndEncodedType)


def _masked_field(struct: Any, index: int) -> Any:
    values = struct.field(index)
    if not _has_bitmap(values.type):
        return values
    return pa.StructArray.from_arrays([values], ["values"], mask=struct.is_null()).flatten()[0]


def leaf_arrays(arrays: Iterable[Any]) -> Iterator[Any]:
    """The values of each of :func:`leaves`."""
    for array in arrays:
        if isinstance(array, pa.ExtensionArray):
            yield from leaf_arrays([array.storage])
        elif array.type.num_fields:
            yield from leaf_arrays(logical_children(array))
        else:
            yield array


def walk_arrays(
    rows: pa.Table | pa.RecordBatch, enters: Callable[[FieldPath, Field], bool] | None = None
) -> Iterator[tuple[FieldPath, Field, Any]]:
    """Like :func:`walk`, with the values in each chunk. ``enters`` chooses the fields to open."""

    def visit(path: FieldPath, field: Field, array: Any) -> Iterator[tuple[FieldPath, Field, Any]]:
        yield path, field, array
        if enters is None or enters(path, field):
            fields = children(field.type).items()
            for (name, child), values in zip(fields, logical_children(array), strict=False):
                yield from visit((*path, name), child, values)

    for field, column in zip(rows.schema, rows.columns, strict=True):
        for chunk in column.chunks if isinstance(column, pa.ChunkedArray) else [column]:
            yield from visit((field.name,), field, chunk)


def map_child_arrays(array: Any, kind: Any, change: Callable[[Any, Field], Any]) -> Any:
    """An array of ``kind``, a type of the same layout, with ``change(child, its new field)``.

    Struct fields are matched by name, and null where ``array`` lacks them.
    """
    if pa.types.is_struct(kind):
        in_order = array.type.names == kind.names
        columns = []
        for position, field in enumerate(kind):
            index = position if in_order else array.type.get_field_index(field.name)
            child = array.field(index) if index >= 0 else pa.nulls(len(array), field.type)
            columns.append(change(child, field))
        mask = array.is_null() if array.null_count else None
        return pa.StructArray.from_arrays(columns, fields=list(kind), mask=mask)
    if array.nbytes < array.get_total_buffer_size() // 2:
        array = pa.concat_arrays([array])  # a slice would convert the values of all other rows
    if pa.types.is_map(kind):
        fields = list(children(kind).values())
        pair = [change(array.values.field(index), field) for index, field in enumerate(fields)]
        _ = pair[0].null_count  # pyarrow 25 aborts if the keys' nulls have not been counted
        values = pa.StructArray.from_arrays(pair, fields=fields)
    else:
        values = change(array.values, kind.value_field)
    buffers = array.buffers()[: kind.num_buffers]
    return pa.Array.from_buffers(kind, len(array), buffers, offset=array.offset, children=[values])


def tag(field: Field, key: bytes) -> bytes | None:
    """One entry of the field's metadata."""
    return (field.metadata or {}).get(key)


def with_tag(field: Field, key: bytes, value: bytes | None) -> Field:
    """``field`` with one entry of its metadata set, or removed for None."""
    entries = {**(field.metadata or {}), key: value}
    metadata: Any = {name: entry for name, entry in entries.items() if entry is not None}
    return field.with_metadata(metadata) if metadata else field.remove_metadata()


def paths_of(schema: pa.Schema) -> set[FieldPath]:
    """The paths of all fields of ``schema``, at every depth."""
    return {path for path, _ in walk(schema)}
