"""Applies the ``OutputStep`` of a stage to the batches of a task."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import pyarrow as pa

from laminar.partition.gather import array_of
from laminar.query.memory import Memory
from laminar.query.plan.operators import OutputStep, TopRows
from laminar.query.worker.top_rows import top_rows


def apply_step(
    step: OutputStep | None, batches: Iterator[pa.RecordBatch], task: int, memory: Memory
) -> Iterator[pa.RecordBatch]:
    """Return the batches after ``step``. No batch is empty, before or after."""
    if step is None:
        return batches
    if isinstance(step, TopRows):
        return top_rows(batches, step, chunk_bytes=4 * memory.batch_bytes)
    return (_filled(batch, step.position, task) for batch in batches)


def _filled(batch: pa.RecordBatch, position: int, value: int) -> pa.RecordBatch:
    values = array_of(np.full(len(batch), value, np.int64))
    return batch.set_column(position, batch.schema.field(position), values)
