"""The functions that a job applies to batches without state: map and filter."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from laminar.flow.stream import Filter, Map
from laminar.shuffle.arrow.codec import single_batch


def apply(operations: Sequence[Map | Filter], batch: pa.RecordBatch) -> pa.RecordBatch | None:
    """``batch`` after all operations; None when no row is left."""
    for operation in operations:
        if isinstance(operation, Map):
            result = operation.function(batch)
            if result is None:
                return None
            batch = single_batch(result)
        else:
            batch = _filtered(operation, batch)
        if not batch.num_rows:
            return None
    return batch


def _filtered(operation: Filter, batch: pa.RecordBatch) -> pa.RecordBatch:
    condition: Any = operation.condition
    if not isinstance(condition, pc.Expression):
        condition = condition(batch)
        if not isinstance(condition, pa.Array | pa.ChunkedArray):
            condition = pa.array(condition)
    return batch.filter(condition)
