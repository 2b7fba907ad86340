"""Summarizes some columns of a task's output, so that the driver can prune scans by their values.

Invariant: a summary covers every value that was observed. It may cover more.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from laminar.query.plan.literals import Value, values_of

VALUES_MAX: Final = 4096
"""A summary lists at most this many distinct values. Beyond that, it only has their range."""

STAGE_VALUES_MAX: Final = 1 << 20
"""The values of one column that all tasks of a stage together may send to the driver."""

TEXT_LENGTH_MAX: Final = 256


@dataclass(frozen=True, slots=True)
class KeyValues:
    """The values of a column. The default is a column without rows."""

    listed: tuple[Value, ...] | None = ()
    """The distinct values apart from null, in ascending order; None if they are not known."""
    low: Value = None
    high: Value = None
    """The inclusive bounds, each of which is None if it is not known."""
    has_nulls: bool = False

    @classmethod
    def of(cls, values: Iterable[Value], *, has_nulls: bool = False) -> KeyValues:
        """Summarize values, among which None is a null."""
        distinct = set(values)
        has_nulls = has_nulls or None in distinct
        listed = tuple(sorted(distinct - {None}))
        if not listed:
            return cls(has_nulls=has_nulls)
        if isinstance(listed[0], str) and max(map(len, listed)) > TEXT_LENGTH_MAX:
            return ANY_VALUES
        # Python orders neither NaN nor signed zeros as DataFusion does.
        if isinstance(listed[0], float) and (len(listed) > 1 or not abs(listed[0]) > 0):
            return ANY_VALUES
        return cls(listed if len(listed) <= VALUES_MAX else None, listed[0], listed[-1], has_nulls)

    def union(self, other: KeyValues) -> KeyValues:
        """Return the summary of both columns. It equals ``self`` if ``other`` adds nothing."""
        has_nulls = self.has_nulls or other.has_nulls
        if self.listed is not None and other.listed is not None:
            return KeyValues.of(self.listed + other.listed, has_nulls=has_nulls)
        if ANY_VALUES in (self, other):
            return ANY_VALUES
        bounds = {self.low, self.high, other.low, other.high} - {None}
        return KeyValues(None, min(bounds), max(bounds), has_nulls)

    def overlaps(self, low: Value, high: Value) -> bool:
        """Whether a value other than null may lie within these inclusive bounds."""
        if self.listed is not None:
            index = bisect_left(self.listed, low)
            return index < len(self.listed) and self.listed[index] <= high
        return (self.low is None or self.low <= high) and (self.high is None or low <= self.high)


ANY_VALUES: Final = KeyValues(None, has_nulls=True)


class KeyObserver:
    """Summarizes the columns at ``positions`` of the batches that pass through :meth:`observe`."""

    def __init__(self, positions: Sequence[int], values_max: int) -> None:
        self._columns = {position: _ColumnObserver(values_max) for position in positions}

    def observe(self, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Yield each batch unchanged."""
        for batch in batches:
            for position, column in self._columns.items():
                column.add(batch.column(position))
            yield batch
            del batch  # do not hold it while the next one is computed

    @property
    def values(self) -> dict[int, KeyValues]:
        """The summary of each column, by position."""
        return {position: column.summary() for position, column in self._columns.items()}


class _ColumnObserver:
    def __init__(self, values_max: int) -> None:
        self._values_max = values_max
        self._distinct: Any = None
        self._range: KeyValues | None = None
        """Takes the place of the distinct values once they are too many."""

    def add(self, column: Any) -> None:
        if self._range == ANY_VALUES:
            return
        if self._range is None:
            if self._distinct is not None:
                column = pa.concat_arrays([self._distinct, column])
            column = self._distinct = column.unique()
            if len(column) <= self._values_max and column.nbytes <= VALUES_MAX * TEXT_LENGTH_MAX:
                return
            self._distinct = None
            self._range = KeyValues()
        self._range = self._range.union(_range_of(column))

    def summary(self) -> KeyValues:
        if self._range is not None:
            return self._range
        return KeyValues.of(() if self._distinct is None else values_of(self._distinct))


def _range_of(column: Any) -> KeyValues:
    if pa.types.is_floating(column.type):
        return ANY_VALUES
    extremes: Any = pa.repeat(pc.min_max(column), 1)
    bounds = values_of(pa.concat_arrays(extremes.flatten()))
    summary = KeyValues.of(bounds, has_nulls=column.null_count > 0)
    if summary.low is None:
        return summary
    return KeyValues(None, summary.low, summary.high, summary.has_nulls)
