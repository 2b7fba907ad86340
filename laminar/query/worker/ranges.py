"""Range partitioning for ``ORDER BY``, in DataFusion's sort order.

Each task samples its sort keys with a ``Sampler``. The driver combines the samples into ``Ranges``,
by which the tasks of the next stage partition the rows.

Invariant: a row that sorts before another is never in a later range. That holds for any boundaries,
so a sample decides only how even the ranges are.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.types as pat

from laminar.arrow.codec import copied
from laminar.arrow.compaction import to_ipc_stream
from laminar.arrow.unifying import concat
from laminar.io.nested import decoded_array
from laminar.partition.gather import array_of, gather_rows
from laminar.partition.range_partitioner import (
    NullOrder,
    Nulls,
    Order,
    RangePartitioner,
    range_names,
)
from laminar.query.plan.operators import SortKey

SAMPLE_ROWS: Final = 512
"""The sample of a task has between one and two times this many rows."""

SAMPLE_ROWS_MIN: Final = 32
ALL_SAMPLES_ROWS: Final = 1 << 21
"""The driver sorts all samples, so the tasks of a large stage keep fewer rows."""

SAMPLED_TEXT_BYTES_MAX: Final = 1024


def sample_rows(tasks: int) -> int:
    """The sample size per task, in a stage with this many tasks."""
    return max(SAMPLE_ROWS_MIN, min(SAMPLE_ROWS, ALL_SAMPLES_ROWS // tasks))


class Sampler:
    """Keeps the sort key of one row in every n. That stride doubles whenever the sample is full.

    The row is chosen at random. Every n-th row would show only one value of a key such as
    ``id % 2``, and all other rows would end up in one range.
    """

    def __init__(self, order: Sequence[SortKey], rows: int = SAMPLE_ROWS, seed: int = 0) -> None:
        self._seed = seed
        self._key_columns = [key.position for key in order]
        self._rows_max = 2 * rows
        self._stride = 1
        self._rows_seen = 0
        self._sample: list[pa.RecordBatch] = []

    @cached_property
    def _rng(self) -> np.random.Generator:
        return np.random.default_rng(self._seed)  # on first use: most tasks sample nothing

    def observe(self, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Sample each batch and yield it unchanged."""
        for batch in batches:
            while self._rows_seen + len(batch) > self._rows_max * self._stride:
                self._stride *= 2
                if self._sample:
                    self._sample = [_thin(self._sample, 2, self._rng)]
            first_row = -self._rows_seen % self._stride
            rows = _random_rows(first_row, len(batch), self._stride, self._rng)
            if len(rows):
                keys = batch.select(self._key_columns)
                self._sample.append(_truncate_text(gather_rows(keys, rows)))
            self._rows_seen += len(batch)
            yield batch

    @property
    def value(self) -> tuple[int, bytes]:
        """The stride, and the sample as an Arrow IPC stream, which has no bytes without rows."""
        if not self._sample:
            return self._stride, b""
        return self._stride, to_ipc_stream([copied(concat(self._sample))]).to_pybytes()


@dataclass(frozen=True)
class Ranges:
    """Consecutive ranges of a sort key."""

    order: tuple[SortKey, ...]
    boundaries: pa.Table
    """The first key of each range but the first."""

    @classmethod
    def from_samples(
        cls, order: Sequence[SortKey], samples: Sequence[tuple[int, bytes]], count: int
    ) -> Ranges:
        """Choose ``count`` even ranges from values of :class:`Sampler`; at least one has rows."""
        sample = _combine_samples(samples)
        sample_order = [key._replace(position=index) for index, key in enumerate(order)]
        # The first key alone is faster to compare, so all keys are used only if it is skewed.
        for key_count in sorted({1, len(order)}):
            keys = _comparable_keys(sample, sample_order[:key_count])
            by, nulls = _partitioner_order(sample_order[:key_count])
            partitioner = RangePartitioner.from_sample([keys], by, range_names(count), nulls=nulls)
            largest_range_rows = np.bincount(partitioner.indices(keys)).max()
            if largest_range_rows <= 2 * len(sample) / count:
                break
        return cls(tuple(order[:key_count]), partitioner.boundaries)

    @property
    def count(self) -> int:
        """The number of ranges."""
        return len(self.boundaries) + 1

    def numbers(self, batch: pa.RecordBatch) -> Any:
        """The number of the range of each row, as a NumPy array."""
        return self._partitioner.indices(_comparable_keys(batch, self.order))

    @cached_property
    def _partitioner(self) -> RangePartitioner:
        by, nulls = _partitioner_order(self.order)
        return RangePartitioner(by, range_names(self.count), self.boundaries, nulls=nulls)


def _combine_samples(samples: Sequence[tuple[int, bytes]]) -> pa.RecordBatch:
    """Thin all samples to the largest stride, so that every row has the same weight."""
    largest_stride = max(stride for stride, _ in samples)
    rng = np.random.default_rng(0)
    thinned = []
    for stride, data in samples:
        if data:
            batches = list(pa.ipc.open_stream(data))
            thinned.append(_thin(batches, largest_stride // stride, rng))
    return copied(concat(thinned))


def _partitioner_order(order: Sequence[SortKey]) -> tuple[dict[str, Order], Nulls]:
    """Express a sort order as the arguments ``by`` and ``nulls`` of a ``RangePartitioner``."""
    by: dict[str, Order] = {}
    nulls: dict[str, NullOrder] = {}
    for number, key in enumerate(order):
        by[str(number)] = "descending" if key.is_descending else "ascending"
        nulls[str(number)] = "at_start" if key.nulls_first else "at_end"
    return by, nulls


def _comparable_keys(batch: pa.RecordBatch, order: Sequence[SortKey]) -> pa.RecordBatch:
    """Compute the columns that :func:`_partitioner_order` names."""
    columns = [decoded_array(batch.column(key.position)) for key in order]
    keys = [total_order(column) if pat.is_floating(column.type) else column for column in columns]
    return pa.RecordBatch.from_arrays(keys, [str(number) for number in range(len(order))])


def total_order(floats: Any) -> Any:
    """Map floats to integers in IEEE 754's totalOrder, by which DataFusion sorts."""
    width = floats.type.byte_width
    validity, data = floats.buffers()
    bits = np.frombuffer(data, f"i{width}", floats.offset + len(floats))
    sign_bit = 8 * width - 1
    magnitude_mask = np.iinfo(bits.dtype).max
    # Invert the magnitude of negative values, for which the shift gives all ones.
    keys = array_of(bits ^ ((bits >> sign_bit) & magnitude_mask))
    buffers = [validity, keys.buffers()[1]]
    return pa.Array.from_buffers(keys.type, len(floats), buffers, offset=floats.offset)


def _truncate_text(keys: pa.RecordBatch) -> pa.RecordBatch:
    """Cut long text and binary values of a sample. That is safe: any value can be a boundary."""
    columns: list[Any] = keys.columns
    for index, column in enumerate(columns):
        if pat.is_string(column.type) or pat.is_large_string(column.type):
            columns[index] = pc.utf8_slice_codeunits(column, 0, SAMPLED_TEXT_BYTES_MAX)
        elif pat.is_binary(column.type) or pat.is_large_binary(column.type):
            columns[index] = pc.binary_slice(column, 0, SAMPLED_TEXT_BYTES_MAX)
    return pa.RecordBatch.from_arrays(columns, [str(index) for index in range(len(columns))])


def _random_rows(start: int, rows: int, stride: int, rng: np.random.Generator) -> Any:
    """Choose one position in each ``stride`` rows from ``start``; the last may wrap around."""
    starts = np.arange(start, rows, stride)
    return (starts + rng.integers(stride, size=len(starts))) % rows


def _thin(
    batches: Sequence[pa.RecordBatch], stride: int, rng: np.random.Generator
) -> pa.RecordBatch:
    """Copy one random row of every ``stride`` rows of the batches into one batch."""
    combined = concat(list(batches))
    return gather_rows(combined, _random_rows(0, len(combined), stride, rng))
