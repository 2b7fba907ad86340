"""The input of a bounded shuffle on one node: checks and tags its batches, and collects steps.

Invariant: steps have each caller's rows in order. Rows that wait for a step are a copy, unless they
are immutable and keep little other memory alive. Thread-safe.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from threading import Lock
from typing import Final, TypeAlias, cast

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.segments import Numbers
from laminar.arrow.codec import (
    ArrowData,
    Piece,
    SupportsArrowArray,
    SupportsArrowStream,
    batches_of,
    is_pyarrow,
    split_rows,
)
from laminar.arrow.collector import Collector, wanted_step_bytes
from laminar.arrow.concatenation import Concatenator
from laminar.arrow.pandas_index import without_undeclared_index
from laminar.errors import ConfigError, UnsupportedKeyError
from laminar.partition.hashing import check_key_type, hash_columns
from laminar.partition.numbered_partitioner import PartitionNumbers, checked_numbers
from laminar.shuffle.partitioned.routing import Routing
from laminar.shuffle.schemas import TargetSchema

Rows: TypeAlias = ArrowData | Iterable[ArrowData]
Placing: TypeAlias = PartitionNumbers | Callable[[pa.RecordBatch], PartitionNumbers]
"""The partitions of the rows, or a function that returns them for each batch."""

STEP_BYTES_MAX: Final = 64 << 20

SPREAD_COLUMNS_MAX: Final = 16

PIECE_BYTES: Final = 4 << 20
"""A batch up to this size is never cut, and a step may have it under any memory limit."""


class BoundedInput:
    """The input of the shuffle ``name`` on one node. ``schema`` defaults to that of the rows.

    A step has ``partition_bytes`` for each partition, if memory allows. ``are_immutable`` promises
    that the caller never changes the memory of a batch.
    """

    def __init__(
        self,
        name: str,
        routing: Routing,
        schema: pa.Schema | None,
        memory_limit_bytes: int,
        dictionary_bytes_max: int = sys.maxsize,
        *,
        partition_bytes: int = 0,
        are_immutable: bool = False,
    ) -> None:
        self.steps: deque[list[pa.RecordBatch]] = deque()
        """Complete steps, oldest first; see :meth:`take`."""
        self._name, self._routing = name, routing
        self._declared = schema
        self._schema = None if schema is None else TargetSchema(schema, is_declared=True)
        self._next_spread: int | None = None
        self._dictionary_bytes_max = dictionary_bytes_max
        self._partition_bytes, self._are_immutable = partition_bytes, are_immutable
        self._lock = Lock()
        self._begun = False
        step_bytes_max = min(STEP_BYTES_MAX, max(PIECE_BYTES, memory_limit_bytes // 4))
        self._collector = Collector(Concatenator(pa.schema([])), step_bytes_max)

    def add(self, data: Rows, partition: Placing | None) -> Iterator[bool]:
        """Read ``data``, and yield after each piece whether the caller must take all steps now.

        The first rows are a step at once, so that their errors are raised where they are inserted.
        """
        numbers = None
        if partition is not None:
            if not self._routing.takes_numbers:
                raise ConfigError(f"shuffle {self._name!r} places rows itself: omit partition")
            if not callable(partition):
                numbers = checked_numbers(partition, self._routing.count)
        rows = 0
        for batches, foreign in _pieces(data, self._declared):
            borrowed, size, begins = [], 0, False
            for batch in self._converted(batches):
                start, rows = rows, rows + batch.num_rows
                if callable(partition):
                    tagged = self._tagged(batch, self._numbers_of(batch, partition), 0)
                else:
                    tagged = self._tagged(batch, numbers, start)
                begins = begins or (not self._begun and self._begin(tagged.schema))
                collector = self._collector
                for piece, rows_bytes in self._cut(tagged):
                    borrowed.append(collector.concatenator.copy(piece) if foreign else piece)
                    size += (piece_bytes := collector.measure(piece, rows_bytes))
                    # A step is complete when another piece like this one would not fit.
                    if collector.size_bytes + size + piece_bytes > collector.step_bytes:
                        self.flush(borrowed)
                        borrowed, size, begins = [], 0, False
                        yield True
            if begins:
                self.flush(borrowed)
            elif borrowed:
                self._keep(borrowed, size, copied=foreign or all(map(self.may_keep, borrowed)))
            yield begins
        if numbers is not None and numbers.ndim and rows != len(numbers):
            raise _count_error(numbers, f"{rows:,}")

    def may_keep(self, batch: pa.RecordBatch) -> bool:
        """Whether ``batch`` can be held as it is: it is immutable, and no small slice."""
        if not self._are_immutable:
            return False
        return 3 * batch.get_total_buffer_size() <= 4 * self._collector.concatenator.size_of(batch)

    def flush(self, last: Iterable[pa.RecordBatch] = ()) -> None:
        """Make the waiting rows, followed by ``last``, a step."""
        with self._lock:
            if step := [*self._collector.take(), *last]:
                self.steps.append(step)

    def discard(self) -> None:
        """Drop the waiting rows of a failed shuffle."""
        with self._lock:
            self._collector.take()

    def take(self) -> list[pa.RecordBatch]:
        """The oldest step, as the partitioner takes it: usually one batch."""
        return list(map(self._routing.outgoing, self._collector.join(self.steps.popleft())))

    def _numbers_of(
        self, batch: pa.RecordBatch, function: Callable[[pa.RecordBatch], PartitionNumbers]
    ) -> Numbers:
        numbers = checked_numbers(function(batch) if len(batch) else 0, self._routing.count)
        if numbers.ndim and len(numbers) != len(batch):
            raise _count_error(numbers, f"{len(batch):,}")
        return numbers

    def _converted(self, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """This precedes the partitioning, so that equal keys meet in whatever types they came."""
        for batch in batches:
            with self._lock:
                self._schema = self._schema or TargetSchema(batch.schema, is_declared=False)
            yield from self._schema.convert(batch)

    def _tagged(self, batch: pa.RecordBatch, numbers: Numbers | None, at: int) -> pa.RecordBatch:
        if self._routing.spreads and len(batch):
            with self._lock:
                first = _spread_start(batch) if self._next_spread is None else self._next_spread
                self._next_spread = first + len(batch)
            numbers, at = np.arange(first, first + len(batch)) % self._routing.count, 0
        if numbers is not None and numbers.ndim:
            if at + batch.num_rows > len(numbers):
                raise _count_error(numbers, "more")
            numbers = numbers[at : at + batch.num_rows]
        return self._routing.tagged(batch, numbers)

    def _begin(self, schema: pa.Schema) -> bool:
        """Size the steps for ``schema``; return whether these are the first rows."""
        with self._lock:
            if self._begun:
                return False
            concatenator, routing = Concatenator(schema, self._dictionary_bytes_max), self._routing
            peers = min(len(routing.nodes), routing.count)
            wanted = wanted_step_bytes(concatenator, peers, routing.count)
            wanted = max(wanted, routing.count * self._partition_bytes)
            self._collector = Collector(concatenator, min(self._collector.step_bytes, wanted))
            self._begun = True
            return True

    def _cut(self, batch: pa.RecordBatch) -> Iterable[Piece]:
        # With a margin, the column of partition numbers does not cause one more, smaller step.
        step_bytes = self._collector.step_bytes
        bytes_max = max(PIECE_BYTES, step_bytes + step_bytes // 16)
        if (size := self._collector.concatenator.size_of(batch)) <= bytes_max:
            return (Piece(batch, size),)
        return split_rows(batch, bytes_max, sys.maxsize)

    def _keep(self, batches: list[pa.RecordBatch], size: int, *, copied: bool) -> None:
        concatenator = self._collector.concatenator
        batches = list(filter(len, batches))
        own = batches if copied else list(map(concatenator.copy, concatenator.join(batches)))
        with self._lock:
            self._collector.add(own, size)


def _pieces(
    data: Rows, declared: pa.Schema | None
) -> Iterator[tuple[Iterable[pa.RecordBatch], bool]]:
    """Batches between which none of the caller's code runs, and whether they are foreign."""
    single = isinstance(data, pa.RecordBatch | pa.Table | SupportsArrowStream | SupportsArrowArray)
    many = not single and isinstance(data, Iterable) and not isinstance(data, str | Mapping)
    for piece in cast("Iterable[ArrowData]", data if many else [data]):
        if isinstance(piece, pa.Table):
            yield batches_of(piece), False
        else:
            batches = batches_of(without_undeclared_index(piece, declared))
            yield from (((batch,), not is_pyarrow(piece)) for batch in batches)


def _spread_start(batch: pa.RecordBatch) -> int:
    """A hash of the first row, so that small inputs start apart, and a retry starts alike."""
    start = 0
    for column in batch.slice(0, 1).columns[:SPREAD_COLUMNS_MAX]:
        with suppress(UnsupportedKeyError):  # then the other columns decide
            check_key_type(column.type, "")
            start += hash_columns([column]).item() >> 32
    return start


def _count_error(numbers: Numbers, rows: str) -> ConfigError:
    return ConfigError(f"partition has {len(numbers):,} values, but there are {rows} rows")
