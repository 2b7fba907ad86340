"""Buffered rows of a keyed stream, and an index over them by key and time.

Rows are checkpointed under their key and a sequence number. The index is derived from them: a
few sorted runs that are merged as in a log-structured merge tree, so a lookup costs a binary search
per run plus its matches, however many rows a key has.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from laminar.errors import ConfigError
from laminar.flow.operators.base import BEGIN_OF_TIME, Keep, remove, rows_before, times_of
from laminar.flow.operators.grouping import Ints, expand, group, integers, plain, where, with_column
from laminar.io.nested import is_bytes, is_text
from laminar.partition.gather import array_of, gather_rows
from laminar.state.keyed_state import KeyedState

NUMBER: Final = "#"


class RowBuffer:
    """Rows by key; ``time`` is their event-time column, if any."""

    def __init__(self, name: str, by: Sequence[str], time: str | None, keep: Keep) -> None:
        self.state = keep(f"{name}-rows", [*by, NUMBER])
        self._by = list(by)
        self._time = time
        self._next = int(integers(self.state.rows()[NUMBER]).max()) + 1 if len(self.state) else 0
        self._index: _Index | None = None

    def times(self, batch: pa.RecordBatch) -> Ints:
        """The event times of rows of this stream; zero if it has none."""
        if self._time is None:
            return np.zeros(batch.num_rows, np.int64)
        return times_of(batch, self._time)

    def add(self, batch: pa.RecordBatch) -> None:
        """Store rows."""
        if NUMBER in batch.schema.names:
            raise ConfigError(f"joins and sessions reserve the column name {NUMBER!r}: rename it")
        if batch.num_rows:
            rows = batch.append_column(NUMBER, array_of(self._next + np.arange(batch.num_rows)))
            self._next += batch.num_rows
            self.state.put(rows)
            if self._index is not None:
                self._index.add(rows, self.times(rows))

    def before(self, limit: int) -> pa.RecordBatch:
        """The rows earlier than ``limit`` (all, without event time), numbered, in arrival order."""
        if self._time is None:
            return _by_arrival(plain(self.state.rows()))
        return _by_arrival(rows_before(self.state, self._time, limit))

    def pop_before(self, limit: int) -> pa.RecordBatch:
        """Evict and return the rows earlier than ``limit``."""
        rows = self.before(limit)
        self.evict(rows)
        return rows.drop_columns([NUMBER]) if rows.num_rows else rows

    def evict(self, rows: pa.RecordBatch) -> None:
        """Delete numbered rows that no later lookup can match; they may stay in the index."""
        remove(self.state, rows)
        if self._index is not None and self._index.size > 2 * len(self.state):
            self._index = None

    def between(
        self, keys: pa.RecordBatch, low: Ints, high: Ints
    ) -> Iterator[tuple[Ints, pa.RecordBatch]]:
        """The numbered rows of each key in ``[low, high]``, with the index of that key."""
        keys = self._as_stored(keys)
        for run, probes, start, stop in self._search(keys, low, high):
            for owners, places in expand(start, stop - start):
                yield probes[owners], self._fetch(keys, probes[owners], run.numbers[places])

    def latest(
        self, keys: pa.RecordBatch, low: Ints, high: Ints
    ) -> Iterator[tuple[Ints, pa.RecordBatch]]:
        """Like :meth:`between`, but only the latest row for each key; ties go by arrival."""
        keys = self._as_stored(keys)
        numbers, times = np.full(len(low), -1), np.full(len(low), BEGIN_OF_TIME)
        for run, probes, start, stop in self._search(keys, low, high):
            better = (stop > start) & (run.times[stop - 1] >= times[probes])
            numbers[probes[better]] = run.numbers[stop[better] - 1]
            times[probes[better]] = run.times[stop[better] - 1]
        if len(found := np.flatnonzero(numbers >= 0)):
            yield found, self._fetch(keys, found, numbers[found])

    def _as_stored(self, keys: pa.RecordBatch) -> pa.RecordBatch:
        """``keys`` in the state's string layout: pyarrow, polars and pandas each have their own."""
        for name in self._by if len(self.state) else ():
            given, stored = keys[name].type, self.state.schema.field(name).type
            if given != stored and any(it(given) and it(stored) for it in (is_text, is_bytes)):
                keys = with_column(keys, name, keys[name].cast(stored))
        return keys

    def _search(
        self, keys: pa.RecordBatch, low: Ints, high: Ints
    ) -> Iterator[tuple[_Run, Ints, Ints, Ints]]:
        """For each run, oldest first: the rows of ``keys`` that were looked up and their ranges."""
        if not len(self.state) or not keys.num_rows:
            return
        if self._index is None:
            rows = _by_arrival(plain(self.state.rows()))
            self._index = _Index(self._by)
            self._index.add(rows, self.times(rows))
        ids = self._index.ids(keys)
        probes = np.flatnonzero(ids >= 0)
        probes = probes[np.argsort(ids[probes], kind="stable")]  # sorted searches hit the cache
        for run in self._index.runs:
            yield run, probes, *run.search(ids[probes], low[probes], high[probes])

    def _fetch(self, keys: pa.RecordBatch, rows: Ints, numbers: Ints) -> pa.RecordBatch:
        wanted = gather_rows(keys.select(self._by), rows).append_column(NUMBER, array_of(numbers))
        return plain(self.state.get(wanted))


class _Run:
    """Index entries sorted by key id, time and arrival."""

    def __init__(self, ids: Ints, times: Ints, numbers: Ints) -> None:
        # The rank of a time, unlike the time, fits into one integer together with the key id.
        self._distinct, ranks = np.unique(times, return_inverse=True)
        codes = ids * len(self._distinct) + ranks
        order = np.argsort(codes, kind="stable")
        self._codes, self.times, self.numbers = codes[order], times[order], numbers[order]

    def entries(self) -> tuple[Ints, Ints, Ints]:
        return self._codes // len(self._distinct), self.times, self.numbers

    def search(self, ids: Ints, low: Ints, high: Ints) -> tuple[Ints, Ints]:
        base = ids * len(self._distinct)
        start = base + np.searchsorted(self._distinct, low, "left")
        stop = base + np.searchsorted(self._distinct, high, "right")
        return np.searchsorted(self._codes, start), np.searchsorted(self._codes, stop)


class _Index:
    """Sorted runs, each more than twice as long as the next, and an integer id for each key."""

    def __init__(self, by: Sequence[str]) -> None:
        self.runs: list[_Run] = []
        self.size = 0
        self._ids = KeyedState(by)

    def ids(self, keys: pa.RecordBatch) -> Ints:
        if not len(self._ids):
            return np.full(keys.num_rows, -1)
        return integers(self._ids.get(keys)[NUMBER], -1)

    def add(self, rows: pa.RecordBatch, times: Ints) -> None:
        groups = group(rows, self._ids.by)
        keys = gather_rows(rows.select(self._ids.by), groups.first)
        ids = self.ids(keys).copy()
        if (new := ids < 0).any():
            ids[new] = len(self._ids) + np.arange(np.count_nonzero(new))
            self._ids.put(where(keys, new).append_column(NUMBER, array_of(ids[new])))
        parts, count = [(ids[groups.ids], times, integers(rows[NUMBER]))], rows.num_rows
        while self.runs and len(self.runs[-1].numbers) <= 2 * count:
            count += len(self.runs[-1].numbers)
            parts.insert(0, self.runs.pop().entries())
        self.runs.append(_Run(*map(np.concatenate, zip(*parts, strict=True))))
        self.size += rows.num_rows


def _by_arrival(rows: pa.RecordBatch) -> pa.RecordBatch:
    return gather_rows(rows, np.argsort(integers(rows[NUMBER]))) if rows.num_rows else rows
