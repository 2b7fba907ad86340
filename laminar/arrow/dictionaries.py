"""Removes from large dictionaries the values that the rows of a batch do not use.

Invariant: no value, null or type changes, and the remaining values keep their order. An ordered
dictionary stays whole, because its unused values define how the values of other batches compare.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.codec import any_type, size_of
from laminar.partition.gather import bitmap_of, buffer_of, gather, valid_rows

WHOLE_BYTES: Final = 4 << 10
"""A dictionary up to this size always stays whole."""

_ENUM_KEY: Final = b"_PL_ENUM_VALUES2"
"""Field metadata with the categories of a polars Enum, to which the indices refer."""


def pruned(batch: pa.RecordBatch, columns: Iterable[int]) -> pa.RecordBatch:
    """Prune the dictionaries of ``columns`` that are larger than the rows of ``batch``."""
    whole_bytes = 0
    for index in columns:
        column = batch.column(index)
        if getattr(column, "dictionary", column).get_total_buffer_size() <= WHOLE_BYTES:
            continue
        field, whole_bytes = batch.schema.field(index), whole_bytes or size_of(batch)
        rewritten = _pruned(column, field, max(WHOLE_BYTES, whole_bytes))
        if rewritten is not column:
            batch = batch.set_column(index, field, rewritten)
    return batch


def _pruned(array: Any, field: Any, whole_bytes: int) -> Any:
    kind = array.type
    if not len(array) or array.get_total_buffer_size() <= whole_bytes:
        return array
    if isinstance(kind, pa.BaseExtensionType):
        return array  # the extension may give the indices a meaning
    if pat.is_dictionary(kind):
        is_fixed = kind.ordered or _ENUM_KEY in (field.metadata or ())
        if is_fixed or array.dictionary.get_total_buffer_size() <= whole_bytes:
            return array
        return _with_used_values(array)
    if not any_type(kind, pat.is_dictionary) or pat.is_run_end_encoded(kind):
        return array
    return _with_pruned_children(array, whole_bytes)


def _with_pruned_children(array: Any, whole_bytes: int) -> Any:
    kind = array.type
    copy: Any = gather(array, np.arange(len(array)))  # a slice has the children of its parent
    if pat.is_struct(kind) or pat.is_union(kind):
        children = [copy.field(index) for index in range(kind.num_fields)]
    else:
        children = [copy.values]
    children = [
        _pruned(child, kind.field(index), whole_bytes) for index, child in enumerate(children)
    ]
    buffers = copy.buffers()[: kind.num_buffers]
    return pa.Array.from_buffers(kind, len(copy), buffers, children=children)


def _with_used_values(array: Any) -> Any:
    indices, rows = array.indices, len(array)
    dtype = np.dtype(str(indices.type))
    codes = np.frombuffer(indices.buffers()[1], dtype, rows, indices.offset * dtype.itemsize)
    valid = valid_rows(indices)
    used, positions = np.unique(codes[valid], return_inverse=True)
    if len(used) and not 0 <= used[0] <= used[-1] < len(array.dictionary):
        return array  # invalid indices, which the reader's validation reports
    new_codes = np.zeros(rows, dtype)
    new_codes[valid] = positions
    validity = bitmap_of(valid) if indices.null_count else None
    new_indices: Any = pa.Array.from_buffers(indices.type, rows, [validity, buffer_of(new_codes)])
    values = gather(array.dictionary, used.astype(np.int64))
    return pa.DictionaryArray.from_arrays(new_indices, values, safe=False)
