"""Prunes dictionaries that differ from batch to batch: drops the values that a batch does not use.

A block is stored with its whole dictionaries, so that a reader gets the writer's codes. If each
batch of an output has a large dictionary of its own, no common codes exist, and every partition
would need all these dictionaries. Only such a column is pruned.

Invariant: no value, null or type changes, and the remaining values keep their order. An ordered
dictionary stays whole, because its unused values define how the values of other batches compare.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.codec import size_of
from laminar.arrow.dictionaries import dictionaries_in, with_distinct_codes
from laminar.arrow.fixed_schema import POLARS_ENUM
from laminar.arrow.nested_types import any_type, physical_children
from laminar.partition.gather import bitmap_of, buffer_of, gather, valid_rows

WHOLE_BYTES: Final = 4 << 10
"""A dictionary up to this size always stays whole."""

USED_SHARE_MAX: Final = 1 / 2
"""A dictionary stays whole if more of it is used, since equal dictionaries are cheaper to read."""

DISTINCT_BYTES_MAX: Final = 16 << 20
DISTINCT_COUNT_MAX: Final = 16
"""The different dictionaries of an output that stay whole. A reader can cache all of them."""

REPEATED_BYTES_MAX: Final = 256 << 10
"""Each pruned block repeats the dictionaries of the other columns, so these must be small."""


class DistinctDictionaries:
    """The large dictionaries that one output has had, apart from those whose codes agree."""

    def __init__(self) -> None:
        self._known: dict[tuple[int, int], list[Any]] = defaultdict(list)
        """By column, and by position within that column."""

    def add(self, batch: pa.RecordBatch, columns: Iterable[int]) -> None:
        for column in columns:
            for position, new in enumerate(dictionaries_in(batch.column(column))):
                if new.get_total_buffer_size() > WHOLE_BYTES:
                    _add_distinct(self._known[column, position], new)

    def pop_columns_to_prune(self) -> list[int]:
        """Forget and return the columns without common codes, once any has many dictionaries."""
        if not any(map(_exceed_limits, self._known.values())):
            return []
        shared = {place: known[0] for place, known in self._known.items() if len(known) == 1}
        shared_bytes = sum(dictionary.get_total_buffer_size() for dictionary in shared.values())
        if shared_bytes > REPEATED_BYTES_MAX:
            return []
        columns = {column for column, _ in self._known} - {column for column, _ in shared}
        for place in [place for place in self._known if place[0] in columns]:
            del self._known[place]
        return sorted(columns)


def _add_distinct(known: list[Any], new: Any) -> None:
    if not _exceed_limits(known):
        known[:] = with_distinct_codes(known, new)


def _exceed_limits(dictionaries: list[Any]) -> bool:
    size = sum(dictionary.get_total_buffer_size() for dictionary in dictionaries)
    count = len(dictionaries)
    return count > DISTINCT_COUNT_MAX or (count > 1 and size > DISTINCT_BYTES_MAX)


def pruned(batch: pa.RecordBatch, columns: Iterable[int]) -> pa.RecordBatch:
    """Prune the dictionaries of ``columns`` that are larger than the rows of ``batch``."""
    whole_bytes = 0
    for index in columns:
        column = batch.column(index)
        if getattr(column, "dictionary", column).get_total_buffer_size() <= WHOLE_BYTES:
            continue
        field, whole_bytes = batch.schema.field(index), whole_bytes or size_of(batch)
        rewritten = _pruned_array(column, field, max(WHOLE_BYTES, whole_bytes))
        if rewritten is not column:
            batch = batch.set_column(index, field, rewritten)
    return batch


def _pruned_array(array: Any, field: Any, whole_bytes: int) -> Any:
    """Prune the dictionaries that are larger than ``whole_bytes``."""
    kind = array.type
    if not len(array) or array.get_total_buffer_size() <= whole_bytes:
        return array
    if isinstance(kind, pa.BaseExtensionType):
        return array  # the extension may give the indices a meaning
    if pat.is_dictionary(kind):
        is_fixed = kind.ordered or POLARS_ENUM in (field.metadata or ())
        if is_fixed or array.dictionary.get_total_buffer_size() <= whole_bytes:
            return array
        return _with_used_values(array)
    if not any_type(kind, pat.is_dictionary) or pat.is_run_end_encoded(kind):
        return array
    return _with_pruned_children(array, whole_bytes)


def _with_pruned_children(array: Any, whole_bytes: int) -> Any:
    kind = array.type
    copy: Any = gather(array, np.arange(len(array)))  # a slice has the children of its parent
    children = [
        _pruned_array(child, kind.field(index), whole_bytes)
        for index, child in enumerate(physical_children(copy))
    ]
    buffers = copy.buffers()[: kind.num_buffers]
    return pa.Array.from_buffers(kind, len(copy), buffers, copy.null_count, children=children)


def _with_used_values(array: Any) -> Any:
    indices, rows = array.indices, len(array)
    dtype = np.dtype(str(indices.type))
    codes = np.frombuffer(indices.buffers()[1], dtype, rows, indices.offset * dtype.itemsize)
    valid = valid_rows(indices)
    present, size = codes[valid] if indices.null_count else codes, len(array.dictionary)
    if len(present) and not 0 <= present.min() <= present.max() < size:
        return array  # invalid indices, which the reader's validation reports
    is_used = np.zeros(size, np.bool_)  # np.unique would sort the codes
    is_used[present] = True
    used = np.flatnonzero(is_used)
    if len(used) > USED_SHARE_MAX * size:
        return array
    positions = np.empty(size, dtype)
    positions[used] = np.arange(len(used))
    new_codes = np.zeros(rows, dtype)
    new_codes[valid] = positions[present]
    validity = bitmap_of(valid) if indices.null_count else None
    new_indices: Any = pa.Array.from_buffers(indices.type, rows, [validity, buffer_of(new_codes)])
    values = gather(array.dictionary, used.astype(np.int64, copy=False))
    return pa.DictionaryArray.from_arrays(new_indices, values, safe=False)
