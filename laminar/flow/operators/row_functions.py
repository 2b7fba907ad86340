"""Stateless operations: map, filter and the processing-time stamp."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import cache
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.arrow.codec import copied, single_batch
from laminar.batch.function_results.columns import is_dict, table_of
from laminar.batch.function_results.stream_features import with_input_features
from laminar.flow.operators.grouping import with_column
from laminar.flow.operators.times import timestamps
from laminar.flow.steps import Filter, Map, Stateless
from laminar.partition.gather import filter_rows

_log = logging.getLogger(__name__)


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
            return _mapped(operation, batch)
        if isinstance(operation, Filter):
            return _filtered(operation, batch)
        if not operation.processing:
            return batch
        now = timestamps(np.full(batch.num_rows, self._now_us), "UTC")
        return with_column(batch, operation.column, now)


def _mapped(operation: Map, batch: pa.RecordBatch) -> pa.RecordBatch | None:
    result: Any = operation.function(batch)
    if result is None:
        return None
    rows = _batch_of_dict(result) if is_dict(result) else single_batch(result)
    return rows if operation.planned else with_input_features(rows, batch.schema, _warn_once)


def _batch_of_dict(columns: Any) -> pa.RecordBatch:
    try:
        table = table_of(columns)
    except ValueError as error:
        raise ValueError(f"in the dict that a function of map() returned, {error}") from None
    return copied(single_batch(table))  # a model may reuse its arrays


@cache
def _warn_once(note: str) -> None:
    _log.warning("%s", note.removeprefix("warning: "))


def _filtered(operation: Filter, batch: pa.RecordBatch) -> pa.RecordBatch:
    condition: Any = operation.condition
    if not isinstance(condition, pc.Expression):
        condition = condition(batch)
        if not isinstance(condition, pa.Array | pa.ChunkedArray):
            condition = pa.array(condition)
    return filter_rows(batch, condition)
