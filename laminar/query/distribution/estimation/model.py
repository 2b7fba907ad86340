"""The estimate of a relation, and the textbook formulas for joins: uniform, independent values."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, TypeAlias

DEFAULT_VALUE_BYTES: Final = 16


class ColumnEstimate(NamedTuple):
    """What is known of the values of a column."""

    value_bytes: float = DEFAULT_VALUE_BYTES
    domain: float = math.inf
    """The number of distinct values that rows draw from. Filters on other columns leave it."""
    is_counted: bool = False
    """Whether values are known to repeat. If not, ``domain`` is just the size of the table."""
    bounds: tuple[float, float] | None = None
    source_rows: float = math.inf
    """The row count of the table that the values come from."""
    is_dense: bool = False
    """Whether the table has as many rows as the column's range has values, like a primary key."""

    def share_within(self, low: float, high: float) -> float:
        """The fraction of the values from ``low`` to ``high``; all if the bounds are unknown."""
        if self.bounds is None:
            return 1.0
        own_low, own_high = self.bounds
        return max(1.0, min(high, own_high) - max(low, own_low) + 1) / (own_high - own_low + 1)

    def within(self, low: float, high: float) -> ColumnEstimate:
        """The estimate for only the values from ``low`` to ``high``."""
        domain = self.domain * self.share_within(low, high)
        if self.bounds is not None:
            low, high = max(low, self.bounds[0]), min(high, self.bounds[1])
        high = max(low, high)
        return self._replace(domain=max(1.0, min(domain, high - low + 1)), bounds=(low, high))


KeyPairs: TypeAlias = Sequence[tuple[ColumnEstimate, ColumnEstimate]]


@dataclass(frozen=True, slots=True)
class Estimate:
    """The estimated output of a plan."""

    rows: float
    columns: Sequence[ColumnEstimate]
    table_rows: float
    """The row count of the largest table that the rows come from."""
    pruned_share: float = 1.0
    """The share of the rows that pruning has left. The filter behind it must not count again."""
    known_share: float = 1.0
    """The share of ``table_rows`` that would remain if only filters with known bounds counted."""

    @property
    def row_bytes(self) -> float:
        """The size of a row in memory."""
        return max(1.0, sum(column.value_bytes for column in self.columns))

    @property
    def size_bytes(self) -> float:
        """The size of the rows in memory."""
        return self.rows * self.row_bytes

    def column(self, position: int) -> ColumnEstimate:
        """The estimate of a column, or a default if the plan does not show that column."""
        column = self.columns[position] if position < len(self.columns) else ColumnEstimate()
        return column._replace(domain=max(1.0, min(column.domain, self.table_rows)))

    def filtered(self, selectivity: float) -> Estimate:
        """The estimate after a filter that keeps this fraction of the rows."""
        selectivity = max(selectivity, 1e-12)
        rows = self.rows * min(1.0, selectivity / self.pruned_share)
        return replace(self, rows=rows, pruned_share=min(1.0, self.pruned_share / selectivity))

    def group_count(self, keys: Iterable[ColumnEstimate]) -> float:
        """The number of distinct combinations of ``keys``."""
        # The keys of one table, which is recognized by its size, have at most that many values.
        by_source: dict[float, float] = {}
        for key in keys:
            by_source[key.source_rows] = by_source.get(key.source_rows, 1.0) * key.domain
        return min(self.rows, math.prod(map(min, by_source.items())))

    def rows_per_group(self, keys: Iterable[ColumnEstimate]) -> float:
        """How often each combination of ``keys`` would occur without any filter.

        The effect of filters is uncertain, and a needless grouping of few rows costs little.
        """
        unfiltered = replace(self, rows=max(1.0, self.rows, self.table_rows))
        return unfiltered.rows / max(1.0, unfiltered.group_count(keys))


class Matches(NamedTuple):
    """How the rows of one side of a join meet those of the other."""

    per_row: float
    """The average number of partners of a row."""
    share: float
    """The fraction of the rows that have a partner."""


def matches(own: Estimate, other: Estimate, keys: KeyPairs) -> Matches:
    """Estimate the partners in ``other`` of the rows of ``own``."""
    own_share = other_share = domain = other_domain = 1.0
    largest_domain = 1.0
    for own_key, other_key in keys:
        pair = own_key, other_key
        if own_key.bounds is not None and other_key.bounds is not None:
            own_share *= own_key.share_within(*other_key.bounds)
            other_share *= other_key.share_within(*own_key.bounds)
            pair = own_key.within(*other_key.bounds), other_key.within(*own_key.bounds)
        key_domain = shared_key(*pair).domain
        domain *= key_domain
        largest_domain = max(largest_domain, key_domain)
        other_domain *= min(key_domain, pair[1].domain)
    listed_share = other_domain / domain
    # The columns of a compound key are not independent: they identify a row of one table.
    domain = min(domain, max(largest_domain, min(own.table_rows, other.table_rows)))
    partners = other.rows * other_share / domain
    return Matches(own_share * partners, own_share * min(partners, listed_share))


def shared_key(first: ColumnEstimate, second: ColumnEstimate) -> ColumnEstimate:
    """Choose the domain of two joined columns.

    Unless the larger domain is counted, its column is taken for a foreign key into the other.
    """
    smaller, larger = sorted((first, second), key=lambda key: key.domain)
    return larger if larger.is_counted else smaller


def joined(first: Estimate, second: Estimate, keys: KeyPairs) -> Estimate:
    """Estimate an inner join. The caller arranges the columns."""
    if first.rows < second.rows:
        first, second, keys = second, first, [(right, left) for left, right in keys]
    per_row = matches(first, second, keys).per_row
    result = first.filtered(per_row) if per_row < 1 else replace(first, rows=first.rows * per_row)
    return replace(result, table_rows=max(first.table_rows, second.table_rows), known_share=1.0)
