"""What workers deliver to each other, and its form as a record batch on the wire. No I/O.

The rows of several reads share one channel, which may split and coalesce batches. A last column,
run-end encoded, therefore labels each run with its read and partition. It takes 12 bytes per run,
and saves the receiver from hashing the keys again.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any, Final, Literal, NamedTuple, TypeAlias

import numpy as np
import pyarrow as pa

from laminar.partition.gather import array_of
from laminar.repartition.worker.router import Part

Runs: TypeAlias = list[tuple[int, int, int]]
"""Adjacent rows of one partition, as ``(partition, start, stop)``."""

_PARTITION_BITS: Final = 20
_PARTITION_MASK: Final = (1 << _PARTITION_BITS) - 1
_LABELS: Final = pa.run_end_encoded(pa.int32(), pa.int64())


class Rows(NamedTuple):
    """Rows of one read for one worker."""

    read: int
    first: bool
    """Whether the rows belong to the read's first part for that worker."""
    batch: pa.RecordBatch
    runs: Runs


class ReadEnd(NamedTuple):
    """Follows the last rows of a read."""

    read: int
    rows: int
    """The row count of its splits, over all receivers."""
    delivered: int
    """The rows that it has sent to this worker."""


Delivery: TypeAlias = Rows | ReadEnd

_END: Final = pa.schema([(name, pa.int64()) for name in ReadEnd._fields])


def local_rows(part: Part, read: int, *, first: bool) -> Rows:
    """A part for the worker that has read it."""
    return Rows(read, first, part.rows, _runs(part.partitions.tolist(), part.ends.tolist()))


def encode_rows(part: Part, read: int, *, first: bool) -> pa.RecordBatch:
    """A part for another worker."""
    labels = part.partitions | (read << 1 | first) << _PARTITION_BITS
    children = array_of(part.ends.astype(np.int32)), array_of(labels)
    column: Any = pa.RunEndEncodedArray.from_buffers(
        _LABELS, len(part.rows), [None], 0, 0, children
    )
    return part.rows.append_column("labels", column)


def encode_ends(ends: Sequence[ReadEnd]) -> pa.RecordBatch:
    """The ends of reads, for another worker."""
    columns = np.array(ends, np.int64).T
    return pa.RecordBatch.from_arrays(list(map(array_of, columns)), schema=_END)


def decode(batch: pa.RecordBatch) -> Iterator[Delivery]:
    """The deliveries in a received batch, in order."""
    last = batch.num_columns - 1
    column: Any = batch.column(last)
    if not isinstance(column, pa.RunEndEncodedArray):
        yield from map(ReadEnd, *(values.to_pylist() for values in batch.columns))
        return
    rows = batch.remove_column(last)
    labels, stops = _integers(column.values, "q"), _integers(column.run_ends, "i")
    runs = _runs([label & _PARTITION_MASK for label in labels], stops)
    heads = [label >> _PARTITION_BITS for label in labels]
    if heads.count(heads[0]) == len(heads):
        yield Rows(heads[0] >> 1, bool(heads[0] & 1), rows, runs)
        return
    for head, group in groupby(zip(heads, runs, strict=True), key=lambda pair: pair[0]):
        own = [run for _, run in group]
        base, stop = own[0][1], own[-1][2]
        own = [(partition, start - base, end - base) for partition, start, end in own]
        yield Rows(head >> 1, bool(head & 1), rows.slice(base, stop - base), own)


def _integers(array: Any, code: Literal["i", "q"]) -> list[int]:
    data = memoryview(array.buffers()[1]).cast("B")[: len(array) * array.type.byte_width]
    return data.cast(code).tolist()


def _runs(partitions: list[int], stops: list[int]) -> Runs:
    return list(zip(partitions, [0, *stops], stops, strict=False))
