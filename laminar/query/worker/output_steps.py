"""Applies the ``OutputStep`` of a stage to the batches of a task."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
import pyarrow as pa

from laminar.partition.gather import array_of
from laminar.partition.hashing import GOLDEN
from laminar.query.memory import Memory
from laminar.query.plan.operators import OutputStep, TieBreaker, TopRows
from laminar.query.worker.top_rows import top_rows


def apply_step(
    step: OutputStep | None, batches: Iterator[pa.RecordBatch], task: int, memory: Memory
) -> Iterator[pa.RecordBatch]:
    """Return the batches after ``step``. No batch is empty, before or after."""
    if step is None:
        return batches
    if isinstance(step, TopRows):
        return top_rows(batches, step, chunk_bytes=4 * memory.batch_bytes)
    if isinstance(step, TieBreaker):
        return _with_tie_breakers(batches, step.position)
    return (filled(batch, step.position, task) for batch in batches)


def filled(batch: pa.RecordBatch, position: int, values: Any) -> pa.RecordBatch:
    """Replace a BIGINT column with one number, or with a NumPy array of them."""
    column = array_of(np.full(len(batch), values, np.int64))
    return batch.set_column(position, batch.schema.field(position), column)


def _with_tie_breakers(
    batches: Iterator[pa.RecordBatch], position: int
) -> Iterator[pa.RecordBatch]:
    """The values follow from the positions of the rows, so a rerun keeps its digest."""
    first_row = 0
    for batch in batches:
        rows = np.arange(first_row, first_row + len(batch), dtype=np.uint64)
        yield filled(batch, position, (rows * GOLDEN).view(np.int64))
        first_row += len(batch)
