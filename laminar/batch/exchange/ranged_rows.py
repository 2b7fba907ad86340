"""Rows that wait for a merge: sorted by range, with their partition in an extra, last column."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.segments import Numbers
from laminar.batch.exchange.merge_plan import Ranging
from laminar.partition.gather import array_of
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.partition.numbered_partitioner import COLUMN, numbers_of


class RangedRows:
    """Replaces the ``placement`` of a stage's rows, which has options of ``write_shuffle``."""

    def __init__(self, ranging: Ranging, placement: dict[str, Any]) -> None:
        self._width = np.uint32(ranging.width)
        self._dtype = np.min_scalar_type(ranging.partitions - 1)
        self._field = pa.field(COLUMN, pa.from_numpy_dtype(self._dtype))
        self._partitions_of = placement.get("partition") or _hashing(placement)
        self.placement = {
            "schema": placement["schema"].append(self._field),
            "partitions": ranging.ranges,
            "partition": self._ranges_of,
        }

    def numbered(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """``batch`` with the column of partitions."""
        numbers = self._partitions_of(batch).astype(self._dtype)
        return batch.append_column(self._field, array_of(numbers))

    def _ranges_of(self, batch: pa.RecordBatch) -> Numbers:
        ranges: Numbers = numbers_of(batch) // self._width
        return ranges


def _hashing(placement: dict[str, Any]) -> Callable[[pa.RecordBatch], Numbers]:
    count, function = placement["partitions"], placement.get("hash", "laminar")
    on_one_node = np.zeros(count, np.uint8)
    partitioner = HashPartitioner(
        placement["by"], ["all"], count, placement=on_one_node, hash=function
    )
    partitioner.check(placement["schema"])
    return partitioner.vnodes
