"""Assembles row groups from held runs, with as few Arrow calls and copies as their lengths allow.

Long runs are encoded in place. Short runs of neighbouring partitions are adjacent in their batch,
so they are copied with one slice per batch and then gathered. All others are concatenated.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.row_buffer import Run, is_flat, merged
from laminar.arrow.codec import encoded_columns
from laminar.arrow.unifying import concat
from laminar.partition.gather import gather_rows, ranges

Bundle: TypeAlias = dict[int, list[Run]]
"""Partitions that are assembled together, with their runs."""

BUNDLE_BYTES_MAX: Final = 8 << 20
SHORT_RUN_ROWS: Final = 256
LONG_RUN_ROWS: Final = 1024
IN_PLACE_ROWS_MIN: Final = 32_768
"""Fewer rows may be too few for a row group, and the size of a slice is that of its parent."""


def bundles(row_groups: dict[int, list[Run]]) -> list[Bundle]:
    """Move all partitions out of ``row_groups`` into bundles."""
    found: list[Bundle] = []
    capacity = 0
    for partition in sorted(row_groups):
        runs = row_groups.pop(partition)
        size = sum(run.size_bytes for run in runs)
        if len(runs) == 1 or _rows(runs) >= SHORT_RUN_ROWS * len(runs):
            size = BUNDLE_BYTES_MAX
        if size > capacity:
            found.append({})
            capacity = BUNDLE_BYTES_MAX
        found[-1][partition] = runs
        capacity -= size
    return found


def assemble(bundle: Bundle, *, slices: bool) -> Iterator[tuple[int, pa.Table]]:
    """Empty ``bundle``, yielding each partition's rows in order; as ``slices`` if allowed."""
    first = next(iter(bundle))
    if len(bundle) > 1 and _is_simple(bundle[first][0].batch):
        yield from _gathered(bundle)
        bundle.clear()
    for partition in list(bundle):
        yield partition, _table(bundle.pop(partition), slices)


def _table(runs: list[Run], slices: bool) -> pa.Table:
    are_long = _rows(runs) >= max(IN_PLACE_ROWS_MIN, LONG_RUN_ROWS * len(runs))
    in_place = slices and are_long and _is_simple(runs[0].batch)
    return pa.Table.from_batches([run.rows for run in runs] if in_place else merged(runs))


@dataclass(slots=True)
class _Span:
    """Adjacent runs of one batch."""

    batch: pa.RecordBatch
    start: int
    stop: int
    shift: int = 0
    """The offset from a position in the batch to that in the concatenation of all spans."""


def _gathered(bundle: Bundle) -> Iterator[tuple[int, pa.Table]]:
    spans: list[_Span] = []
    latest: dict[int, _Span] = {}
    of_run: list[_Span] = []
    for runs in bundle.values():
        for _, batch, start, stop, _ in runs:
            span = latest.get(id(batch))
            if span is None or span.stop != start:
                span = latest[id(batch)] = _Span(batch, start, stop)
                spans.append(span)
            span.stop = stop
            of_run.append(span)
    position = 0
    for span in spans:
        span.shift = position - span.start
        position += span.stop - span.start
    rows = concat([span.batch.slice(span.start, span.stop - span.start) for span in spans])
    remaining = iter(of_run)
    for partition, runs in bundle.items():
        starts = np.array([run.start + next(remaining).shift for run in runs])
        lengths = np.array([run.stop - run.start for run in runs])
        yield partition, pa.Table.from_batches([gather_rows(rows, ranges(starts, lengths))])


def _rows(runs: list[Run]) -> int:
    return sum(run.stop - run.start for run in runs)


def _is_simple(batch: pa.RecordBatch) -> bool:
    """Both shortcuts unify dictionaries more often, which hashes their values and rejects nulls."""
    if not is_flat(batch.schema):
        return False
    columns: Iterator[Any] = map(batch.column, encoded_columns(batch.schema))
    dictionaries = (column.dictionary for column in columns)
    return all(len(values) < LONG_RUN_ROWS and not values.null_count for values in dictionaries)
