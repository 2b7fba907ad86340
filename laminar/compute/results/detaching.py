"""Separates a result from memory that it must not share while it waits to be written. Pure.

Arrow wraps a NumPy array or a tensor without a copy, and models often reuse their output buffer.

Invariant: the rows that are written are those that the function returned, whatever it does next.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

import pyarrow as pa

from laminar.arrow.codec import copied, size_of
from laminar.arrow.dictionaries import dictionaries_in
from laminar.arrow.nested_types import any_type
from laminar.arrow.row_sizes import bounded_slices
from laminar.io.memory_budget import BATCH_BYTES_MAX
from laminar.io.nested import FieldPath, children, map_child_arrays


class Detacher:
    """Copies the results of one partition."""

    def __init__(self) -> None:
        self._dictionaries: dict[FieldPath, Any] = {}
        """The last copy for each field, which batches with equal dictionaries share."""

    def detached(
        self, result: pa.RecordBatch, given: pa.RecordBatch | None
    ) -> Iterator[pa.RecordBatch]:
        """``result``, with copies of the columns that are not from the input batch ``given``."""
        foreign = _foreign_positions(result, given)
        if not foreign:
            yield result
            return
        for part in bounded_slices(result, BATCH_BYTES_MAX):
            columns = part.columns
            for index, column in zip(foreign, copied(part.select(foreign)).columns, strict=True):
                columns[index] = self._with_own_dictionaries((str(index),), column)
            yield pa.RecordBatch.from_arrays(columns, schema=result.schema)

    def _with_own_dictionaries(self, path: FieldPath, array: Any) -> Any:
        kind = array.type
        if isinstance(array, pa.ExtensionArray):
            return kind.wrap_array(self._with_own_dictionaries(path, array.storage))
        if pa.types.is_dictionary(kind):
            copy = self._dictionaries.get(path)
            if copy is None or not _have_same_bits(copy, array.dictionary):
                copy = self._dictionaries[path] = pa.concat_arrays([array.dictionary])
            return pa.DictionaryArray.from_arrays(array.indices, copy, ordered=kind.ordered)
        if children(kind) and any_type(kind, pa.types.is_dictionary):
            return map_child_arrays(
                array,
                kind,
                lambda child, field: self._with_own_dictionaries((*path, field.name), child),
            )
        return array


def _have_same_bits(array: Any, other: Any) -> bool:
    if array.type == other.type and pa.types.is_floating(array.type):
        bits = pa.binary(array.type.byte_width)
        return bool(array.view(bits).equals(other.view(bits)))
    return bool(array.equals(other))


def _foreign_positions(result: pa.RecordBatch, given: pa.RecordBatch | None) -> list[int]:
    if result is given or not result.num_rows:
        return []
    shared: set[int] = set()
    if given is not None and not _is_short_slice(result, given):
        shared = _addresses(given.columns)
    return [index for index, column in enumerate(result.columns) if _addresses([column]) - shared]


def _is_short_slice(result: pa.RecordBatch, given: pa.RecordBatch) -> bool:
    """A short slice of the input would keep all of that in memory."""
    is_short = 2 * result.num_rows < given.num_rows
    return is_short and result.get_total_buffer_size() > 2 * size_of(result)


def _addresses(columns: Iterable[Any]) -> set[int]:
    addresses: set[int] = set()
    for column in columns:
        addresses.update(buffer.address for buffer in column.buffers() if buffer)
        addresses |= _addresses(dictionaries_in(column))
    return addresses
