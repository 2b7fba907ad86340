"""Collects small batches before they are split. No I/O.

Each part of a batch has a fixed cost per column when it is gathered, sent and written. With many
partitions that exceeds the cost of copying the rows into a larger batch first.
"""

from __future__ import annotations

from typing import Final

import pyarrow as pa

from laminar.arrow.buffer.row_buffer import COLUMN_OVERHEAD_BYTES, is_flat
from laminar.arrow.codec import has_dictionaries
from laminar.arrow.unifying import concat
from laminar.io.memory_budget import MANY_PARTITIONS

RUN_ROWS: Final = 1024
"""With this many rows per partition, the fixed cost no longer justifies a copy."""

SHORT_RUN_ROWS: Final = 4
"""Replaces :data:`RUN_ROWS` with few partitions. Very long values are read in shorter batches."""


class Collector:
    """Holds at most ``limit_bytes`` of batches of one schema, and keeps the order of rows."""

    def __init__(self, partitions: int, limit_bytes: int) -> None:
        self._has_many_parts = partitions >= MANY_PARTITIONS
        self._rows_wanted = partitions * (RUN_ROWS if self._has_many_parts else SHORT_RUN_ROWS)
        self._limit = limit_bytes
        self._held: list[pa.RecordBatch] = []
        self._rows = self._bytes = 0

    def add(self, batch: pa.RecordBatch) -> list[pa.RecordBatch]:
        """Accept ``batch``, and return the batches that are ready to be split."""
        size = batch.get_total_buffer_size() + COLUMN_OVERHEAD_BYTES * batch.num_columns
        if len(batch) >= self._rows_wanted or 2 * size > self._limit or not self._may_hold(batch):
            return [*self.flush(), batch]
        ready = self.flush() if self._bytes + size > self._limit else []
        self._held.append(batch)
        self._rows += batch.num_rows
        self._bytes += size
        return ready + self.flush() if self._rows >= self._rows_wanted else ready

    def _may_hold(self, batch: pa.RecordBatch) -> bool:
        """With few partitions, dictionaries are excluded: each part would get all long values."""
        schema = batch.schema
        return is_flat(schema) and (self._has_many_parts or not has_dictionaries(schema))

    def flush(self) -> list[pa.RecordBatch]:
        """Return all held rows, concatenated if possible."""
        held, self._held = self._held, []
        self._rows = self._bytes = 0
        try:
            return [concat(held)] if len(held) > 1 else held
        except pa.ArrowInvalid:  # Arrow does not unify dictionaries that contain a null
            return held
