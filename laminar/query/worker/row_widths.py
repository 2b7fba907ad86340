"""Measures the rows of a task's input files, and lowers the task's batch size for wide ones.

The planner cannot know the size of a ``string_agg``, or that one row in a million has an image.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

import numpy as np
import pyarrow as pa

from laminar.arrow.row_sizes import byte_offsets, row_sizes
from laminar.query.memory import BATCH_EXCESS_MAX, WIDE_ROW_BYTES, Memory
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import Kind

_STRIDE_ROWS: Final = 32
"""Single rows are measured only if a run of this many could hold a wide one."""

_OUTLIER_BYTES_MIN: Final = BATCH_EXCESS_MAX * WIDE_ROW_BYTES
_REPEATING: Final = (*ops.JOINS, Kind.UNNEST, Kind.WINDOW, Kind.SCALAR_SUBQUERIES)


@dataclass(slots=True)
class RowWidths:
    """The sizes of the rows of some input files. Narrow rows may be omitted."""

    mean_bytes: float = 0
    """The largest mean of one file."""
    widest_bytes: int = 0
    outlier_bytes: int = 0
    """The total size of the wide rows."""

    def observe(self, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Measure the batches of one file, and yield them unchanged."""
        rows = size_bytes = 0
        for batch in batches:
            rows += len(batch)
            if len(batch) and batch.get_total_buffer_size() >= _OUTLIER_BYTES_MIN:
                size_bytes += self._measure(batch)
            yield batch
        self.mean_bytes = max(self.mean_bytes, size_bytes / max(1, rows))

    def _measure(self, batch: pa.RecordBatch) -> int:
        bounds = np.append(np.arange(0, len(batch), _STRIDE_ROWS), len(batch))
        sizes = np.diff(byte_offsets(batch.columns, bounds))
        if sizes.max() >= _OUTLIER_BYTES_MIN:
            sizes = row_sizes(batch)
            self.widest_bytes = max(self.widest_bytes, int(sizes.max()))
            self.outlier_bytes += int(sizes[sizes >= _OUTLIER_BYTES_MIN].sum())
        return int(sizes.sum())

    def batch_rows(self, planned_rows: int, plan: ops.Plan, memory: Memory) -> int:
        """Return ``planned_rows``, unless such batches of ``plan`` would be much too large."""
        row_bytes = self.mean_bytes
        has_many_outliers = self.outlier_bytes > BATCH_EXCESS_MAX * memory.batch_bytes
        if self.outlier_bytes and (has_many_outliers or ops.contains(plan, *_REPEATING)):
            row_bytes = max(row_bytes, self.widest_bytes / BATCH_EXCESS_MAX)
        rows = memory.fit_batch_rows(planned_rows, row_bytes)
        return rows if 2 * rows <= planned_rows else planned_rows
