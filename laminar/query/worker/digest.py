"""A digest of a stream of rows that does not depend on where its batches end.

Invariant: streams with equal digests have the same rows. The converse holds for flat columns, so a
task that runs again usually keeps its digest, and its readers keep their outputs.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.types as pat
from xxhash import xxh3_128

from laminar.partition.gather import unpack_bits


class Digest:
    """A running hash of the batches that pass through :meth:`observe`."""

    def __init__(self, schema: pa.Schema) -> None:
        self._columns = [_ColumnDigest(data_type) for data_type in schema.types]
        self._rows = 0

    def observe(self, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Hash each batch and yield it unchanged. No batch may be empty."""
        for batch in batches:
            for column, values in zip(self._columns, batch.columns, strict=True):
                column.add(values, self._rows)
            self._rows += len(batch)
            yield batch
            del batch  # do not hold it while the next one is computed

    @property
    def value(self) -> bytes:
        """The 16-byte digest of the rows so far."""
        combined = xxh3_128(self._rows.to_bytes(8))
        for column in self._columns:
            combined.update(column.digest())
        return combined.digest()


class _ColumnDigest:
    """Hashes nulls, lengths and values separately, so that the ends of batches leave no trace."""

    def __init__(self, data_type: Any) -> None:
        self._nulls = xxh3_128()
        self._lengths = xxh3_128()
        self._values = xxh3_128()
        self._is_boolean = pat.is_boolean(data_type)
        self._value_bytes = data_type.bit_width // 8 if _has_fixed_width(data_type) else 0
        self._offset_type: Any = None
        if pat.is_string(data_type) or pat.is_binary(data_type):
            self._offset_type = np.dtype(np.int32)
        elif pat.is_large_string(data_type) or pat.is_large_binary(data_type):
            self._offset_type = np.dtype(np.int64)

    def digest(self) -> bytes:
        return self._nulls.digest() + self._lengths.digest() + self._values.digest()

    def add(self, column: Any, first_row: int) -> None:
        """Hash an array that starts at position ``first_row`` of the stream."""
        is_flat = self._value_bytes or self._offset_type or self._is_boolean
        if not is_flat:
            self._values.update(pa.RecordBatch.from_arrays([column], ["column"]).serialize())
            return
        validity, *buffers = column.buffers()
        start = column.offset
        rows = len(column)
        if column.null_count:
            null_rows: Any = np.flatnonzero(~unpack_bits(validity, start, rows)) + first_row
            self._nulls.update(null_rows)
        if self._is_boolean:
            self._values.update(unpack_bits(buffers[0], start, rows).tobytes())
        elif width := self._value_bytes:
            self._values.update(buffers[0].slice(start * width, rows * width))
        else:
            offset_buffer, data = buffers
            first_byte = start * self._offset_type.itemsize
            offsets = np.frombuffer(offset_buffer, self._offset_type, rows + 1, first_byte)
            self._lengths.update(offsets[1:] - offsets[:-1])
            if offsets[-1] > offsets[0]:
                self._values.update(data.slice(int(offsets[0]), int(offsets[-1] - offsets[0])))


def _has_fixed_width(data_type: Any) -> bool:
    return (
        pat.is_primitive(data_type)
        or pat.is_decimal(data_type)
        or pat.is_fixed_size_binary(data_type)
    )
