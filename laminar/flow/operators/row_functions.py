"""Stateless operations: map, filter and the processing-time stamp."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.arrow.codec import single_batch
from laminar.flow.operators.grouping import with_column
from laminar.flow.operators.times import timestamps
from laminar.flow.steps import Filter, Map, Stateless
from laminar.partition.gather import filter_rows


class Evaluation:
    """Applies chains of operations to one batch, computing each shared prefix once."""

    def __init__(self, batch: pa.RecordBatch | None, now_us: int = 0) -> None:
        self._batch = batch if batch is not None and batch.num_rows else None
        self._now_us = now_us
        self._next: dict[int, Evaluation] = {}

    def after(self, operations: Sequence[Stateless]) -> pa.RecordBatch | None:
        """The batch after ``operations``; None when no row is left."""
        node = self
        for operation in operations:
            if node._batch is None:
                break
            if id(operation) not in node._next:
                node._next[id(operation)] = Evaluation(self._apply(operation, node._batch))
            node = node._next[id(operation)]
        return node._batch

    def _apply(self, operation: Stateless, batch: pa.RecordBatch) -> pa.RecordBatch | None:
        if isinstance(operation, Map):
            result = operation.function(batch)
            return None if result is None else single_batch(result)
        if isinstance(operation, Filter):
            return _filtered(operation, batch)
        if not operation.processing:
            return batch
        now = timestamps(np.full(batch.num_rows, self._now_us), "UTC")
        return with_column(batch, operation.column, now)


def _filtered(operation: Filter, batch: pa.RecordBatch) -> pa.RecordBatch:
    condition: Any = operation.condition
    if not isinstance(condition, pc.Expression):
        condition = condition(batch)
        if not isinstance(condition, pa.Array | pa.ChunkedArray):
            condition = pa.array(condition)
    return filter_rows(batch, condition)
