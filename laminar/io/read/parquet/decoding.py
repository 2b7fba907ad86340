"""Decodes Parquet columns directly into the layout in which workers hold them."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.dialects import thrift
from laminar.io.read.parquet.footer import MAGIC, parsed, with_trailer
from laminar.io.schema import STORED_SCHEMA_KEY, pack_schema, physical_schema
from laminar.partition.gather import array_of, is_view
from laminar.partition.hashing import raw_values

SORTED_VALUES_MAX: Final = 256
"""A batch is unlikely to contain every value of a larger dictionary."""

_INT64_DIGITS: Final = range(10, 19)

# For a short column, pyarrow's wrappers take longer than the functions.
_SORT: Final[Any] = pc.get_function("array_sort_indices")
_TAKE: Final[Any] = pc.get_function("array_take")


def is_short_decimal(kind: Any) -> bool:
    """Whether ``kind`` is a ``decimal128`` that Parquet stores in 64 bits."""
    return pa.types.is_decimal128(kind) and kind.precision in _INT64_DIGITS


def short_decimals(schema: pa.Schema, metadata: Any) -> frozenset[str]:
    """The top-level ``decimal128`` columns that Arrow can decode as ``decimal64``."""
    names = {
        field.name
        for field in schema
        if is_short_decimal(field.type) and len(schema.get_all_field_indices(field.name)) == 1
    }
    if not names:
        return frozenset()
    columns = (column for column in metadata.schema if column.path == column.name)
    return frozenset(names).intersection(column.name for column in columns if _fits_64_bits(column))


def _fits_64_bits(column: Any) -> bool:
    is_short_array = column.physical_type == "FIXED_LEN_BYTE_ARRAY" and column.length <= 8
    return bool(is_short_array or column.physical_type == "INT64")


def direct_schema(stored: pa.Schema, decimal_columns: Collection[str]) -> pa.Schema:
    """``stored`` with the physical type for top-level views and for ``decimal_columns``."""
    decimal_columns = set(decimal_columns)
    fields = []
    for field, held in zip(stored, physical_schema(stored, (), decimal_columns), strict=True):
        is_decoded_directly = is_view(field.type) or field.name in decimal_columns
        fields.append(held if is_decoded_directly else field)
    return pa.schema(fields)


def with_stored_schema(raw: Any, schema: pa.Schema) -> Any:
    """The file's footer as if it stored ``schema``: no reader option overrides that entry."""
    end = raw.size() - 8
    size = int.from_bytes(raw.read_at(4, end), "little")
    footer = raw.read_at(size, end - size)
    footer = thrift.with_only_entry(footer, STORED_SCHEMA_KEY, pack_schema(schema).encode())
    return parsed(MAGIC + with_trailer(footer))


def with_sorted_dictionaries(batch: pa.RecordBatch, names: Collection[str]) -> pa.RecordBatch:
    """Sort the small dictionaries of the columns ``names``; the rows keep their values.

    Each row group lists the same few values in another order. Equal dictionaries are sent only
    once per connection, and their batches are concatenated without unification.
    """
    if not names:
        return batch
    names, columns = set(names), batch.columns
    for position, name in enumerate(batch.schema.names):
        if name in names:
            columns[position] = _with_sorted_dictionary(columns[position])
    return pa.RecordBatch.from_arrays(columns, schema=batch.schema)


def _with_sorted_dictionary(column: Any) -> Any:
    values = column.dictionary
    if not 1 < len(values) <= SORTED_VALUES_MAX:
        return column
    order = _SORT.call([values])
    ranks = raw_values(order, np.uint64).argsort().astype(np.int32)
    if not (ranks[1:] < ranks[:-1]).any():
        return column
    indices = _TAKE.call([array_of(ranks), column.indices])
    return pa.DictionaryArray.from_arrays(indices, _TAKE.call([values, order]), safe=False)
