"""How one worker divides its memory limit. Pure arithmetic; every driver obeys the result.

The limit covers the rows a worker holds, wherever they are::

    reading     batches in transit from the file to the fabric,     1/4
                and data prefetched from remote files
    fabric      frames sent or received, and not yet consumed       1/8
    holding     rows buffered for their row group, and the row      1/2
                groups that are being encoded
    pages       of the Parquet columns that are read together       1/8

The process itself (interpreter, Arrow, numpy, polars) is not covered: it is a fixed part
that does not depend on the input, see ``FIXED_PART_BYTES``.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

MIB: Final = 1 << 20

OUT_OF_MEMORY: Final = "out of memory (add memory, or lower --memory-limit or --workers)"

FIXED_PART_BYTES: Final = 256 * MIB
"""The memory that a worker process may use beyond its limit, regardless of input size."""

READING_BATCHES: Final = 5
"""Live copies of a batch: decoded, cast, queued, being processed, and ordered by partition."""

BATCH_BYTES_MAX: Final = 16 * MIB
COLUMN_BYTES: Final = 64 << 10
"""Batches of wide tables grow, budget permitting, until each column has this many bytes: the
per-column overhead equals that of copying several kilobytes."""

MANY_PARTITIONS: Final = 32
"""From this count on, batches are larger: each partition has a fixed cost per batch."""

PAGES_BYTES_MIN: Final = 64 * MIB
"""Counted in the fixed part when the limit is small: pages are rarely below 1 MiB."""

FOOTERS_BYTES_MIN: Final = 8 * MIB
"""Also counted in the fixed part."""

RECORD_BYTES_MIN: Final = 8 * MIB
RECORD_BYTES_MAX: Final = 1024 * MIB
RECORD_COPIES: Final = 16
"""A CSV or JSON record is copied while it is parsed, sent, encoded and compressed."""

BATCH_ROWS_MAX: Final = 131_072
WINDOW_BYTES_MIN: Final = 64 << 10
WINDOW_BYTES_MAX: Final = 8 * MIB
FRAME_BYTES_MAX: Final = 2 * MIB


@dataclass(frozen=True, slots=True)
class Budget:
    """Limits of one worker, in bytes unless the name says otherwise."""

    batch_bytes: int
    """Target size of the batches read from a file."""
    pages_bytes: int
    """Total size of the Parquet pages that are decompressed at the same time."""
    window_bytes: int
    """Flow-control window of each channel to or from another worker."""
    frame_bytes: int
    """Target size of data frames."""
    holding_bytes: int
    """Rows buffered for row groups; the row groups being encoded may use as much again."""
    footers_bytes: int
    """Total footer metadata that open Parquet writers keep in memory until they close."""
    ahead_bytes: int = 0
    """How much of a remote file may be prefetched before it is decoded."""
    record_bytes: int = RECORD_BYTES_MIN
    """The longest CSV or JSON record."""

    def batch_rows(self, row_bytes: float) -> int:
        """Rows per batch when a row takes ``row_bytes`` in memory."""
        rows = int(self.batch_bytes / max(row_bytes, 1.0))
        return max(1, min(BATCH_ROWS_MAX, rows))


def beyond_pages(unit_bytes: int) -> int:
    """The part of an input unit that exceeds the page allowance and counts against the limit."""
    return max(0, unit_bytes - PAGES_BYTES_MIN)


def divide(
    memory_limit_bytes: int,
    workers: int,
    unit_bytes: int = 0,
    columns: int = 1,
    partitions: int = 1,
) -> Budget:
    """Divide one worker's limit; ``workers`` is the job's total number of workers.

    ``unit_bytes`` is the largest input unit that must fit in memory at once: a Parquet page, or a
    compressed record batch. ``columns`` and ``partitions`` are the numbers of columns and of output
    partitions.
    """
    record = max(RECORD_BYTES_MIN, min(RECORD_BYTES_MAX, memory_limit_bytes // RECORD_COPIES))
    memory_limit_bytes -= beyond_pages(unit_bytes)
    reading = memory_limit_bytes // 4
    fabric = memory_limit_bytes // 8
    holding = memory_limit_bytes // 2
    lanes = 2 * max(1, workers - 1) + 1  # out to and in from every other worker, and to itself
    window = max(WINDOW_BYTES_MIN, min(WINDOW_BYTES_MAX, fabric // lanes))
    batch = min(max(BATCH_BYTES_MAX, columns * COLUMN_BYTES), reading // READING_BATCHES)
    if partitions >= MANY_PARTITIONS:
        batch = max(batch, min(2 * BATCH_BYTES_MAX, reading // 8))
    return Budget(
        batch_bytes=batch,
        pages_bytes=max(PAGES_BYTES_MIN, memory_limit_bytes // 8, unit_bytes),
        window_bytes=window,
        frame_bytes=min(FRAME_BYTES_MAX, max(window // 4, WINDOW_BYTES_MIN // 2)),
        holding_bytes=holding // 2,
        footers_bytes=max(FOOTERS_BYTES_MIN, memory_limit_bytes // 64),
        ahead_bytes=reading - READING_BATCHES * batch,
        record_bytes=record,
    )
