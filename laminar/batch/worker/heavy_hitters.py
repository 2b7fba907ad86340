"""Heavy hitters: keys that have a large share of all rows, found in a sample of them.

Every 509th row is counted with the algorithm of Misra and Gries (1982): when the table is full, all
counts are decremented and the rarest keys are evicted. An omitted key has under 0.1% of the sample.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from laminar.partition.gather import gather_rows

SAMPLED_EVERY: Final = 509
"""A prime, to avoid aliasing with periodic data."""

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
        self._next_offset = 0
        """The offset of the next sampled row in the next batch."""
        self._counts: Counter[tuple[Any, ...]] = Counter()
        self.rows = 0
        """The sample size."""

    def add(self, batch: pa.RecordBatch) -> None:
        """Sample the next batch."""
        offsets = np.arange(self._next_offset, batch.num_rows, self._stride)
        self._next_offset += len(offsets) * self._stride - batch.num_rows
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
        parts = []
        for name, value in zip(self._names, key, strict=True):
            shown_value = "null" if value is None else value
            parts.append(f"{name} = {shown_value}")
        text = ", ".join(parts)
        if len(text) > KEY_CHARACTERS_MAX:
            return f"{text[:KEY_CHARACTERS_MAX]}…"
        return text


def _hashable_values(column: Any) -> list[Any]:
    """The Python values of a column, with lists and structs converted to text."""
    try:
        values: list[Any] = column.to_pylist()
    except (ValueError, OverflowError, KeyError):  # Python lacks some times and time zones
        return [column.slice(row, 1).to_string(skip_new_lines=True) for row in range(len(column))]
    if pa.types.is_nested(column.type):
        return [None if value is None else str(value) for value in values]
    return values
