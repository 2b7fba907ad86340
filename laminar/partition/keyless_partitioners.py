"""Partitioners without a key: round-robin, broadcast, single-node and custom."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Literal

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError
from laminar.model import node_id
from laminar.partition.batch_split import split_by_node
from laminar.partition.partitioner import Parts, checked_nodes


class Keyless:
    """The base of the partitioners that need no key column."""

    def check(self, schema: pa.Schema) -> None:
        """Accept any schema."""


@checks_arguments()
class RoundRobinPartitioner(Keyless):
    """Distributes rows, or whole batches, over ``nodes`` round-robin.

    Its only state is :attr:`next`, the index of the next destination. Save and restore it to
    continue the same sequence.

    Raises :class:`~laminar.errors.ConfigError` for invalid arguments.
    """

    def __init__(
        self, nodes: Sequence[str], *, by: Literal["rows", "batches"] = "rows", start: int = 0
    ) -> None:
        self.nodes = checked_nodes(nodes)
        if by not in ("rows", "batches"):
            raise ConfigError(f"round robin must be by 'rows' or 'batches', got {by!r}")
        if not 0 <= start < len(self.nodes):
            raise ConfigError(f"start must be 0 to {len(self.nodes) - 1}, got {start}")
        self.by = by
        self.next = start

    def split(self, batch: pa.RecordBatch) -> Parts:
        """See :class:`~laminar.partition.partitioner.Partitioner`."""
        if batch.num_rows == 0:
            return []
        indices = self._indices(batch)
        if isinstance(indices, int):
            return [(indices, batch)]
        return split_by_node(batch, indices, len(self.nodes))

    def _indices(self, batch: pa.RecordBatch) -> int | npt.NDArray[Any]:
        """The node of all rows of ``batch``, or of each."""
        count, first = len(self.nodes), self.next
        if self.by == "batches":
            self.next = (first + 1) % count
            return first
        self.next = (first + batch.num_rows) % count
        return (np.arange(batch.num_rows) + first) % count


@checks_arguments()
class BroadcastPartitioner(Keyless):
    """Sends every row to each of ``nodes``, encoded once for all of them."""

    def __init__(self, nodes: Sequence[str]) -> None:
        self.nodes = checked_nodes(nodes)

    def split(self, batch: pa.RecordBatch) -> Parts:
        """The batch itself for every node."""
        return [(index, batch) for index in range(len(self.nodes))] if batch.num_rows else []


@checks_arguments()
class SinglePartitioner(Keyless):
    """Sends all rows to one node."""

    def __init__(self, node: str) -> None:
        self.nodes = (node_id(node),)

    def split(self, batch: pa.RecordBatch) -> Parts:
        """The batch itself."""
        return [(0, batch)] if batch.num_rows else []


@checks_arguments()
class CustomPartitioner(Keyless):
    """Sends each row to the node that ``function`` selects.

    ``function`` takes a batch and returns one index into ``nodes`` per row, as a numpy array, Arrow
    array or list of integers. It need be deterministic only if the consumer relies on that.
    """

    def __init__(self, function: Callable[[pa.RecordBatch], Any], nodes: Sequence[str]) -> None:
        self.nodes = checked_nodes(nodes)
        self._function = function

    def split(self, batch: pa.RecordBatch) -> Parts:
        """See :class:`~laminar.partition.partitioner.Partitioner`.

        Raises :class:`~laminar.errors.ConfigError` when the function returns anything but an
        index for each row, and whatever the function raises.
        """
        if batch.num_rows == 0:
            return []
        return split_by_node(batch, self._indices(batch), len(self.nodes))

    def _indices(self, batch: pa.RecordBatch) -> npt.NDArray[Any]:
        """The node of each row of ``batch``."""
        indices = self._function(batch)
        if isinstance(indices, pa.Array | pa.ChunkedArray):
            if indices.null_count:
                raise ConfigError(f"the partition function returned {indices.null_count} nulls")
            indices = indices.to_numpy()
        destinations = np.asarray(indices)
        if destinations.shape != (batch.num_rows,) or destinations.dtype.kind not in "iu":
            raise ConfigError(
                f"the partition function must return {batch.num_rows} integers, one per row, but "
                f"returned {destinations.dtype} of shape {destinations.shape}"
            )
        least, most = destinations.min(), destinations.max()
        if least < 0 or most >= len(self.nodes):
            raise ConfigError(
                f"the partition function must return node indices 0 to {len(self.nodes) - 1}, but "
                f"returned {least} to {most}"
            )
        return destinations
