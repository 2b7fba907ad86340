"""``BlockingShuffle``."""

from __future__ import annotations

from collections.abc import (
    Iterator,
)
from contextlib import ExitStack
from typing import Any, Self

import pyarrow as pa

from laminar.blocking.portal import LoopThread, blocking
from laminar.partition.numbered_partitioner import PartitionNumbers
from laminar.shuffle.partitioned.collector import Rows
from laminar.shuffle.partitioned.shuffle import PartitionedShuffle


class BlockingShuffle:
    """A :class:`~laminar.PartitionedShuffle` for synchronous code; one thread is enough."""

    def __init__(self, thread: LoopThread, shuffle: PartitionedShuffle) -> None:
        self.name, self.pool, self.partitions = shuffle.name, shuffle.pool, shuffle.partitions
        self._thread = thread
        self._source = shuffle
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        portal = self._thread.require_portal()
        self._stack.enter_context(portal.wrap_async_context_manager(self._source))
        return self

    def __exit__(self, *error: Any) -> None:
        if self._thread.portal is not None:  # otherwise closing the node has closed it
            self._stack.__exit__(*error)

    def insert(self, data: Rows, partition: PartitionNumbers | None = None) -> None:
        """See :meth:`PartitionedShuffle.insert`; a stream is read in the calling thread."""
        try:
            for due in self._source._collect(data, partition):
                if due:
                    self._thread.call(self._source._send_steps)
        except BaseException as error:
            self._thread.call(self._source._fail, error)
            raise

    finish = blocking(PartitionedShuffle.finish)

    def reader(self, partition: int) -> pa.RecordBatchReader:
        """See :meth:`PartitionedShuffle.reader`."""
        return self._source.reader(partition)

    def __iter__(self) -> Iterator[tuple[int, pa.RecordBatchReader]]:
        return iter(self._source)

    def zip(self, *others: BlockingShuffle) -> Iterator[tuple[int, list[pa.RecordBatchReader]]]:
        """See :meth:`PartitionedShuffle.zip`."""
        return self._source.zip(*(other._source for other in others))

    @property
    def partition_rows(self) -> dict[int, int]:
        """See :attr:`PartitionedShuffle.partition_rows`."""
        return self._source.partition_rows

    @property
    def partition_bytes(self) -> dict[int, int]:
        """See :attr:`PartitionedShuffle.partition_bytes`."""
        return self._source.partition_bytes

    @property
    def spilled_bytes(self) -> int:
        """Bytes that this node has written to disk."""
        return self._source.spilled_bytes
