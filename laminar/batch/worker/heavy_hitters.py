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
TEXT_MAX: Final = 60


class HeavyHitters:
    """The most frequent keys of the batches that one worker reads."""

    def __init__(
        self, columns: Sequence[Any], every: int = SAMPLED_EVERY, names: Sequence[str] = ()
    ) -> None:
        """``columns`` are names, or else positions that have these ``names``."""
        self._names = names or columns
        self._every = every
        self._columns = columns
        self._next = 0
        """The offset of the next sampled row in the next batch."""
        self._counts: Counter[tuple[Any, ...]] = Counter()
        self.rows = 0
        """The sample size."""

    def add(self, batch: pa.RecordBatch) -> None:
        """Sample the next batch."""
        places = np.arange(self._next, batch.num_rows, self._every)
        self._next += len(places) * self._every - batch.num_rows
        if len(places) and self._columns:
            chosen = gather_rows(batch.select(self._columns), places)
            self.rows += len(places)
            self._counts.update(zip(*map(_hashable, chosen.columns), strict=True))
            if len(self._counts) > 8 * KEYS_MAX:
                least = self._counts.most_common(KEYS_MAX + 1)[-1][1]
                self._counts -= Counter(dict.fromkeys(self._counts, least))

    def top(self) -> dict[str, int]:
        """The most frequent keys, as text, and their rows in the sample."""
        return {self._format_key(key): rows for key, rows in self._counts.most_common(8)}

    def _format_key(self, key: tuple[Any, ...]) -> str:
        parts = (
            f"{name} = {'null' if value is None else value}"
            for name, value in zip(self._names, key, strict=True)
        )
        text = ", ".join(parts)
        return text if len(text) <= TEXT_MAX else f"{text[:TEXT_MAX]}…"


def _hashable(column: Any) -> list[Any]:
    """The values of a column; lists and structs as text."""
    try:
        values: list[Any] = column.to_pylist()
    except (ValueError, OverflowError, KeyError):  # Python lacks some times and time zones
        return [column.slice(row, 1).to_string(skip_new_lines=True) for row in range(len(column))]
    if pa.types.is_nested(column.type):
        return [None if value is None else str(value) for value in values]
    return values
