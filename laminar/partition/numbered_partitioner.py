"""Splits batches whose rows carry their partition number in an extra, last column."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeAlias

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from laminar.errors import ConfigError
from laminar.partition.batch_split import split_by_rank
from laminar.partition.gather import array_of
from laminar.partition.hash_partitioner import ranks_by_node
from laminar.partition.keyless_partitioners import Keyless
from laminar.partition.partitioner import Parts, checked_nodes

PartitionNumbers: TypeAlias = int | Sequence[int] | np.ndarray | pa.Array  # type: ignore[type-arg]
"""One partition for all rows, or one for each."""

COLUMN: Final = "partition"


class NumberedPartitioner(Keyless):
    """Sends partition ``p`` to ``nodes[placement[p]]``, or to all nodes without a ``placement``.

    ``description`` names what else all senders must agree on.
    """

    def __init__(
        self,
        nodes: Sequence[str],
        placement: npt.NDArray[np.intp] | None,
        description: Mapping[str, str],
    ) -> None:
        self.nodes = checked_nodes(nodes)
        self.description = description
        self._ranking = None if placement is None else ranks_by_node(placement, len(self.nodes))
        self._number_type = np.min_scalar_type(0 if placement is None else len(placement) - 1)

    def numbered(self, batch: pa.RecordBatch, numbers: int | npt.NDArray[Any]) -> pa.RecordBatch:
        """``batch`` with the column of partition numbers, which must be in range."""
        column = np.empty(batch.num_rows, self._number_type)
        column[:] = numbers
        return batch.append_column(COLUMN, array_of(column))

    def split(self, batch: pa.RecordBatch) -> Parts:
        """Within a part, rows are in order of partition, and otherwise keep their order."""
        if batch.num_rows == 0:
            return []
        if self._ranking is None:
            return [(index, batch) for index in range(len(self.nodes))]
        ranks, node_starts = self._ranking
        return split_by_rank(batch, ranks.take(numbers_of(batch)), node_starts)


def numbers_of(batch: pa.RecordBatch) -> npt.NDArray[Any]:
    """The partition numbers of a numbered batch."""
    column = batch.column(batch.num_columns - 1)
    kind = np.dtype(str(column.type))
    data: Any = column.buffers()[1] or b""
    return np.frombuffer(data, kind, len(column), column.offset * kind.itemsize * bool(len(column)))


def checked_numbers(given: PartitionNumbers, partitions: int) -> npt.NDArray[Any]:
    """``given`` as an array of zero or one dimension. Raises :class:`ConfigError`."""
    if isinstance(given, pa.Array | pa.ChunkedArray) and given.null_count:
        raise ConfigError(f"partition has {given.null_count:,} nulls: give each row a partition")
    numbers = np.asarray(given)
    if numbers.ndim > 1 or (numbers.size and numbers.dtype.kind not in "iu"):
        raise ConfigError(
            f"partition must be an integer, or one integer per row, got {numbers.dtype} of shape "
            f"{numbers.shape}"
        )
    if numbers.size and not 0 <= numbers.min() <= numbers.max() < partitions:
        wrong = numbers.min() if numbers.min() < 0 else numbers.max()
        raise ConfigError(f"partition must be 0 to {partitions - 1}, got {wrong}")
    return numbers
