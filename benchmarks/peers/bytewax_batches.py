"""The Nexmark queries in Bytewax, with batches as items and polars for the computation.

An input item is the name of its partition and a data frame.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import bytewax.operators as op
import numpy as np
import polars as pl
import pyarrow as pa
import pyarrow.acero  # loaded before the clock

from benchmarks.child import Link
from benchmarks.peers.bytewax import Read, serve
from benchmarks.streaming.events import WORKERS

BATCH_ROWS = 131_072
SHARDS = ("4", "0")
"""Bytewax 0.21 routes these keys to different workers; "0" and "1" would share one."""
PEOPLE_SHARE = 1 / 3
"""People per auction. Inputs are polled in turn, and the faster one would fill the state."""
IDS_PER_KEY = 1 << 26
"""Ids grow with time, so an operator keyed by ranges of them snapshots only its recent state."""
FOREVER = 1 << 62
PANE, TIME = pl.col("pane"), pl.col("date_time").cast(pl.Int64)


def _sharded(rows: pl.DataFrame, by: str, *header: Any) -> list[Any]:
    shard = rows[by] % len(SHARDS)
    return [(key, (*header, rows.filter(shard == n))) for n, key in enumerate(SHARDS)]


def _by_range(rows: pl.DataFrame, by: str, *header: Any) -> list[Any]:
    parts = rows.with_columns(range=pl.col(by) // IDS_PER_KEY)
    parts_by_range = parts.partition_by("range", as_dict=True, include_key=False)
    return [(str(key), (*header, part)) for (key,), part in parts_by_range.items()]


class _Totals(op.StatefulLogic[Any, Any, Any]):
    """Not ``stateful_map``, whose deep copy of the state in each epoch would dominate the time."""

    def __init__(self, state: dict[int, int] | None) -> None:
        self._totals = state or {}

    def on_item(self, value: Any) -> Any:
        (rows,) = value
        auctions = rows["auction"].to_list()
        before = pl.Series(list(map(self._totals.get, auctions)), dtype=pl.Int64)
        total = rows["price"] + before.fill_null(0)
        self._totals.update(zip(auctions, total.to_list(), strict=True))
        return [rows.select("auction", total=total)], self.RETAIN

    def snapshot(self) -> dict[int, int]:
        return self._totals.copy()


class _SortedTotals(op.StatefulLogic[Any, Any, Any]):
    """Sorted arrays, which are much cheaper to snapshot than a dict."""

    def __init__(self, state: Any) -> None:
        self._keys, self._totals = state or (np.array([FOREVER]), np.array([0]))

    def on_item(self, value: Any) -> Any:
        keys, sums = (column.to_numpy() for column in value[0].sort("auction"))
        at = self._keys.searchsorted(keys)
        new = self._keys[at] != keys
        totals = sums + np.where(new, 0, self._totals[at])
        self._totals[at[~new]] = totals[~new]
        self._keys = np.insert(self._keys, at[new], keys[new])
        self._totals = np.insert(self._totals, at[new], totals[new])
        return [pl.DataFrame({"auction": keys, "total": totals})], self.RETAIN

    def snapshot(self) -> Any:
        return self._keys, self._totals.copy()


def running_sum(logic: Any, read: Read) -> Any:
    def combine(item: Any) -> list[Any]:
        return _by_range(item[1].group_by("auction").sum(), "auction")

    sums = op.flat_map("combine", read("bid", "auction", "price"), combine)
    return op.stateful("sum", sums, logic)


def q1(read: Read) -> Any:
    bids = read("bid", "auction", "bidder", "price", "date_time")
    return op.map_value("euros", bids, lambda rows: rows.with_columns(pl.col("price") * 0.908))


def q2(read: Read) -> Any:
    bids = read("bid", "auction", "price")
    return op.map_value("some", bids, lambda rows: rows.filter(pl.col("auction") % 123 == 0))


def q3(read: Read) -> Any:
    def local(item: Any) -> list[Any]:
        rows = item[1].filter(pl.col("state").is_in(["or", "id", "ca"]))
        return _by_range(rows.rename({"id": "seller"}), "seller", 0)

    def wanted(item: Any) -> list[Any]:
        return _by_range(item[1].filter(category=10).drop("category"), "seller", 1)

    def pairs(state: Any, item: Any) -> Any:
        state, (side, rows) = state or ([], []), item
        state[side].append(rows)
        if not (other := state[1 - side]):
            return state, []
        return state, [rows.join(pl.concat(other), on="seller")["name", "city", "state", "id"]]

    people = op.flat_map("local", read("person", "id", "name", "city", "state"), local)
    auctions = op.flat_map("wanted", read("auction", "id", "seller", "category"), wanted)
    return op.stateful_flat_map("join", op.merge("both", people, auctions), pairs)


class _Windows(op.StatefulLogic[Any, Any, Any]):
    """Buffers panes, and emits a window when every input partition has passed its last pane."""

    def __init__(self, inputs: int, panes: int, result: Callable[..., Any], state: Any) -> None:
        self._inputs, self._panes, self._result = inputs, panes, result
        self._buffer, self._watermarks, self._emitted = state or ([], {}, -FOREVER)

    def on_item(self, value: Any) -> Any:
        part, self._watermarks[part], rows = value
        if len(rows):
            self._buffer.append((rows["pane"].min(), rows))
        known = len(self._watermarks) == self._inputs
        return self._emit(min(self._watermarks.values())) if known else [], self.RETAIN

    def on_eof(self) -> Any:
        return self._emit(FOREVER), self.DISCARD

    def _emit(self, watermark: int) -> list[pl.DataFrame]:
        first, last = self._emitted + 1, watermark - self._panes
        due = [rows for oldest, rows in self._buffer if oldest < watermark]
        if last < first or not due:
            return []
        rows = pl.concat(due, how="diagonal")
        ahead = [it for it in self._buffer if it[0] >= watermark]
        self._buffer, self._emitted = [(last, rows.filter(PANE.gt(last))), *ahead], last
        result = self._result(rows.filter(PANE.lt(watermark)), first, last)
        return [result] if len(result) else []

    def snapshot(self) -> Any:
        return list(self._buffer), dict(self._watermarks), self._emitted


def q5(read: Read) -> Any:
    def combine(item: Any) -> Any:
        rows = item[1].select("auction", pane=TIME // 2000).to_arrow()
        groups = rows.group_by(["auction", "pane"], use_threads=False)  # faster than polars here
        counts = pl.DataFrame(groups.aggregate([([], "count_all")])).rename({"count_all": "bids"})
        header = item[0], counts["pane"].max()
        return [(key, (*header, counts.with_columns(shard=n))) for n, key in enumerate(SHARDS)]

    def hottest(panes: pl.DataFrame, first: int, last: int) -> pl.DataFrame:
        """The shards take turns at the windows."""
        own = PANE.is_between(first, last) & (PANE % len(SHARDS)).eq(pl.col("shard"))
        windows = pl.concat(panes.with_columns(PANE - back) for back in range(5))
        counts = windows.filter(own).group_by("auction", "pane").agg(pl.sum("bids"))
        best = counts.filter(pl.col("bids") == pl.col("bids").max().over("pane"))
        return best.with_columns((PANE * 2000).cast(pl.Datetime("ms")))

    counts = op.flat_map("combine", read("bid", "auction", "date_time"), combine)
    return op.stateful("windows", counts, partial(_Windows, WORKERS, 5, hottest))


def q8(read: Read) -> Any:
    def distinct(item: Any) -> list[Any]:
        rows = item[1].select(pl.exclude("date_time"), pane=TIME // 10_000).unique()
        return _sharded(rows, rows.columns[0], item[0], rows["pane"].max())

    def sellers(rows: pl.DataFrame, first: int, last: int) -> pl.DataFrame:
        if not {"id", "seller"} <= set(rows.columns):
            return rows.clear()
        people = rows["id", "name", "pane"].drop_nulls("id").unique()
        selling = rows.select("pane", id="seller").drop_nulls()
        both = people.join(selling, on=["id", "pane"], how="semi")
        return both.with_columns((PANE * 10_000).cast(pl.Datetime("ms")))

    people = read("person", "id", "name", "date_time", share=PEOPLE_SHARE)
    both = op.merge("both", people, read("auction", "seller", "date_time"))
    rows = op.flat_map("distinct", both, distinct)
    return op.stateful("windows", rows, partial(_Windows, 2 * WORKERS, 1, sellers))


def _to_items(part: str, batch: pa.RecordBatch) -> list[Any]:
    return [(part, pl.DataFrame(batch))]


def _to_table(query: str, items: list[Any]) -> pa.Table:
    return pa.concat_tables(rows.to_arrow() for _, rows in items)


def nexmark(link: Link, *, workers: int, arrays: bool = False) -> None:
    """Run one query per request."""
    total = partial(running_sum, _SortedTotals if arrays else _Totals)
    queries = {"sum": total, "q1": q1, "q2": q2, "q3": q3, "q5": q5, "q8": q8}
    serve(link, workers, queries, BATCH_ROWS, _to_items, _to_table)
