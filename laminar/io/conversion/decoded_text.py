"""Spares the writer from encoding text again that was decoded only for the function. Pure.

Invariant: a column of a result is replaced only if it is the very memory that was decoded. Arrow
arrays are immutable, so the dictionary array then has the same values.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Any

import pyarrow as pa


class DecodedText:
    """The text columns of the batch that the function has read last, with their encoded form."""

    def __init__(self) -> None:
        self.last_batch: pa.RecordBatch | None = None
        self._columns: dict[str, tuple[Any, Any]] = {}

    def remember(self, held: pa.RecordBatch, decoded: pa.RecordBatch) -> None:
        """``decoded`` has the rows of ``held``. An engine may call this in any thread."""
        columns = {}
        for index, kind in enumerate(held.schema.types):
            if pa.types.is_dictionary(kind):
                text = decoded.column(index)
                if isinstance(text, pa.StringArray | pa.StringViewArray):
                    columns[decoded.field(index).name] = (text, held.column(index))
        self._columns = columns
        self.last_batch = decoded

    def encoded_columns(self, result: pa.RecordBatch) -> dict[str, Any]:
        """The dictionary arrays of the columns that ``result`` passes through, by name."""
        found = {}
        for name, (text, encoded) in self._columns.items():
            index = result.schema.get_field_index(name)
            if index >= 0 and _memory_of(result.column(index)) == _memory_of(text):
                found[name] = encoded
        return found

    def with_encoded(self, names: Container[str], result: pa.RecordBatch) -> pa.RecordBatch:
        """``result`` with dictionary arrays for the columns ``names`` that it passes through."""
        for name, encoded in self.encoded_columns(result).items():
            if name in names:
                result = result.set_column(result.schema.get_field_index(name), name, encoded)
        return result


def _memory_of(array: Any) -> tuple[object, ...]:
    addresses = [buffer.address if buffer else None for buffer in array.buffers()]
    return (array.type, array.offset, len(array), array.null_count, *addresses)
