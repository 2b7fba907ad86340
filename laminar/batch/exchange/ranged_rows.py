"""Prepares the output of a task for a merge; see :mod:`.merge_plan`.

The rows are stored by range of partitions, not by partition. Each row carries its partition number
in an extra, last column, by which the merge sorts it later.
"""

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
    """Turns the options of ``write_shuffle`` that place rows by partition into options by range.

    Pass each batch through :meth:`with_partition_column`, and write it with the options in
    :attr:`placement`.
    """

    def __init__(self, ranging: Ranging, placement: dict[str, Any]) -> None:
        self._width = np.uint32(ranging.width)
        self._dtype = np.min_scalar_type(ranging.partitions - 1)
        self._field = pa.field(COLUMN, pa.from_numpy_dtype(self._dtype))
        self._partitions_of = placement.get("partition") or _hash_partitioning(placement)
        self.placement = {
            "schema": placement["schema"].append(self._field),
            "partitions": ranging.ranges,
            "partition": self._ranges_of,
        }

    def with_partition_column(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Return ``batch`` with a last column that holds the partition number of each row."""
        numbers = self._partitions_of(batch).astype(self._dtype)
        return batch.append_column(self._field, array_of(numbers))

    def _ranges_of(self, batch: pa.RecordBatch) -> Numbers:
        ranges: Numbers = numbers_of(batch) // self._width
        return ranges


def _hash_partitioning(placement: dict[str, Any]) -> Callable[[pa.RecordBatch], Numbers]:
    """A function that gives the partition of each row by hashing the keys in ``placement``."""
    partitions = placement["partitions"]
    hash_name = placement.get("hash", "laminar")
    on_one_node = np.zeros(partitions, np.uint8)  # only the partitions matter, not their owners
    partitioner = HashPartitioner(
        placement["by"], ["all"], partitions, placement=on_one_node, hash=hash_name
    )
    partitioner.check(placement["schema"])
    return partitioner.vnodes
