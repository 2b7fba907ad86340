"""Chooses the rows of each batch of a row group by their decoded bytes, before they are decoded.

Arrow reads a number of rows, whatever their size. The footer has only totals, which hide where the
wide rows are and how often a dictionary's long values repeat. So each column chunk that could
overfill a batch gets a *profile* from its pages. Profiles affect the batch sizes, never the values.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from itertools import islice, takewhile
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from laminar.arrow.codec import size_of
from laminar.arrow.row_sizes import bounded_spans, least_bytes, row_sizes, total_bytes
from laminar.io.memory_budget import BATCH_ROWS_MAX, MIB, PAGE_BYTES, WRITE_BATCH_ROWS
from laminar.io.nested import leaf_arrays, leaf_owners
from laminar.io.read.parquet.pages import Page, content_of, count_rows, scan_pages

VALUE_BYTES: Final = 8
"""The offset or the number, and the levels, of a decoded value."""

SHORT_VALUE_BYTES: Final = 128
MEASURED_DICTIONARY_BYTES_MAX: Final = 16 * MIB
"""Measuring takes several copies of a dictionary."""

LARGE_PAGE_BYTES: Final = 32 * MIB
LARGE_PAGE_STEPS: Final = 64
"""Arrow checks the size of a page only after each write batch. The bytes of a large page may thus
be in any few rows of the last one, so each of those counts as at least one step of the page."""

SCANNED_PAGE_BYTES: Final = 64 << 10
SCANNED_PAGES_MIN: Final = 1024
"""Beyond this many pages, the headers are scanned only if the pages have that size on average."""

UNPROFILED_BATCHES_MAX: Final = 8
"""Profiling a small row group costs a third of decoding it. That is skipped if the planner expects
one batch, and even rows that all repeat the same values would fill at most this many."""

PROBED_ROWS: Final = 16
"""The rows to measure, if values share prefixes: nothing but decoding them shows their size."""


class Span(NamedTuple):
    """Consecutive rows of a column chunk, which are taken to be of equal size."""

    rows: float
    size_bytes: float


class BatchSizes:
    """The batches of one row group; ``profiles`` are added to ``row_bytes`` for every row."""

    def __init__(
        self, rows: int, row_bytes: float, profiles: Sequence[Sequence[Span]], batch_bytes: int
    ) -> None:
        self._row_bytes = float(max(1, row_bytes))
        self._curve: tuple[Any, Any] | None = None
        """Row numbers, and the bytes before each."""
        if profiles:
            curves = [np.cumsum([Span(0, 0), *spans], axis=0).T for spans in profiles]
            edges = np.sort(np.concatenate([[0, rows], *(curve[0] for curve in curves)]))
            offsets = edges * self._row_bytes
            for curve in curves:
                offsets += np.interp(edges, curve[0], curve[1])
            self._curve = edges, offsets
        self._batch_bytes = batch_bytes
        self._position = 0
        self.rows_max = BATCH_ROWS_MAX
        self.needs_probe = False

    def next_rows(self) -> int:
        """The number of rows to read next."""
        rows = self._batch_bytes / self._row_bytes
        if self._curve is not None:
            edges, offsets = self._curve
            limit = np.interp(self._position, edges, offsets) + self._batch_bytes
            rows = np.interp(limit, offsets, edges) - self._position
        return max(1, min(self.rows_max, int(rows + 1e-3)))  # sums of floats may fall short

    def advance(self, batch: pa.RecordBatch) -> None:
        """Account for a batch that was read."""
        self._position += len(batch)
        self.measure(batch)

    def measure(self, batch: pa.RecordBatch) -> None:
        """If the estimate was too low, the rows of ``batch`` bound the next batch."""
        size = batch.get_total_buffer_size()
        if size > self._batch_bytes:  # it may be a slice, or share a large dictionary
            size = size_of(batch)
        if size > 2 * self._batch_bytes:  # a slice of views has all values of its parent
            size = total_bytes(batch)
        self.rows_max = min(BATCH_ROWS_MAX, 2 * len(batch) * self._batch_bytes // max(1, size))


class BatchSizer:
    """Profiles the row groups of the open file ``raw``, whose columns are ``schema``."""

    def __init__(self, raw: Any, metadata: Any, schema: pa.Schema, batch_bytes: int) -> None:
        self._raw = raw
        self._metadata = metadata
        self._batch_bytes = batch_bytes
        self._widths = [(field.name, least_bytes(field.type)) for field in schema]
        columns = zip(leaf_owners(schema), metadata.schema, strict=False)
        self._variable = [
            (name, number, column)
            for number, (name, column) in enumerate(columns)
            if column.physical_type == "BYTE_ARRAY" or column.max_repetition_level
        ]
        self._short_entry_bytes: dict[str, float] = {}
        """By column, the mean entry of the last dictionary that was found to have no long one."""
        self.has_lists = any(column.max_repetition_level for _, _, column in self._variable)

    def sizes(
        self, group: int, columns: Collection[str], least_row_bytes: float = 0, *, scan: bool = True
    ) -> BatchSizes:
        """The batches of some top-level ``columns``. Without ``scan``, only the footer is used."""
        metadata, columns = self._metadata.row_group(group), set(columns)
        rows = max(1, metadata.num_rows)
        row_bytes: float = sum(width for name, width in self._widths if name in columns)
        profiles, shares_prefixes = [], False
        for name, number, column in self._variable:
            if name in columns:
                chunk = metadata.column(number)
                shares_prefixes |= "DELTA_BYTE_ARRAY" in chunk.encodings
                spans = self._profile(group, number, column, chunk, rows) if scan else []
                if spans[1:]:
                    profiles.append(spans)
                elif spans:
                    row_bytes += spans[0].size_bytes / rows
                else:
                    size = _decoded_bytes(column, chunk.total_uncompressed_size, chunk.num_values)
                    row_bytes += size / rows
        sizes = BatchSizes(rows, max(row_bytes, least_row_bytes), profiles, self._batch_bytes)
        sizes.needs_probe = shares_prefixes
        return sizes

    def _profile(self, group: int, number: int, column: Any, chunk: Any, rows: int) -> list[Span]:
        """The spans of a chunk; none if its mean is good enough, or if its pages do not tell."""
        stored, values = chunk.total_uncompressed_size, chunk.num_values
        share = max(PAGE_BYTES, 2 * self._batch_bytes // len(self._variable))
        is_large = _decoded_bytes(column, stored, values) > share
        is_text = column.physical_type == "BYTE_ARRAY"
        may_repeat = is_text and stored * values > self._batch_bytes
        if not (is_large or (may_repeat and "DICTIONARY" in str(chunk.encodings))):
            return []
        unread = islice(
            scan_pages(self._raw, chunk), SCANNED_PAGES_MIN + stored // SCANNED_PAGE_BYTES
        )
        pages = list(islice(unread, 1))
        dictionary = pages.pop() if pages and pages[0].is_dictionary else None
        if dictionary and not is_large and not self._repeats_long_values(chunk, dictionary, values):
            return [Span(rows, max(stored, values * _entry_bytes(dictionary)))]
        pages += unread
        if not values or sum(page.values for page in pages) != values:
            return []
        spans = [
            Span(count, _decoded_bytes(column, page.size_bytes, page.values))
            for page, count in zip(pages, self._rows(column, chunk, pages, rows), strict=True)
        ]
        indexed = list(takewhile(lambda page: page.has_indices, pages))
        if not (is_text and dictionary and indexed):
            return self._with_steps(spans)
        indexed_rows = round(sum(span.rows for span in spans[: len(indexed)]))
        indices = sum(page.values for page in indexed)
        first: list[Span] = []
        if self._repeats_long_values(chunk, dictionary, indices):
            # Arrow cannot read every encoding as indices. Damage is reported by the actual read.
            with suppress(OSError, pa.ArrowException):
                first = list(self._measured(group, number, indexed_rows, indices, dictionary))
        if not first:
            first = [Span(indexed_rows, indices * _entry_bytes(dictionary))]
            if dictionary.size_bytes > LARGE_PAGE_BYTES:
                first = self._with_steps(first)
        return first + self._with_steps(spans[len(indexed) :])

    def _rows(self, column: Any, chunk: Any, pages: list[Page], rows: int) -> Sequence[float]:
        """The rows of each page. Those of lists are counted only if a sample shows long ones."""
        if not column.max_repetition_level:
            return [page.values for page in pages]
        expected = [page.values * rows / chunk.num_values for page in pages]
        unsampled_bytes = 0
        for page, mean in zip(pages, expected, strict=True):
            unsampled_bytes += _decoded_bytes(column, page.size_bytes, page.values)
            if unsampled_bytes > 2 * self._batch_bytes:
                unsampled_bytes, enough = 0, int(mean / 2)
                count = count_rows(self._raw, chunk, column, page, enough)
                if count is not None and count < enough:
                    break
        else:
            return expected
        counts = [count_rows(self._raw, chunk, column, page, rows) for page in pages]
        counted = list(zip(pages, counts, strict=True))
        other_rows = max(0, rows - sum(filter(None, counts)))
        other_values = sum(page.values for page, count in counted if count is None)
        rows_per_value = other_rows / max(1, other_values)
        return [page.values * rows_per_value if count is None else count for page, count in counted]

    def _with_steps(self, spans: list[Span]) -> list[Span]:
        """See :data:`LARGE_PAGE_STEPS`."""
        if not self._metadata.created_by.startswith(("parquet-cpp", "parquet-rs")):
            return spans
        divided = []
        for rows, size in spans:
            if size > LARGE_PAGE_BYTES and rows > LARGE_PAGE_STEPS:
                last = min(rows, WRITE_BATCH_ROWS)
                divided.append(Span(rows - last, size * (rows - last) / rows))
                divided.append(Span(last, last * size / LARGE_PAGE_STEPS))
            else:
                divided.append(Span(rows, size))
        return divided

    def _may_expand(self, dictionary: Page, indices: int) -> bool:
        """Whether a dictionary has room for a long value, and enough rows repeat an entry."""
        size, repeats = dictionary.size_bytes, indices - dictionary.values
        is_repeated = repeats >= dictionary.values // 16
        return is_repeated and size > 2 * SHORT_VALUE_BYTES and repeats * size > self._batch_bytes

    def _repeats_long_values(self, chunk: Any, dictionary: Page, indices: int) -> bool:
        """Whether the mean size of a dictionary's entries may be far from that of its rows."""
        size = dictionary.size_bytes
        if size > MEASURED_DICTIONARY_BYTES_MAX or not self._may_expand(dictionary, indices):
            return False
        if size > SHORT_VALUE_BYTES * dictionary.values:
            return True
        column = chunk.path_in_schema
        unexplained_bytes = size - dictionary.values * self._short_entry_bytes.get(column, 0)
        if abs(unexplained_bytes) * (indices - dictionary.values) <= self._batch_bytes:
            return False
        content = content_of(self._raw, chunk, dictionary)
        if content is None:
            return True
        # The length before each value has bytes that are zero and one that is not.
        blocks = np.frombuffer(content, np.uint8, size - size % SHORT_VALUE_BYTES)
        is_zero = blocks.reshape(-1, SHORT_VALUE_BYTES) == 0
        if (is_zero.any(axis=1) == is_zero.all(axis=1)).any():
            return True
        self._short_entry_bytes[column] = _entry_bytes(dictionary)
        return False

    def _measured(
        self, group: int, number: int, rows: int, values: int, dictionary: Page
    ) -> Iterator[Span]:
        """Read the first ``rows`` of a column as indices, and add up the lengths they refer to."""
        options: Any = {"read_dictionary": [number], "buffer_size": PAGE_BYTES, "pre_buffer": False}
        reader: Any = pq.ParquetFile(
            self._raw, metadata=self._metadata, page_checksum_verification=True, **options
        ).reader
        step = max(1, BATCH_ROWS_MAX * rows // values)
        for batch in reader.iter_batches(max(1, min(step, rows)), [group], [number], False):
            sizes = row_sizes(batch, decoded=True)
            entries = getattr(next(leaf_arrays(batch.columns)), "dictionary", None)
            if entries and len(entries) < dictionary.values:
                # Arrow has removed duplicates, so an index may refer to any entry.
                longest = row_sizes(pa.record_batch([entries], [""])).max()
                sizes = np.maximum(sizes, longest)
            for span in bounded_spans(sizes, self._batch_bytes // 8):
                yield Span(span.stop - span.start, int(sizes[span].sum()))
            rows -= len(batch)
            if rows <= 0:
                return
            reader.set_batch_size(min(step, rows))


def is_small(group: Any, batch_bytes: int) -> bool:
    """Whether a row group is within :data:`UNPROFILED_BATCHES_MAX`."""
    return bool(group.num_rows * group.total_byte_size <= UNPROFILED_BATCHES_MAX * batch_bytes)


def sized_batches(
    file: Any, group: int, columns: Sequence[str] | None, sizes: BatchSizes | None
) -> Iterator[pa.RecordBatch]:
    """One row group of a ``ParquetFile``, which must have no other reader meanwhile.

    Without ``sizes``, it is read at once.
    """
    if sizes is None:
        yield from file.read_row_group(group, columns, use_threads=False).to_batches()
        return
    if sizes.needs_probe:  # as a batch, these few rows would advance the watermark of a stream
        rows = min(PROBED_ROWS, sizes.next_rows())
        for batch in islice(file.iter_batches(rows, [group], columns, use_threads=False), 1):
            sizes.measure(batch)
    for batch in file.iter_batches(sizes.next_rows(), [group], columns, use_threads=False):
        sizes.advance(batch)
        yield batch
        file.reader.set_batch_size(sizes.next_rows())


def file_batches(
    raw: Any, file: Any, columns: Sequence[str] | None, batch_bytes: int
) -> Iterator[pa.RecordBatch]:
    """All row groups of the ``ParquetFile`` that reads ``raw``."""
    schema = file.schema_arrow
    sizer = BatchSizer(raw, file.metadata, schema, batch_bytes)
    for group in range(file.num_row_groups):
        sizes = sizer.sizes(group, schema.names if columns is None else columns)
        yield from sized_batches(file, group, columns, sizes)


def _entry_bytes(dictionary: Page) -> float:
    return dictionary.size_bytes / max(1, dictionary.values)


def _decoded_bytes(column: Any, stored_bytes: int, values: int) -> int:
    if column.physical_type != "BYTE_ARRAY":
        return values * max(VALUE_BYTES, int(column.length))
    return stored_bytes + (values * VALUE_BYTES if column.max_repetition_level else 0)
