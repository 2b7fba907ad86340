"""Top-N: the best rows of each key in a batch."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import InputError
from laminar.flow.operators.grouping import (
    Flags,
    Groups,
    Ints,
    column,
    group,
    integers,
    is_integral,
    run_heads,
    run_starts,
    where,
)
from laminar.partition.equality import equal_values
from laminar.partition.gather import array_of, gather, gather_rows
from laminar.state.keyed_state import kept_values


@dataclass(frozen=True, slots=True)
class Ranking:
    """The first ``n`` rows of each key. NaN and nulls sort last.

    Of two equal rows the later one counts as greater, so it ranks first if the last sort column is
    descending. Rows are kept in arrival order among equals, so ranking them again changes nothing.
    """

    by: tuple[str, ...]
    n: int
    order: tuple[tuple[str, bool], ...]
    """Each sort column, and whether it is descending."""
    ties: bool = False
    rank: str | None = None
    """The name of the output column for the rank, if any."""
    later: tuple[str, ...] = ()
    """The columns that tell which of two equal rows is the later one, before their arrival does."""

    def __call__(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """The rows of ``batch`` that can still be among the best."""
        return self.best(batch)[0]

    def best(self, batch: pa.RecordBatch) -> tuple[pa.RecordBatch, Ints, Ints]:
        """The best rows, sorted within each key, with their group ids and their ranks from 1."""
        groups = group(batch, self.by)
        candidates = self._candidates(batch, groups)
        batch, ids = where(batch, candidates), groups.ids[candidates]
        columns = [_sortable(column(batch, name)) for name, _ in self.order]
        if not self.ties:
            for name in self.later:
                if batch.schema.get_field_index(name) >= 0 and not batch[name].type.num_fields:
                    columns.append(_sortable(batch[name]))
        order = self._sort(ids, columns)
        new_key = run_starts(ids[order])
        places = np.arange(len(order))
        if self.ties or self.order[-1][1]:
            new_value = new_key.copy()
            for values in columns:
                ordered = gather(values, order)
                new_value[1:] |= ~equal_values(ordered[1:], ordered[:-1])
            heads = run_heads(new_value)
            tails = len(order) - 1 - run_heads(np.roll(new_value, -1)[::-1])[::-1]
            places = heads if self.ties else heads + tails - places
        ranks = places - run_heads(new_key) + 1
        kept = ranks <= self.n
        return gather_rows(batch, order[kept]), ids[order[kept]], ranks[kept]

    def contenders(self, rows: pa.RecordBatch, low: Ints, high: Ints) -> Flags:
        """Which rows may rank anywhere, if each is in all the groups numbered ``[low, high)``."""
        name, descending = self.order[0]
        everything = np.ones(len(low), np.bool_)
        if not len(low) or name not in rows.schema.names or not is_integral(rows[name]):
            return everything
        low, high = low - low.min(), high - low.min()
        size = int(high.max()) + 1
        if size > len(low):
            return everything

        def members(starts: Ints, stops: Ints) -> Ints:
            changes = np.bincount(starts, minlength=size) - np.bincount(stops, minlength=size)
            return np.minimum(np.cumsum(changes), self.n)

        scores = ~integers(rows[name]) if descending else integers(rows[name])
        needed = members(low, high)
        for place in (len(scores) // 128, len(scores) // 8):
            best: Flags = scores <= np.partition(scores, place)[place]
            if np.array_equal(members(low[best], high[best]), needed):
                return best
        return everything

    def _candidates(self, batch: pa.RecordBatch, groups: Groups) -> Flags:
        """The rows that need sorting: for a top 1 by an integer, only each key's extremes."""
        name, descending = self.order[0]
        values = column(batch, name)
        if self.n > 1 or not is_integral(values):
            return np.ones(batch.num_rows, np.bool_)
        numbers = integers(values)
        extremes = numbers[groups.first]
        (np.maximum if descending else np.minimum).at(extremes, groups.ids, numbers)
        candidates: Flags = numbers == extremes.take(groups.ids)
        return candidates

    def _sort(self, ids: Ints, columns: list[Any]) -> Ints:
        directions = ["descending" if descending else "ascending" for _, descending in self.order]
        directions += directions[-1:] * (len(columns) - len(directions))  # for ``later``
        labels = [str(number) for number in range(1 + len(columns))]
        keys: Any = list(zip(labels, ["ascending", *directions], strict=True))
        batch = pa.record_batch([array_of(ids), *columns], labels)
        try:
            return integers(pc.sort_indices(batch, keys))
        except (pa.ArrowTypeError, pa.ArrowNotImplementedError) as error:
            names = ", ".join(name for name, _ in self.order)
            raise InputError(
                f"top() cannot sort by {names}: convert the column in a map() first ({error})"
            ) from None


def _sortable(values: Any) -> Any:
    values = kept_values(values)
    return values.cast(pa.large_string()) if pa.types.is_string_view(values.type) else values
