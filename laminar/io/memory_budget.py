"""How one worker divides its memory limit. Pure arithmetic; every driver obeys the result.

The limit covers the rows a worker holds, wherever they are::

    reading     batches in transit from the file to the fabric,     1/4
                and data prefetched from remote files
    fabric      frames sent or received, and not yet consumed       1/8
    holding     rows buffered for their row group, and the row      1/2
                groups that are being encoded
    pages       of the Parquet columns that are read together       1/8

The threads that read divide the first and the last share among them.

The process itself (interpreter, Arrow, numpy, polars) is not covered: it is a fixed part
that does not depend on the input, see ``FIXED_PART_BYTES``.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from laminar.support.option_names import spell

MIB: Final = 1 << 20


FIXED_PART_BYTES: Final = 256 * MIB
"""The memory that a worker process may use beyond its limit, regardless of input size."""

LIBRARY_BYTES: Final = 100 * MIB
"""The share of the fixed part that a worker's libraries take."""

STREAM_LIMIT_BYTES: Final = 1024 * MIB
"""The limit within which files are read by a job that has none of its own."""

READING_BATCHES: Final = 5
"""Live copies of a batch per reader: decoded, cast, collected, ordered by partition, and sent."""

READER_BYTES_MIN: Final = 10 * MIB
"""The batches of one of several readers; smaller batches would cost more than the thread gains."""

BATCH_BYTES_MAX: Final = 16 * MIB
COLUMN_BYTES: Final = 64 << 10
"""Batches of wide tables grow, budget permitting, until each column has this many bytes: the
per-column overhead equals that of copying several kilobytes."""

LEAF_BYTES_MIN: Final = 2 << 10
"""A batch is not sliced below this size for each leaf column, because Arrow's bookkeeping for a
shorter array takes about as much memory as its values, and far more time."""

MANY_PARTITIONS: Final = 32
"""From this count on, batches are larger: each partition has a fixed cost per batch."""

PAGE_BYTES: Final = MIB
"""The default size of a Parquet page in all common writers."""

WRITE_BATCH_ROWS: Final = 1024
"""Arrow's Parquet writer checks the size of a page after this many values."""

PAGES_BYTES_MIN: Final = 64 * MIB
"""Counted in the fixed part when the limit is small: pages are rarely below 1 MiB."""

FOOTERS_BYTES_MIN: Final = 8 * MIB
"""The smallest allowance for Parquet footers, counted in the fixed part."""

RECORD_BYTES_MIN: Final = 8 * MIB
RECORD_BYTES_MAX: Final = 1024 * MIB
RECORD_COPIES: Final = 16
"""A CSV or JSON record is copied while it is parsed, sent, encoded and compressed."""

BATCH_ROWS_MAX: Final = 131_072
WINDOW_BYTES_MIN: Final = 64 << 10
WINDOW_BYTES_MAX: Final = 8 * MIB
FRAME_BYTES_MAX: Final = 2 * MIB


class ReaderNeeds(NamedTuple):
    """The estimated memory with which a thread reads an input at full speed, besides batches."""

    pages_bytes: int = 0
    """One page of every column."""
    prefetch_bytes: int = 0
    """A row group of a remote file."""


@dataclass(frozen=True, slots=True)
class Budget:
    """Limits of one worker in bytes; those on reading apply to each of its readers."""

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


def readers_max(memory_limit_bytes: int, unit_bytes: int, needs: ReaderNeeds) -> int:
    """How many threads of a worker can read at the same time; see :func:`divide`."""
    reading, pages = _reading_shares(memory_limit_bytes - beyond_pages(unit_bytes), unit_bytes)
    batches = READER_BYTES_MIN + _prefetch_bytes(needs, reading)
    whole = batches + max(needs.pages_bytes, unit_bytes)
    return max(1, min(reading // batches, (reading + pages) // whole))


def _reading_shares(limit_bytes: int, unit_bytes: int) -> tuple[int, int]:
    return limit_bytes // 4, max(PAGES_BYTES_MIN, limit_bytes // 8, unit_bytes)


def _prefetch_bytes(needs: ReaderNeeds, reading_bytes: int) -> int:
    """Row groups that a single reader could not prefetch either are read through a buffer."""
    return needs.prefetch_bytes if needs.prefetch_bytes + READER_BYTES_MIN <= reading_bytes else 0


def divide(
    memory_limit_bytes: int,
    workers: int,
    unit_bytes: int = 0,
    columns: int = 1,
    partitions: int = 1,
    readers: int = 1,
    needs: ReaderNeeds = ReaderNeeds(),  # noqa: B008 - immutable
) -> Budget:
    """Divide one worker's limit; ``workers`` is the job's total number of workers.

    ``unit_bytes`` is the largest input unit that must fit in memory at once: a Parquet page, or a
    compressed record batch. ``columns`` and ``partitions`` are the numbers of columns and of output
    partitions. ``readers`` is at most :func:`readers_max`.
    """
    record = max(RECORD_BYTES_MIN, min(RECORD_BYTES_MAX, memory_limit_bytes // RECORD_COPIES))
    memory_limit_bytes -= beyond_pages(unit_bytes)
    reading, pages = _reading_shares(memory_limit_bytes, unit_bytes)
    prefetch = 0
    if readers > 1:  # pages may borrow from the batches
        prefetch, whole = _prefetch_bytes(needs, reading), (reading + pages) // readers
        pages = max(pages // readers, needs.pages_bytes, unit_bytes)
        reading = whole - pages - prefetch
    fabric = memory_limit_bytes // 8
    holding = memory_limit_bytes // 2
    lanes = 2 * max(1, workers - 1) + 1  # out to and in from every other worker, and to itself
    window = max(WINDOW_BYTES_MIN, min(WINDOW_BYTES_MAX, fabric // lanes))
    batch = min(max(BATCH_BYTES_MAX, columns * COLUMN_BYTES), reading // READING_BATCHES)
    if partitions >= MANY_PARTITIONS:
        batch = max(batch, min(2 * BATCH_BYTES_MAX, reading // 8))
    return Budget(
        batch_bytes=batch,
        pages_bytes=pages,
        window_bytes=window,
        frame_bytes=min(FRAME_BYTES_MAX, max(window // 4, WINDOW_BYTES_MIN // 2)),
        holding_bytes=holding // 2,
        footers_bytes=max(FOOTERS_BYTES_MIN, memory_limit_bytes // 64),
        ahead_bytes=prefetch + reading - READING_BATCHES * batch,
        record_bytes=record,
    )


def out_of_memory(cause: str) -> str:
    """The message for a failed allocation."""
    remedy = f"add memory, or lower {spell('--memory-limit')} or {spell('--workers')}"
    return f"out of memory ({remedy}): {cause or 'allocation failed'}"
