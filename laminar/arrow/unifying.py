"""Combines arrays whose dictionaries differ, and changes no value.

When pyarrow unifies dictionaries of ``float16``, it takes the bits of each value for a number: 1.5
becomes 15872. Such dictionaries are therefore unified as ``uint16``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.nested_types import any_type, replace_dictionaries, with_type
from laminar.partition.gather import gather
from laminar.support.schema_cache import once_per_schema

_ARROW: Final[Any] = pa  # the stubs lack concat_batches


def concat(batches: list[pa.RecordBatch]) -> pa.RecordBatch:
    """Concatenate batches of the same schema."""
    schema = batches[0].schema
    if not _has_half_float_columns(schema):
        whole: pa.RecordBatch = _ARROW.concat_batches(batches)
        return whole
    columns = [_exactly(_concatenated, column) for column in pa.Table.from_batches(batches).columns]
    return pa.RecordBatch.from_arrays([column.chunk(0) for column in columns], schema=schema)


def combine_chunks(rows: pa.Table) -> pa.Table:
    """``rows`` in as few batches as possible."""
    return _for_each_column(_combined, rows)


def unify_dictionaries(rows: pa.Table) -> pa.Table:
    """Give all chunks of each column the same dictionaries."""
    return _for_each_column(pa.ChunkedArray.unify_dictionaries, rows)


def _concatenated(column: Any) -> Any:
    return pa.chunked_array([pa.concat_arrays(column.chunks)])


def _combined(column: Any) -> Any:
    return pa.table({"": column}).combine_chunks()[0]  # text of over 2 GiB stays in chunks


def _for_each_column(operation: Callable[[Any], Any], rows: pa.Table) -> pa.Table:
    if not rows.num_columns:
        return rows
    columns = [_exactly(operation, column) for column in rows.columns]
    return pa.Table.from_arrays(columns, schema=rows.schema)


def _exactly(operation: Callable[[Any], Any], column: Any) -> Any:
    """Apply ``operation`` to a chunked array, with bits in place of half floats."""
    if not _has_half_floats(column.type):
        return operation(column)
    bits = _viewed(column, replace_dictionaries(column.type, _bit_dictionary))
    return _viewed(operation(bits), column.type)


@once_per_schema
def _has_half_float_columns(schema: pa.Schema) -> bool:
    return any(map(_has_half_floats, schema.types))


def _has_half_floats(kind: pa.DataType) -> bool:
    return any_type(kind, _is_half_dictionary)


def _is_half_dictionary(kind: Any) -> bool:
    return pat.is_dictionary(kind) and pat.is_float16(kind.value_type)


def _bit_dictionary(kind: Any) -> Any:
    if not _is_half_dictionary(kind):
        return kind
    return pa.dictionary(kind.index_type, pa.uint16(), kind.ordered)


def _viewed(column: Any, kind: Any) -> Any:
    copies = [gather(chunk, np.arange(len(chunk))) for chunk in column.chunks]
    return pa.chunked_array([with_type(copy, kind, _with_viewed_values) for copy in copies], kind)


def _with_viewed_values(array: Any, kind: Any) -> Any:
    values = array.dictionary.view(kind.value_type)
    return pa.DictionaryArray.from_arrays(array.indices, values, ordered=kind.ordered)
