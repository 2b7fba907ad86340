"""``BlockingShuffle``."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Any, Self

import pyarrow as pa

from laminar.blocking.portal import checked_timeout, within
from laminar.errors import ClosedError
from laminar.partition.numbered_partitioner import PartitionNumbers
from laminar.shuffle.partitioned.bounded_input import Rows
from laminar.shuffle.partitioned.shuffle import PartitionedShuffle
from laminar.support.forks import is_inherited
from laminar.support.interrupts import passes_interrupts
from laminar.support.loop_thread import Block, LoopThread


class BlockingShuffle:
    """A :class:`~laminar.PartitionedShuffle` for synchronous code; one thread is enough.

    Any number of threads may insert, finish and read. An ``insert`` that is still running when
    another thread calls ``finish`` raises :class:`~laminar.errors.ClosedError`.

    A call that has waited its ``timeout_s`` raises :class:`TimeoutError`, and fails the shuffle.
    """

    def __init__(
        self, thread: LoopThread, shuffle: PartitionedShuffle, timeout_s: float = math.inf
    ) -> None:
        self.name, self.pool, self.partitions = shuffle.name, shuffle.pool, shuffle.partitions
        self._thread = thread
        self._source = shuffle
        self._timeout_s = timeout_s
        self._peers = f"the other nodes of shuffle {shuffle.name!r}"
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        self._stack.enter_context(Block(self._thread, self._source))
        return self

    def __exit__(self, *error: Any) -> None:
        if not is_inherited(self._thread) and self._thread.is_open:  # or the node has closed it
            self._stack.__exit__(*error)

    @passes_interrupts
    def insert(
        self,
        data: Rows,
        partition: PartitionNumbers | None = None,
        *,
        timeout_s: float | None = None,
    ) -> None:
        """See :meth:`PartitionedShuffle.insert`; a stream is read in the calling thread.

        ``timeout_s`` applies each time that collected rows are sent.
        """
        limit_s = checked_timeout(timeout_s, self._timeout_s)
        try:
            for due in self._source._collect(data, partition):
                if due:
                    self._source._split_steps()
                    self._thread.call(within, limit_s, self._peers, self._source._send_steps)
        except BaseException as error:
            with suppress(ClosedError):  # the node is closed, and the shuffle with it
                self._thread.call(self._source._fail, error)
            raise

    def finish(self, *, timeout_s: float | None = None) -> None:
        """End this node's input, and wait for all nodes; see :meth:`PartitionedShuffle.finish`."""
        limit_s = checked_timeout(timeout_s, self._timeout_s)
        self._thread.call(within, limit_s, self._peers, self._source.finish)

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
