"""Splits the rows of many calls together, with the result of splitting each call's alone. Pure."""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from laminar.partition.batch_split import split_by_node
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.partition.keyless_partitioners import (
    BroadcastPartitioner,
    CustomPartitioner,
    RoundRobinPartitioner,
    SinglePartitioner,
)
from laminar.partition.numbered_partitioner import NumberedPartitioner, numbers_of
from laminar.partition.partitioner import Partitioner, Parts
from laminar.partition.range_partitioner import RangePartitioner

_BY_KEY: Final = (HashPartitioner, RangePartitioner)
_WHOLE: Final = (BroadcastPartitioner, SinglePartitioner)
_BY_CALL: Final = (CustomPartitioner, RoundRobinPartitioner)


class StepSplitter:
    """Splits in two phases: :meth:`tag` for each batch, and :meth:`split_step` for many of them.

    A partitioner with a state or a user's function chooses the nodes in the first phase, so it
    sees each batch and fails the call that sent it. The choice travels in an extra column.
    """

    def __init__(self, partitioner: Partitioner) -> None:
        kind = type(partitioner)  # a subclass may split in any way
        self.is_by_key = kind in _BY_KEY
        self.is_stateless = kind in _BY_KEY or kind in _WHOLE
        """Whether a row's node depends on nothing but the row."""
        self.has_steps = self.is_stateless or kind in _BY_CALL
        self.copies = len(partitioner.nodes) if kind is BroadcastPartitioner else 1
        """The number of nodes that get each row."""
        self.split = partitioner.split
        """Splits one batch that is not tagged."""
        self._nodes = len(partitioner.nodes)
        self._chooser: CustomPartitioner | RoundRobinPartitioner | None = None
        if isinstance(partitioner, HashPartitioner) and self.is_by_key:
            self.split = partitioner._for_exchange().split
        elif isinstance(partitioner, CustomPartitioner | RoundRobinPartitioner):
            self._chooser = partitioner
            self._numbering = NumberedPartitioner(partitioner.nodes, np.arange(self._nodes), {})

    def tag(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """``batch`` as :meth:`split_step` takes it. Raises what the partitioner raises."""
        if self._chooser is None:
            return batch
        return self._numbering.numbered(batch, self._chooser._indices(batch) if len(batch) else 0)

    def untag(self, step: pa.RecordBatch) -> pa.RecordBatch:
        """The rows of ``step`` with the caller's schema."""
        return step if self._chooser is None else step.remove_column(step.num_columns - 1)

    def split_step(self, step: pa.RecordBatch) -> Parts:
        """Split a concatenation of tagged batches."""
        if self._chooser is None:
            return self.split(step)
        return split_by_node(self.untag(step), numbers_of(step), self._nodes) if len(step) else []
