"""What workers deliver to each other, and its form as a record batch on the wire. No I/O.

The rows of several reads share one channel, which may split and coalesce batches. A last column,
run-end encoded, therefore labels each run with its read and partition. It takes 12 bytes per run,
and saves the receiver from hashing the keys again.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
import pyarrow as pa

from laminar.partition.gather import array_of
from laminar.partition.hashing import raw_values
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
    """Whether they are of the read's first part for that worker."""
    source: int
    """The index of their input."""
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


def local_rows(part: Part, read: int, source: int, *, first: bool) -> Rows:
    """A part for the worker that has read it."""
    return Rows(read, first, source, part.rows, _runs(part.partitions, part.ends))


def encode_rows(part: Part, read: int, source: int, *, first: bool) -> pa.RecordBatch:
    """A part for another worker."""
    labels = part.partitions | (read << 1 | first) << _PARTITION_BITS
    children = array_of(part.ends.astype(np.int32)), array_of(labels)
    column: Any = pa.RunEndEncodedArray.from_buffers(
        _LABELS, len(part.rows), [None], 0, 0, children
    )
    return part.rows.append_column(str(source), column)


def encode_end(end: ReadEnd) -> pa.RecordBatch:
    """The end of a read, for another worker."""
    values = array_of(np.array(end, np.int64))
    return pa.RecordBatch.from_arrays([values.slice(i, 1) for i in range(len(end))], schema=_END)


def decode(batch: pa.RecordBatch) -> Iterator[Delivery]:
    """The deliveries in a received batch, in order."""
    last = batch.num_columns - 1
    column: Any = batch.column(last)
    if column.type != _LABELS:
        yield from map(ReadEnd, *(values.to_pylist() for values in batch.columns))
        return
    source, rows = int(batch.schema.field(last).name), batch.remove_column(last)
    labels, ends = raw_values(column.values, np.int64), raw_values(column.run_ends, np.int32)
    runs, heads = _runs(labels & _PARTITION_MASK, ends), (labels >> _PARTITION_BITS).tolist()
    if heads.count(heads[0]) == len(heads):
        yield Rows(heads[0] >> 1, bool(heads[0] & 1), source, rows, runs)
        return
    for head, group in groupby(zip(heads, runs, strict=True), key=lambda pair: pair[0]):
        own = [run for _, run in group]
        base, stop = own[0][1], own[-1][2]
        own = [(partition, start - base, end - base) for partition, start, end in own]
        yield Rows(head >> 1, bool(head & 1), source, rows.slice(base, stop - base), own)


def _runs(partitions: Any, ends: Any) -> Runs:
    stops = ends.tolist()
    return list(zip(partitions.tolist(), [0, *stops], stops, strict=False))
