"""Reducers: what is kept for each key. The operator decides when it is emitted and evicted.

A window is just one more key column, so every reducer works with every kind of window.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, Final, TypeAlias

import numpy as np
import pyarrow as pa

from laminar.errors import ConfigError, SchemaError
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.base import Batches, Keep, remove
from laminar.flow.operators.grouping import (
    Flags,
    Ints,
    column,
    group,
    plain,
    run_starts,
    where,
    with_column,
)
from laminar.flow.operators.ranking import Ranking
from laminar.flow.steps import Custom, Fold
from laminar.partition.gather import array_of, gather_rows, valid_rows
from laminar.partition.partitioner import column_index
from laminar.shuffle.arrow.codec import ArrowData, concat
from laminar.state.keyed_state import KeyedState, kept_values

VALUE: Final = "#value"
RANKED: Final = "#ranked"

Selection: TypeAlias = Callable[[KeyedState], pa.RecordBatch]
"""Selects rows of a non-empty state by their key columns."""


class Reducer(ABC):
    """State with one row per key."""

    def __init__(self, state: KeyedState) -> None:
        self.state = state
        self._auxiliary: list[KeyedState] = []
        """Further states whose key begins with that of :attr:`state`."""

    @abstractmethod
    def update(self, batch: pa.RecordBatch) -> ArrowData | None:
        """Add rows; returns what a running operator emits for them."""

    def pop(self, select: Selection) -> Batches:
        """Evict keys and return their results."""
        for state in filter(len, self._auxiliary):
            remove(state, select(state))
        if len(self.state) and (rows := remove(self.state, select(self.state))).num_rows:
            return [self._results(rows)]
        return []

    def _results(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        return rows


class CustomReducer(Reducer):
    """Calls a user's fold function."""

    def __init__(self, custom: Custom, state: KeyedState) -> None:
        super().__init__(state)
        self._custom = custom

    def update(self, batch: pa.RecordBatch) -> ArrowData | None:
        """See :class:`Reducer`."""
        keys = [batch.schema.field(column_index(batch.schema, name)) for name in self.state.by]
        self.state.expect(pa.schema([*keys, *self._custom.state]))
        return self._custom.function(self.state, batch)


class AggregateReducer(Reducer):
    """Keeps accumulators, and the set of values for each distinct count."""

    def __init__(self, aggregates: Aggregates, keep: Keep, name: str, *, combined: bool) -> None:
        super().__init__(keep(name, aggregates.by))
        self._aggregates = aggregates
        self._reduce = aggregates.combine if combined else aggregates.partial
        self._auxiliary = [
            keep(f"distinct-{number}", [*aggregates.by, VALUE])
            for number in range(len(aggregates.distinct))
        ]

    def update(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """See :class:`Reducer`."""
        distinct = self._aggregates.distinct.items()
        for (name, source), seen in zip(distinct, self._auxiliary, strict=True):
            values = kept_values(column(batch, source))
            pairs = batch.select(self.state.by).append_column(VALUE, values)
            new = _insert_new(seen, pairs) & valid_rows(values)
            batch = with_column(batch, f"{name}#new", pa.array(new, mask=~new))
        partials = self._reduce(batch)
        self.state.expect(partials.schema)
        merged = self._aggregates.merge(plain(self.state.get(partials)), partials)
        self.state.put(merged)
        return self._results(merged)

    def _results(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        return self._aggregates.final(rows)


class TopReducer(Reducer):
    """Keeps the best rows of each key as one list."""

    def __init__(self, ranking: Ranking, state: KeyedState) -> None:
        super().__init__(state)
        self._ranking = ranking

    def update(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """See :class:`Reducer`."""
        if self._ranking.rank in batch.schema.names:
            raise ConfigError(
                f"top() cannot add the column {self._ranking.rank!r}, which the rows already "
                "have: pass another name as rank="
            )
        batch = plain(batch)
        if len(self.state):
            keys = gather_rows(batch.select(self.state.by), group(batch, self.state.by).first)
            kept = _flatten(plain(self.state.get(keys)))
            if kept.schema != batch.schema:
                raise SchemaError(
                    f"top() has stored rows of {pa.struct(kept.schema)}, but received "
                    f"{pa.struct(batch.schema)}: select and cast the columns in a map() first"
                )
            batch = concat([kept, batch])
        rows, ids, ranks = self._ranking.best(batch)
        starts = np.flatnonzero(run_starts(ids))
        offsets = array_of(np.append(starts, len(ids)))
        lists: Any = pa.LargeListArray.from_arrays(offsets, rows.to_struct_array())
        self.state.put(gather_rows(rows.select(self.state.by), starts).append_column(RANKED, lists))
        return self._with_ranks(rows, ranks)

    def ranked(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """The results for ``batch`` alone, without reading or changing state."""
        rows, _, ranks = self._ranking.best(batch)
        return self._with_ranks(rows, ranks)

    def _results(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        return _flatten(rows) if self._ranking.rank is None else self.ranked(_flatten(rows))

    def _with_ranks(self, rows: pa.RecordBatch, ranks: Ints) -> pa.RecordBatch:
        name = self._ranking.rank
        return rows if name is None else rows.append_column(name, array_of(ranks))


class DeduplicateReducer(Reducer):
    """Keeps only the keys."""

    def update(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """See :class:`Reducer`."""
        return where(batch, _insert_new(self.state, batch.select(self.state.by)))


def reducer_of(fold: Fold, keep: Keep) -> Reducer:
    """The reducer for ``fold``, with restored state."""
    reduction = fold.reduction
    if isinstance(reduction, Aggregates):
        return AggregateReducer(reduction, keep, "state", combined=fold.combined)
    state = keep("state", fold.by)
    if isinstance(reduction, Custom):
        return CustomReducer(reduction, state)
    if isinstance(reduction, Ranking):
        return TopReducer(reduction, state)
    return DeduplicateReducer(state)


def matching(keys: pa.RecordBatch) -> Selection:
    """Select the rows whose key begins with one of the distinct ``keys``."""

    def select(state: KeyedState) -> pa.RecordBatch:
        if len(state.by) == keys.num_columns:
            return where(plain(state.get(keys)), state.contains(keys))
        wanted = KeyedState(keys.schema.names)
        wanted.put(keys)
        rows = plain(state.rows())
        return where(rows, wanted.contains(rows))

    return select


def _insert_new(seen: KeyedState, keys: pa.RecordBatch) -> Flags:
    """Add ``keys`` to a set; returns which rows are the first occurrence of their key."""
    first = group(keys, seen.by).first
    first = first[~seen.contains(gather_rows(keys, first))]
    if len(first):
        seen.put(gather_rows(keys, first))
    new = np.zeros(keys.num_rows, np.bool_)
    new[first] = True
    return new


def _flatten(rows: pa.RecordBatch) -> pa.RecordBatch:
    return pa.RecordBatch.from_struct_array(column(rows, RANKED).flatten())
