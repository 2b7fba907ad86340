"""The two schemas of a job: the logical one of its files, and the physical one in workers.

The *logical* schema is that of the inputs, which the outputs must preserve, including all field
metadata. It is not always fast, or possible, to shuffle:

* view types have no ``take`` kernel, and a slice of one retains all its buffers;
* a text column with a few distinct values is decoded, moved and encoded several times faster
  as dictionary indices;
* a decimal of up to 18 digits takes half the memory as ``decimal64``;
* dictionaries with small indices overflow when the dictionaries of two files are merged.

So workers hold rows in the *physical* schema. Parquet output needs no cast: both schemas have the
same Parquet types, and the logical one is stored in the file's ``ARROW:schema`` entry, from which
Arrow readers restore the types. Columns of Arrow output are cast back.
"""

from __future__ import annotations

import base64
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.known_schema import KnownSchema
from laminar.arrow.row_sizes import bounded_slices, row_sizes
from laminar.errors import InputError
from laminar.io.conversion.cast import cast
from laminar.io.dialects.categories import wide_index
from laminar.io.dialects.logical_types import name_of
from laminar.io.nested import leaves, map_children
from laminar.support.schema_cache import once_per_schema

STORED_SCHEMA_KEY: Final = b"ARROW:schema"


def physical_schema(
    logical: pa.Schema, dictionary_columns: Collection[str], decimal_columns: Collection[str] = ()
) -> pa.Schema:
    """The schema that workers hold rows in; names, order and nullability stay.

    ``dictionary_columns`` are text columns to be held as dictionary indices, and
    ``decimal_columns`` are decimals to be held in 64 bits.
    """
    dictionary_columns, decimal_columns = set(dictionary_columns), set(decimal_columns)
    fields = []
    for field in logical:
        held = physical_type(field.type)
        if field.name in dictionary_columns and pa.types.is_string(held):
            held = pa.dictionary(pa.int32(), held)
        elif field.name in decimal_columns:
            held = pa.decimal64(held.precision, held.scale)
        fields.append(field.with_type(held))
    return pa.schema(fields)


def physical_type(logical: Any) -> Any:
    """The equivalent of an Arrow type that supports ``take``, slicing and concatenation.

    List views stay as they are: Arrow's cast of a list view to a list loses values.
    """
    types = pa.types
    if types.is_string_view(logical):
        return pa.string()
    if types.is_binary_view(logical):
        return pa.binary()
    if types.is_dictionary(logical):
        values = physical_type(logical.value_type)
        return pa.dictionary(wide_index(logical), values, ordered=logical.ordered)
    if not logical.num_fields or types.is_list_view(logical) or types.is_large_list_view(logical):
        return logical
    return map_children(logical, lambda _, child: child.with_type(physical_type(child.type)))


def stored_metadata(logical: pa.Schema) -> dict[bytes, bytes]:
    """The Parquet key-value metadata from which readers restore the logical schema."""
    return {**(logical.metadata or {}), STORED_SCHEMA_KEY: pack_schema(logical).encode()}


def without(schema: pa.Schema, names: Collection[str]) -> pa.Schema:
    """``schema`` without the columns ``names``."""
    names = set(names)
    kept = pa.schema([field for field in schema if field.name not in names])
    return kept.with_metadata(schema.metadata)


def conform(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """The batch with its columns cast to ``schema``, by position.

    Raises ``pyarrow.ArrowInvalid`` when a value does not fit, or when a column that may not
    hold nulls does.
    """
    if _is_simple(schema) and batch.schema.equals(schema, check_metadata=True):
        return batch
    columns = []
    for column, field in zip(batch.columns, schema, strict=True):
        if not field.nullable and column.null_count:
            raise pa.ArrowInvalid(f"column {field.name!r} is not nullable, but contains nulls")
        try:
            columns.append(cast(column, field.type))
        except pa.ArrowInvalid as error:
            why = ""
            if pa.types.is_integer(column.type) and pa.types.is_floating(field.type):
                why = f"an integer does not fit {field.type}, the common type of the files: "
            raise pa.ArrowInvalid(f"column {field.name!r}: {why}{error}") from error
    return pa.RecordBatch.from_arrays(columns, schema=schema)


@once_per_schema
def _is_simple(schema: pa.Schema) -> bool:
    """Whether all batches with an equal schema are valid, and have exactly these types."""
    return all(field.nullable for field in schema) and not KnownSchema(schema).subtle


def conform_in_slices(
    batch: pa.RecordBatch, schema: pa.Schema, bytes_max: int
) -> Iterator[pa.RecordBatch]:
    """Like :func:`conform`, in slices of ``bytes_max`` if long dictionary values are decoded."""
    longest = 0
    for column, kind in zip(batch.columns, schema.types, strict=True):
        if isinstance(column, pa.DictionaryArray) and not pa.types.is_dictionary(kind):
            entries = column.dictionary
            size = entries.get_total_buffer_size()
            if size * len(batch) > bytes_max:
                size = row_sizes(pa.record_batch([entries], [""])).max(initial=0)
            longest += size
    may_exceed = longest * len(batch) > bytes_max
    for part in bounded_slices(batch, bytes_max, decoded=True) if may_exceed else [batch]:
        yield conform(part, schema)


def arranged(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """The columns of ``schema`` by their names, null where the batch has none."""
    names = batch.schema.names
    if names == schema.names:
        return batch
    first_positions = {name: position for position, name in reversed(list(enumerate(names)))}
    columns = []
    for field in schema:
        if field.name in first_positions:
            columns.append(batch.column(first_positions[field.name]))
        else:
            columns.append(pa.nulls(batch.num_rows, field.type))
    return pa.RecordBatch.from_arrays(columns, names=schema.names)


def selected(schema: pa.Schema, columns: Sequence[str] | None) -> pa.Schema:
    """The schema of these columns, in their order; None is all."""
    if columns is None:
        return schema
    return pa.schema([schema.field(name) for name in columns]).with_metadata(schema.metadata)


def check_columns(schema: pa.Schema, columns: Sequence[str], name: str) -> None:
    """Raise :class:`~laminar.errors.InputError` unless each of ``columns`` is one of the schema."""
    for column in columns:
        count = len(schema.get_all_field_indices(column))
        if count == 0:
            known = ", ".join(schema.names[:12]) + (", …" if len(schema) > 12 else "")
            raise InputError(f"{name} has no column {column!r}; it has: {known}")
        if count > 1:
            raise InputError(f"{name} has {count} columns named {column!r}: the name is ambiguous")


def changed_fields(wanted: pa.Schema, written: pa.Schema) -> Mapping[str, str]:
    """Fields that a file format could not keep: name to a description of the change."""
    changed = {}
    for before, after in zip(wanted, written, strict=True):
        kept = set(map(name_of, leaves([after])))
        lost = [name for name in map(name_of, leaves([before])) if name and name not in kept]
        if lost:
            changed[before.name] = f"{min(lost)} becomes {after.type}"
        elif before.type != after.type:
            changed[before.name] = f"{before.type} becomes {after.type}"
    return changed


def pack_schema(schema: pa.Schema) -> str:
    """A schema as text, metadata included."""
    return base64.b64encode(schema.serialize().to_pybytes()).decode("ascii")


def unpack_schema(text: str) -> pa.Schema:
    """The schema of :func:`pack_schema`."""
    return pa.ipc.read_schema(pa.py_buffer(base64.b64decode(text)))


def as_decimal128(kind: Any) -> Any:
    """``kind``, with a decimal as the widely supported ``decimal128`` if its precision fits."""
    if pa.types.is_decimal(kind) and kind.precision <= 38:
        return pa.decimal128(kind.precision, kind.scale)
    return kind
