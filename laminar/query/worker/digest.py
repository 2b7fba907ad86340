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


class Digest:
    """Of the batches that pass through :meth:`of`."""

    def __init__(self, schema: pa.Schema) -> None:
        self._columns = [_Column(kind) for kind in schema.types]
        self._rows = 0

    def of(self, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """``batches``, none of which is empty."""
        for batch in batches:
            for column, values in zip(self._columns, batch.columns, strict=True):
                column.add(values, self._rows)
            self._rows += len(batch)
            yield batch
            del batch

    @property
    def value(self) -> bytes:
        """Sixteen bytes."""
        parts = (part.digest() for column in self._columns for part in column.parts)
        return xxh3_128(b"".join([self._rows.to_bytes(8), *parts])).digest()


class _Column:
    def __init__(self, kind: Any) -> None:
        self.parts = self._nulls, self._lengths, self._values = xxh3_128(), xxh3_128(), xxh3_128()
        is_fixed = pat.is_primitive(kind) or pat.is_decimal(kind) or pat.is_fixed_size_binary(kind)
        self._width = kind.bit_width // 8 if is_fixed else 0
        self._is_boolean = pat.is_boolean(kind)
        self._offsets: Any = None
        if pat.is_string(kind) or pat.is_binary(kind):
            self._offsets = np.dtype(np.int32)
        elif pat.is_large_string(kind) or pat.is_large_binary(kind):
            self._offsets = np.dtype(np.int64)

    def add(self, column: Any, position: int) -> None:
        if not (self._width or self._offsets or self._is_boolean):
            self._values.update(pa.RecordBatch.from_arrays([column], ["column"]).serialize())
            return
        validity, first, *rest = column.buffers()
        start, rows = column.offset, len(column)
        if column.null_count:
            nulls: Any = np.flatnonzero(_bits(validity, start, rows) == 0) + position
            self._nulls.update(nulls)
        if self._is_boolean:
            self._values.update(_bits(first, start, rows))
        elif self._width:
            self._values.update(first.slice(start * self._width, rows * self._width))
        else:
            ends = np.frombuffer(first, self._offsets, rows + 1, start * self._offsets.itemsize)
            self._lengths.update(ends[1:] - ends[:-1])
            if ends[-1] > ends[0]:
                self._values.update(rest[0].slice(int(ends[0]), int(ends[-1] - ends[0])))


def _bits(buffer: Any, start: int, count: int) -> Any:
    data = np.frombuffer(buffer, np.uint8)[start // 8 : (start + count + 7) // 8]
    return np.unpackbits(data, bitorder="little")[start % 8 : start % 8 + count]
