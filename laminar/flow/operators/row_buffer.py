"""Buffered rows of a keyed stream, and an index over them by key and time.

Rows are kept in a few runs that are merged as in a log-structured merge tree. A run builds its
index when it is first searched. A lookup costs a binary search per run plus its matches, however
many rows a key has. Runs that a lookup can tell apart by time are not merged, so a stream in
event-time order neither copies nor searches its rows more than once.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Final, Literal, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.codec import has_dictionaries
from laminar.arrow.compaction import unpin
from laminar.arrow.unifying import concat
from laminar.errors import SchemaError
from laminar.flow.operators.evolution import Layout
from laminar.flow.operators.grouping import (
    Flags,
    Ints,
    column,
    concatenated,
    expand,
    gather_spans,
    integers,
    plain,
    repeat_runs,
    run_starts,
    split_by_flag,
    where,
    with_column,
)
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME, Instants, times_of
from laminar.io.schema import arranged
from laminar.partition.equality import equal_values
from laminar.partition.gather import gather_rows
from laminar.partition.hashing import GOLDEN, check_key_type, hash_array
from laminar.state.index import Hashes
from laminar.state.keyed_state import is_interchangeable
from laminar.state.row_log import RowLog, Segment

SEARCHED_RUN_BYTES_MAX: Final = 256 << 20
"""Limits the memory that a merge needs, and keeps string columns within their 32-bit offsets."""

QUEUED_RUN_BYTES_MAX: Final = 1 << 19
"""For rows that only wait for the watermark, which copies the run that it cuts."""

SEPARATE_RUN_ROWS_MIN: Final = 8192
"""A smaller run is cheaper to merge than to search on its own."""


class _Index(NamedTuple):
    """A run's rows by key hash and time."""

    order: Ints
    """The rows by time, then by arrival. A row's place in this order is its rank."""
    ticks: Ints
    """The time of each rank."""
    codes: Hashes
    """Sorted: for each row the lower bits of its hash, followed by its rank."""
    bits: np.uint64
    """The width of a rank."""


class _Run(Segment):
    def __init__(self, rows: pa.RecordBatch, times: Ints) -> None:
        super().__init__(rows)
        self.times = times
        self.earliest, self.latest = int(times.min()), int(times.max())
        self.index: _Index | None = None

    @cached_property
    def bytes(self) -> int:
        return self.rows.nbytes

    @property
    def memory_bytes(self) -> int:
        """With the times, and the three arrays of the same size that an index has."""
        return self.bytes + self.times.nbytes * (4 if self.index else 1)


class _Probes(NamedTuple):
    """The keys of a lookup, sorted by hash so that the searches hit the cache."""

    rows: Ints
    hashes: Hashes


class Match(NamedTuple):
    """Stored rows that a lookup has found. They are not copied, since one may match many keys."""

    keys: Ints
    """The rows of the lookup."""
    stored: pa.RecordBatch
    rows: Ints
    """The row of ``stored`` for each of the ``keys``."""


class RowBuffer(RowLog[_Run]):
    """Rows by key; ``time`` is their event-time column, if any."""

    def __init__(self, by: Sequence[str], time: str | None, *, searched: bool = False) -> None:
        super().__init__(by)
        self.layout = Layout()
        self.reach_us = END_OF_TIME
        """How far a lookup extends from its time."""
        self._time = time
        self._run_bytes_max = SEARCHED_RUN_BYTES_MAX if searched else QUEUED_RUN_BYTES_MAX

    @property
    def nbytes(self) -> int:
        """The memory in use."""
        return sum(run.memory_bytes for run in self.segments)

    def times(self, batch: pa.RecordBatch) -> Ints:
        """The event times of rows of this stream; zero if it has none."""
        if self._time is None:
            return np.zeros(batch.num_rows, np.int64)
        return times_of(batch, self._time)

    def instants(self, batch: pa.RecordBatch) -> Instants:
        """Like :meth:`times`, without rounding."""
        if self._time is None:
            return Instants(self.times(batch), None)
        return Instants.of(batch, self._time)

    def add(self, rows: pa.RecordBatch) -> None:
        """Store input rows. Without any, only their columns are noted."""
        self._append(self.arranged(rows))

    def arranged(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        """Input rows as they would be stored."""
        rows = plain(rows)
        for name in self.placed_by:
            check_key_type(column(rows, name).type, name)
        self.layout.adopt(rows.schema)
        return self.layout.arrange(rows)

    def load(self, rows: pa.RecordBatch) -> None:
        """Store restored rows."""
        self.layout.restore(rows.schema)
        self._append(rows)

    def batches(self) -> Iterator[pa.RecordBatch]:
        """All rows, in arrival order."""
        return (self.layout.arrange(run.rows) for run in self.segments)

    def pop_before(self, limit: int) -> pa.RecordBatch:
        """Evict and return the rows earlier than ``limit``, in arrival order."""
        popped = self.pop(limit)
        return concat([*map(self.layout.arrange, popped)]) if popped else pa.record_batch({})

    def evict_before(self, limit: int) -> None:
        """Evict the rows earlier than ``limit``. A large run is kept until half of it is."""
        runs, self.segments = self.segments, []
        for run in runs:
            keep = None if run.earliest >= limit else run.times >= limit
            if keep is None or np.count_nonzero(keep) > max(len(keep) // 2, SEPARATE_RUN_ROWS_MIN):
                self.segments.append(run)
            else:
                self._keep(run, keep)

    def retain(self, keep: Flags) -> None:
        """Evict rows, given a flag for each of :meth:`batches`."""
        runs, self.segments, start = self.segments, [], 0
        for run in runs:
            self._keep(run, keep[start : start + len(run.times)])
            start += len(run.times)

    def between(
        self, batch: pa.RecordBatch, low: Instants, high: Instants
    ) -> Iterator[tuple[Ints, pa.RecordBatch]]:
        """The rows in ``[low, high]`` with the key of a row of ``batch``, and that row's index.

        Each result is bounded in bytes, together with its rows of ``batch``.
        """
        keys = self._as_stored(batch)
        for run, index, probed, start, stop in self._search(keys, low, high):
            for owners, places in expand(start, stop - start):
                probing, stored = probed[owners], _rows_at(index, places)
                for span in gather_spans((batch, probing), (run.rows, stored)):
                    rows, found = probing[span], gather_rows(run.rows, stored[span])
                    equal = self._equal(found, gather_rows(keys, rows))
                    if equal.any():
                        yield rows[equal], self.layout.arrange(where(found, equal))

    def latest(self, keys: pa.RecordBatch, low: Instants | None, high: Instants) -> Iterator[Match]:
        """The latest row in ``[low, high]`` for each key; ties go to the later one."""
        runs: list[_Run] = []
        numbers, found = np.full((2, keys.num_rows), -1)
        ticks = np.full(keys.num_rows, BEGIN_OF_TIME)
        keys = self._as_stored(keys)
        for run, index, probed, start, stop in self._search(keys, low, high):
            pending = np.flatnonzero(stop > start)
            while len(pending):  # more than once only if hashes collide
                stop[pending] -= 1
                rows, candidates = probed[pending], _rows_at(index, stop[pending])
                stored = gather_rows(run.rows.select(self.placed_by), candidates)
                equal = self._equal(stored, gather_rows(keys, rows))
                times = index.ticks[_ranks_at(index, stop[pending])]
                better = equal & (times >= ticks[rows])
                rows = rows[better]
                numbers[rows] = len(runs)
                found[rows] = candidates[better]
                ticks[rows] = times[better]
                pending = pending[~equal & (stop[pending] > start[pending])]
            runs.append(run)
        for number, run in enumerate(runs):
            rows = np.flatnonzero(numbers == number)
            if len(rows):
                yield Match(rows, run.rows, found[rows])

    def pop(self, limit: int = END_OF_TIME) -> list[pa.RecordBatch]:
        """Like :meth:`pop_before`, in batches that have the columns with which they were added."""
        self.reserve(2 * sum(run.bytes for run in self.segments if run.latest < limit))
        runs, self.segments, popped = self.segments, [], []
        for run in runs:
            if run.earliest >= limit:
                self.segments.append(run)
            elif run.latest < limit:
                popped.append(run.rows)
            else:
                early = run.times < limit
                due, rest = split_by_flag(run.rows, early)
                popped.append(due)
                self.segments.append(_Run(unpin(rest), run.times[~early]))
        return popped

    def _append(self, rows: pa.RecordBatch) -> None:
        if not rows.num_rows:
            return
        merged = [_Run(rows, self.times(rows))]
        count, size = rows.num_rows, merged[0].bytes
        while self.segments:
            last = self.segments[-1]
            count, size = count + len(last.times), size + last.bytes
            small = 3 * len(last.times) <= 2 * count and size <= self._run_bytes_max
            if not small or last.rows.schema != rows.schema or has_dictionaries(rows.schema):
                break
            if len(last.times) >= SEPARATE_RUN_ROWS_MIN and self._is_apart(last, merged):
                break
            merged.insert(0, self.segments.pop())
        if len(merged) > 1:
            self.reserve(sum(run.bytes for run in merged))
            times = np.concatenate([run.times for run in merged])
            merged = [_Run(concat([run.rows for run in merged]), times)]
        self.segments += merged

    def _is_apart(self, run: _Run, later: Sequence[_Run]) -> bool:
        """Whether ``run`` outlasts a lookup, and has little time in common with ``later``."""
        earliest = min(segment.earliest for segment in later)
        latest = max(segment.latest for segment in later)
        common = min(run.latest, latest) - max(run.earliest, earliest)
        return run.latest - run.earliest > max(self.reach_us, 2 * common)

    def _keep(self, run: _Run, keep: Flags) -> None:
        if keep.all():
            self.segments.append(run)
        elif keep.any():
            self.segments.append(_Run(where(run.rows, keep), run.times[keep]))

    def _search(
        self, keys: pa.RecordBatch, low: Instants | None, high: Instants
    ) -> Iterator[tuple[_Run, _Index, Ints, Ints, Ints]]:
        """For each run, oldest first: rows of ``keys``, and the range of its index for each."""
        if not self.segments or not keys.num_rows:
            return
        lows = np.full(keys.num_rows, BEGIN_OF_TIME) if low is None else low.micros
        first, last = int(lows.min()), int(high.micros.max())
        runs = [run for run in self.segments if run.earliest <= last and run.latest >= first]
        if not runs:
            return
        probes = _probes(keys)
        for run in runs:
            rows, hashes = probes
            near = (high.micros >= run.earliest) & (lows <= run.latest)
            if not near.all():
                places = np.flatnonzero(near.take(rows))
                if not len(places):
                    continue
                rows, hashes = rows.take(places), hashes.take(places)
            index = run.index = run.index or self._index(run.rows)
            nanos = self._time is not None and column(run.rows, self._time).type.unit == "ns"
            start = stop = hashes >> index.bits << index.bits
            if low is not None:
                start = start | _ranks(index, low.ceil(nanos=nanos), "left").take(rows)
            stop = stop | _ranks(index, high.floor(nanos=nanos), "right").take(rows)
            yield run, index, rows, *_ranges(index.codes, start, stop)

    def _index(self, rows: pa.RecordBatch) -> _Index:
        instants = self.instants(rows)
        ticks = instants.floor(nanos=instants.nanos is not None)
        order = np.argsort(ticks, kind="stable")
        bits = np.uint64(len(order).bit_length())
        codes = _hashes(rows.select(self.placed_by))[order] >> bits << bits
        codes |= np.arange(len(order), dtype=np.uint64)
        codes.sort()
        return _Index(order, ticks[order], codes, bits)

    def _equal(self, stored: pa.RecordBatch, keys: pa.RecordBatch) -> Flags:
        equal = np.ones(len(keys), np.bool_)
        for name in self.placed_by:
            equal &= equal_values(stored[name].cast(keys[name].type), keys[name])
        return equal

    def _as_stored(self, keys: pa.RecordBatch) -> pa.RecordBatch:
        """``keys`` in the stored string layout: pyarrow, polars and pandas each have their own."""
        if not self.segments or not keys.num_rows:
            return keys
        keys = keys.select(self.placed_by)
        for name in self.placed_by:
            given, stored = keys[name].type, self.layout.schema.field(name).type
            if given == stored:
                continue
            if not is_interchangeable(given, stored):
                raise SchemaError(
                    f"the key {name!r} is {stored} in one stream of the join and {given} in the "
                    "other: cast it in a map() first"
                )
            keys = with_column(keys, name, keys[name].cast(stored))
        return keys


class HeldRows(RowBuffer):
    """Rows that only wait for their turn. Unlike those of a join, they keep their exact types.

    Batches may differ in their columns, like those of the stream.
    """

    _has_input = False

    def add(self, rows: pa.RecordBatch) -> None:
        """Store input rows. The first give their columns to the restored ones."""
        if not self._has_input:
            restored, self.segments, self._has_input = self.segments, [], True
            for run in restored:
                self._append(arranged(run.rows, rows.schema))
        self._append(rows)

    def load(self, rows: pa.RecordBatch) -> None:
        """Store restored rows."""
        self._append(rows)

    def batches(self) -> Iterator[pa.RecordBatch]:
        """All rows, in arrival order."""
        return (run.rows for run in self.segments)

    def pop_sorted(self, limit: int, by: str) -> Iterator[pa.RecordBatch]:
        """Evict the rows earlier than ``limit``, and yield them by the integers ``by``, stably."""
        for parts in _overlapping(self.pop(limit), by):
            yield from _merged(concatenated(parts), by)


def _overlapping(parts: Sequence[pa.RecordBatch], by: str) -> Iterator[list[pa.RecordBatch]]:
    """Ascending groups, each in arrival order, that can be sorted on their own.

    The row groups of a sorted file hardly overlap, so most of them need neither a copy nor a sort.
    """
    values = [integers(part[by]) for part in parts]
    ranges = sorted((int(run.min()), number, int(run.max())) for number, run in enumerate(values))
    group: list[int] = []
    reach = (0, 0)
    for low, number, high in ranges:
        if group and (low, number) > reach:
            yield [parts[index] for index in sorted(group)]
            group = []
        reach = max(reach, (high, number)) if group else (high, number)
        group.append(number)
    if group:
        yield [parts[index] for index in sorted(group)]


def _merged(parts: Sequence[pa.RecordBatch], by: str) -> Iterator[pa.RecordBatch]:
    values = np.concatenate([integers(part[by]) for part in parts])
    if (values[1:] >= values[:-1]).all():
        yield from parts
        return
    order: Ints = np.argsort(values, kind="stable")
    if len(parts) == 1:
        yield gather_rows(parts[0], order)
        return
    starts = np.cumsum([0, *map(len, parts)])
    owners = starts.searchsorted(order, "right") - 1
    heads = np.flatnonzero(run_starts(owners))
    for owner, rows in zip(owners[heads], np.split(order, heads[1:]), strict=True):
        yield gather_rows(parts[owner], rows - starts[owner])


def _hashes(keys: pa.RecordBatch) -> Hashes:
    """Hashes whose upper bits vary. They are never stored, so integers skip the costly mixing."""
    hashes = np.zeros(keys.num_rows, np.uint64)
    for values in keys.columns:
        is_number = pat.is_signed_integer(values.type) or pat.is_timestamp(values.type)
        hashes += integers(values).view(np.uint64) if is_number else hash_array(values)
        hashes *= GOLDEN
    return hashes


def _probes(keys: pa.RecordBatch) -> _Probes:
    hashes, bits = _hashes(keys), np.uint64(keys.num_rows.bit_length())
    packed = hashes >> bits << bits | np.arange(keys.num_rows, dtype=np.uint64)
    packed.sort()  # several times faster than argsort
    rows = (packed & (np.uint64(1) << bits) - np.uint64(1)).view(np.int64)
    return _Probes(rows, hashes.take(rows))


def _ranks(index: _Index, ticks: Ints, side: Literal["left", "right"]) -> Hashes:
    heads = np.flatnonzero(run_starts(ticks))
    ranks = index.ticks.searchsorted(ticks.take(heads), side)
    return repeat_runs(ranks, heads, len(ticks)).view(np.uint64)


def _ranges(codes: Hashes, low: Hashes, high: Hashes) -> tuple[Ints, Ints]:
    """The places of the codes in each ``[low, high)``. Most ranges have one code or none."""
    start = codes.searchsorted(low)
    stop = start + ((codes.take(start, mode="clip") < high) & (start < len(codes)))
    more = np.flatnonzero(codes.take(stop, mode="clip") < high)
    stop[more] = codes.searchsorted(high[more])
    return start, stop


def _ranks_at(index: _Index, places: Ints) -> Ints:
    return (index.codes[places] & (np.uint64(1) << index.bits) - np.uint64(1)).view(np.int64)


def _rows_at(index: _Index, places: Ints) -> Ints:
    return index.order[_ranks_at(index, places)]
