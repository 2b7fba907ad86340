"""Heavy hitters: keys that have a large share of all rows, found in a sample of them.

One row in 509 is counted with the algorithm of Misra and Gries (1982): when the table is full, all
counts are decremented and the rarest keys are evicted. An omitted key has under 0.1% of the sample.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from laminar.partition.gather import Positions, gather_rows

SAMPLED_EVERY: Final = 509

_GOLDEN_RATIO: Final = (1 + 5**0.5) / 2
"""The fractional parts of its multiples are evenly spread between 0 and 1, and have no period."""

KEYS_MAX: Final = 1024
"""At most this many keys remain after an eviction."""

TABLE_KEYS_MAX: Final = 8 * KEYS_MAX
"""The table is full when it has more keys than this."""

REPORTED_KEYS_MAX: Final = 8
KEY_CHARACTERS_MAX: Final = 60


class HeavyHitters:
    """The most frequent keys of the batches that one worker reads.

    ``columns`` are the names or the positions of the key columns; positions need ``names`` to
    show. One row in ``every`` is sampled.
    """

    def __init__(
        self, columns: Sequence[Any], every: int = SAMPLED_EVERY, names: Sequence[str] = ()
    ) -> None:
        self._columns = columns
        self._names = names or columns
        self._stride = every
        self._rows_seen = 0
        self._counts: Counter[tuple[Any, ...]] = Counter()
        self.rows = 0
        """The sample size."""

    def add(self, batch: pa.RecordBatch) -> None:
        """Sample the next batch."""
        offsets = _sampled_offsets(self._rows_seen, batch.num_rows, self._stride)
        self._rows_seen += batch.num_rows
        if not len(offsets) or not self._columns:
            return
        sample = gather_rows(batch.select(self._columns), offsets)
        self.rows += len(offsets)
        key_columns = map(_hashable_values, sample.columns)
        self._counts.update(zip(*key_columns, strict=True))
        if len(self._counts) > TABLE_KEYS_MAX:
            self._evict_rare_keys()

    def top(self) -> dict[str, int]:
        """The most frequent keys, as text like ``city = Paris``, and their rows in the sample."""
        top_keys = self._counts.most_common(REPORTED_KEYS_MAX)
        return {self._format_key(key): rows for key, rows in top_keys}

    def _evict_rare_keys(self) -> None:
        _, decrement = self._counts.most_common(KEYS_MAX + 1)[-1]
        # Subtraction drops the keys whose count is no longer positive.
        self._counts -= Counter(dict.fromkeys(self._counts, decrement))

    def _format_key(self, key: tuple[Any, ...]) -> str:
        values = ("null" if value is None else value for value in key)
        text = ", ".join(
            f"{name} = {value}" for name, value in zip(self._names, values, strict=True)
        )
        if len(text) > KEY_CHARACTERS_MAX:
            return f"{text[:KEY_CHARACTERS_MAX]}…"
        return text


def _sampled_offsets(first_row: int, rows: int, stride: int) -> Positions:
    """The offsets to sample in a batch of ``rows`` rows that starts at ``first_row`` of the input.

    Each block of ``stride`` input rows contributes one row, from a varying position. With a fixed
    position, a key such as ``id % stride`` would seem to have a single value.
    """
    blocks = np.arange(first_row // stride, (first_row + rows) // stride + 1)
    fractions = blocks * _GOLDEN_RATIO % 1
    positions_in_block = (fractions * stride).astype(np.int64)
    offsets = blocks * stride + positions_in_block - first_row
    return offsets[(offsets >= 0) & (offsets < rows)]


def _hashable_values(column: Any) -> list[Any]:
    """The Python values of a column, with lists and structs converted to text."""
    try:
        values: list[Any] = column.to_pylist()
    except (ValueError, OverflowError, KeyError):  # Python lacks some times and time zones
        return [column.slice(row, 1).to_string(skip_new_lines=True) for row in range(len(column))]
    if pa.types.is_nested(column.type):
        return [None if value is None else str(value) for value in values]
    return values
