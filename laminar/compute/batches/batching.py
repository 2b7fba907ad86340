"""Cuts a stream of batches into those that the function gets. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import pyarrow as pa

from laminar.arrow.codec import size_of
from laminar.arrow.concatenation import Concatenator


def row_range(
    batches: Iterable[pa.RecordBatch], skipped_rows: int, rows: int | None
) -> Iterator[pa.RecordBatch]:
    """The ``rows`` that follow the skipped ones; later batches are not read."""
    for batch in batches:
        start = min(skipped_rows, batch.num_rows)
        skipped_rows -= start
        if wanted := batch.slice(start, rows):
            yield wanted
        if rows is not None:
            rows -= wanted.num_rows
            if rows == 0:
                return


def with_batch_rows(
    batches: Iterable[pa.RecordBatch], concatenator: Concatenator, rows: int, bytes_max: int
) -> Iterator[pa.RecordBatch]:
    """Batches of ``rows`` rows, or fewer where joining them would exceed ``bytes_max``."""
    held: list[pa.RecordBatch] = []
    held_rows = held_bytes = 0
    for batch in batches:
        start = 0
        while start < batch.num_rows:
            part = batch.slice(start, rows - held_rows)
            part_bytes = size_of(part)
            fits = not held or held_bytes + part_bytes <= bytes_max
            if fits:
                held.append(part)
                held_rows += part.num_rows
                held_bytes += part_bytes
                start += part.num_rows
            if held_rows == rows or not fits:
                ready, held = concatenator.join(held), []
                held_rows = held_bytes = 0
                yield from ready
    yield from concatenator.join(held)
