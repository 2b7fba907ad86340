"""Reducers: what is kept for each key. The operator decides when it is emitted and evicted.

A window is just one more key column, so every reducer works with every kind of window.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, Final, TypeAlias

import numpy as np
import pyarrow as pa

from laminar.arrow.codec import ArrowData
from laminar.arrow.unifying import concat
from laminar.errors import ConfigError
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.base import Batches, States, remove
from laminar.flow.operators.evolution import (
    RANKED,
    EvolvingState,
    Layout,
    conformed,
    rows_of,
    with_rows,
)
from laminar.flow.operators.grouping import (
    Flags,
    Groups,
    Ints,
    column,
    group,
    integers,
    plain,
    run_starts,
    where,
    with_column,
)
from laminar.flow.operators.ranking import Ranking
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME, times_of, timestamps
from laminar.flow.steps import Custom, Deduplicate, Fold
from laminar.partition.gather import array_of, gather_rows, valid_rows
from laminar.partition.partitioner import column_index
from laminar.state.keyed_state import KeyedState, kept_values

VALUE: Final = "#value"
FIRST_AT: Final = "#first"

Selection: TypeAlias = Callable[[KeyedState], pa.RecordBatch]
"""Selects rows of a non-empty state by their key columns."""


class Reducer(ABC):
    """State with one row per key."""

    def __init__(self, state: EvolvingState) -> None:
        self.state = state
        self._auxiliary: list[EvolvingState] = []
        """Further states whose key begins with that of :attr:`state`."""

    @abstractmethod
    def update(self, batch: pa.RecordBatch) -> ArrowData | None:
        """Add rows, or only note their columns; returns what a running operator emits."""

    def used(self, batch: pa.RecordBatch, time: str) -> pa.RecordBatch:
        """``batch`` without the columns that cannot affect a result, other than ``time``."""
        return batch

    def pop(self, select: Selection) -> Batches:
        """Evict keys and return their results."""
        for state in filter(len, self._auxiliary):
            remove(state, select(state))
        if not len(self.state):
            return []
        rows = remove(self.state, select(self.state))
        return [self._results(rows)] if rows.num_rows else []

    def drain(self) -> Batches:
        """Evict all keys and yield their results, without a copy of the whole state."""
        yield from map(self._results, self.state.batches())
        self.clear()

    def clear(self) -> None:
        """Evict all keys."""
        for state in (self.state, *self._auxiliary):
            state.clear()

    def _results(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        return rows


class CustomReducer(Reducer):
    """Calls a user's fold function."""

    def __init__(self, custom: Custom, state: EvolvingState) -> None:
        super().__init__(state)
        self._custom = custom

    def update(self, batch: pa.RecordBatch) -> ArrowData | None:
        """See :class:`Reducer`."""
        if not batch.num_rows:
            return None
        keys = [batch.schema.field(column_index(batch.schema, name)) for name in self.state.by]
        self.state.expect(pa.schema([*keys, *self._custom.state]))
        return self._custom.function(self.state, batch)


class AggregateReducer(Reducer):
    """Keeps accumulators, and the set of values for each distinct count."""

    def __init__(
        self, aggregates: Aggregates, states: States, name: str, *, combined: bool
    ) -> None:
        super().__init__(states.keyed(name, aggregates.by))
        self._aggregates = aggregates
        self._reduce = aggregates.combine if combined else aggregates.partial
        self._auxiliary = [
            states.keyed(f"distinct-{number}", [*aggregates.by, VALUE])
            for number in aggregates.distinct_states or range(len(aggregates.distinct))
        ]
        self.state.drop_except(aggregates.stored)  # an aggregate that is added again starts empty
        if len(self.state.schema):
            names = self.state.schema.names
            units = [name.removesuffix("at") + "unit" for name in names if name.endswith("#at")]
            fields = [(unit, pa.int8()) for unit in units if unit in aggregates.stored]
            self.state.widen(pa.schema(fields))

    def update(self, batch: pa.RecordBatch) -> pa.RecordBatch | None:
        """See :class:`Reducer`."""
        distinct = self._aggregates.distinct.items()
        for (name, source), seen in zip(distinct, self._auxiliary, strict=True):
            values = kept_values(column(batch, source))
            pairs = batch.select(self.state.by).append_column(VALUE, values)
            new = _insert_new(seen, pairs) & valid_rows(values)
            batch = with_column(batch, f"{name}#new", pa.array(new, mask=~new))
        merged = self._merge(self._aggregates, self._reduce(batch))
        return None if merged is None else self._results(merged)

    def load(self, partials: pa.RecordBatch) -> None:
        """Add restored partial aggregates, which may be of a job with other aggregates."""
        aggregates = self._aggregates.having(partials.schema)
        self._merge(aggregates, aggregates.combine(partials))

    def _merge(self, aggregates: Aggregates, partials: pa.RecordBatch) -> pa.RecordBatch | None:
        partials = plain(partials)
        self.state.widen(partials.schema)
        if not partials.num_rows:
            return None
        partials = conformed(partials, self.state.schema)
        merged = aggregates.merge(plain(self.state.get(partials)), partials)
        self.state.put(merged)
        return merged

    def used(self, batch: pa.RecordBatch, time: str) -> pa.RecordBatch:
        """See :class:`Reducer`."""
        wanted = {time, *self._aggregates.inputs}
        return batch.select([name for name in batch.schema.names if name in wanted])

    def _results(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        return self._aggregates.final(rows)


class TopReducer(Reducer):
    """Keeps the best rows of each key as one list."""

    def __init__(self, ranking: Ranking, state: EvolvingState) -> None:
        super().__init__(state)
        self._ranking = ranking
        self._layout = Layout()
        self._has_input = False
        if len(state):
            self._layout.restore(rows_of(state.schema.field(RANKED)))

    def update(self, batch: pa.RecordBatch) -> pa.RecordBatch | None:
        """See :class:`Reducer`."""
        batch = self._adopt(plain(batch))
        if not batch.num_rows:
            return None
        if len(self.state):
            keys = group(batch, self.state.by).keys(batch.select(self.state.by))
            batch = concat([_flatten(plain(self.state.get(keys))), batch])
        rows, ids, ranks = self._ranking.best(batch)
        starts = np.flatnonzero(run_starts(ids))
        offsets = array_of(np.append(starts, len(ids)))
        lists: Any = pa.LargeListArray.from_arrays(offsets, rows.to_struct_array())
        self.state.put(gather_rows(rows.select(self.state.by), starts).append_column(RANKED, lists))
        return self._by_rank(rows, ids, ranks)

    def ranked(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """The results for ``batch`` alone, without reading or changing state."""
        return self._by_rank(*self._ranking.best(batch))

    def _adopt(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Make the stored rows and ``batch`` agree on their columns."""
        if self._ranking.rank in batch.schema.names:
            raise ConfigError(
                f"top() cannot add the column {self._ranking.rank!r}, which the rows already "
                "have: pass another name as rank="
            )
        self._layout.adopt(batch.schema)
        known = self._layout.schema
        keys = [known.field(column_index(known, name)) for name in self.state.by]
        schema = pa.schema([*keys, with_rows(pa.field(RANKED, pa.null()), self._layout.schema)])
        if not self._has_input and len(self.state.schema):
            self.state.reshape(schema)  # also drops the columns that the job no longer has
        self._has_input = True
        self.state.widen(schema)
        return conformed(batch, rows_of(self.state.schema.field(RANKED)))

    def _results(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        return self.ranked(_flatten(rows))

    def _by_rank(self, rows: pa.RecordBatch, ids: Ints, ranks: Ints) -> pa.RecordBatch:
        if len(self._layout.schema):
            rows = self._layout.arrange(rows)
        if self._ranking.rank is not None:
            rows = rows.append_column(self._ranking.rank, array_of(ranks))
        if ((ranks[1:] < ranks[:-1]) & (ids[1:] == ids[:-1])).any():
            rows = gather_rows(rows, np.lexsort((ranks, ids)))
        return rows


class DeduplicateReducer(Reducer):
    """Keeps the keys and, if the column ``time`` orders the rows, the time of each first row."""

    def __init__(self, state: EvolvingState, time: str | None) -> None:
        super().__init__(state)
        self._time = time
        if time is None:
            state.drop_except(())
        elif len(state.schema):
            state.widen(pa.schema({FIRST_AT: pa.timestamp("us")}))

    def update(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """See :class:`Reducer`."""
        return where(batch, self.first_rows(batch))

    def first_rows(
        self, batch: pa.RecordBatch, groups: Groups | None = None, expired: Flags | None = None
    ) -> Flags:
        """Add rows, of which ``groups`` may be known; returns those with a new or expired key."""
        rows = batch.select(self.state.by)
        if self._time is not None:
            rows = rows.append_column(FIRST_AT, timestamps(times_of(batch, self._time)))
        is_new = _insert_new(self.state, rows, groups)
        if expired is None or not expired.any():
            return is_new
        self.state.put(where(rows, expired))
        return is_new | expired

    def first_times(self, batch: pa.RecordBatch) -> Ints:
        """The time of each key's first row: the end of time if none, its start if not recorded."""
        if not len(self.state):
            return np.full(len(batch), END_OF_TIME)
        stored = integers(self.state.get(batch)[FIRST_AT], BEGIN_OF_TIME)
        return np.where(self.state.contains(batch), stored, END_OF_TIME)


def reducer_of(fold: Fold, states: States) -> Reducer:
    """The reducer for ``fold``, with restored state."""
    reduction = fold.reduction
    if isinstance(reduction, Aggregates):
        return AggregateReducer(reduction, states, "state", combined=fold.combined)
    state = states.keyed("state", fold.by)
    if isinstance(reduction, Custom):
        return CustomReducer(reduction, state)
    if isinstance(reduction, Ranking):
        return TopReducer(reduction, state)
    if isinstance(reduction, Deduplicate):
        return DeduplicateReducer(state, fold.time if fold.sorts_rows else None)
    raise TypeError(f"{reduction} keeps no state")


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


def _insert_new(seen: EvolvingState, keys: pa.RecordBatch, groups: Groups | None = None) -> Flags:
    """Add ``keys`` to a set; returns which rows are the first occurrence of their key."""
    groups = groups or group(keys, seen.by)
    first = groups.first[seen.add(groups.keys(keys))]
    new = np.zeros(keys.num_rows, np.bool_)
    new[first] = True
    return new


def _flatten(rows: pa.RecordBatch) -> pa.RecordBatch:
    return pa.RecordBatch.from_struct_array(column(rows, RANKED).flatten())
