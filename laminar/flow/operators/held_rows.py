"""Rows that only wait for their turn. Unlike those of a join, they keep their exact types."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np
import pyarrow as pa

from laminar.flow.operators.grouping import Ints, concatenated, integers, run_starts
from laminar.flow.operators.row_buffer import RowBuffer
from laminar.io.schema import arranged
from laminar.partition.gather import gather_rows


class HeldRows(RowBuffer):
    """A buffer of waiting rows. Batches may differ in their columns, like those of the stream."""

    _has_input = False

    def add(self, rows: pa.RecordBatch) -> None:
        """Store input rows. The first give their columns to the restored ones."""
        if not self._has_input:
            restored, self.segments, self._has_input = self.segments, [], True
            for run in restored:
                self._append(arranged(run.rows, rows.schema))
        self._append(rows)

    def load(self, rows: pa.RecordBatch) -> None:
        """Store restored rows."""
        self._append(rows)

    def batches(self) -> Iterator[pa.RecordBatch]:
        """All rows, in arrival order."""
        return (run.rows for run in self.segments)

    def pop_sorted(self, limit: int, by: str) -> Iterator[pa.RecordBatch]:
        """Evict the rows earlier than ``limit``, and yield them by the integers ``by``, stably."""
        for parts in _overlapping(self.pop(limit), by):
            yield from _merged(concatenated(parts), by)


def _overlapping(parts: Sequence[pa.RecordBatch], by: str) -> Iterator[list[pa.RecordBatch]]:
    """Ascending groups, each in arrival order, that can be sorted on their own.

    The row groups of a sorted file hardly overlap, so most of them need neither a copy nor a sort.
    """
    values = [integers(part[by]) for part in parts]
    ranges = sorted((int(run.min()), number, int(run.max())) for number, run in enumerate(values))
    group: list[int] = []
    reach = (0, 0)
    for low, number, high in ranges:
        if group and (low, number) > reach:
            yield [parts[index] for index in sorted(group)]
            group = []
        reach = max(reach, (high, number)) if group else (high, number)
        group.append(number)
    if group:
        yield [parts[index] for index in sorted(group)]


def _merged(parts: Sequence[pa.RecordBatch], by: str) -> Iterator[pa.RecordBatch]:
    values = np.concatenate([integers(part[by]) for part in parts])
    if (values[1:] >= values[:-1]).all():
        yield from parts
        return
    order: Ints = np.argsort(values, kind="stable")
    if len(parts) == 1:
        yield gather_rows(parts[0], order)
        return
    starts = np.cumsum([0, *map(len, parts)])
    owners = starts.searchsorted(order, "right") - 1
    heads = np.flatnonzero(run_starts(owners))
    for owner, rows in zip(owners[heads], np.split(order, heads[1:]), strict=True):
        yield gather_rows(parts[owner], rows - starts[owner])
