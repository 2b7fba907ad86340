"""The Nexmark queries in Bytewax, with batches as items and polars for the computation.

An input item is the name of its partition and a data frame.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import bytewax.operators as op
import polars as pl
import pyarrow as pa

from benchmarks.child import Link
from benchmarks.peers.bytewax import Read, serve
from benchmarks.streaming.events import WORKERS

BATCH_ROWS = 131_072
SHARDS = ("0", "1")
"""Keys that Bytewax routes to different workers."""
FOREVER = 1 << 62
PANE, TIME = pl.col("pane"), pl.col("date_time").cast(pl.Int64)


def _sharded(rows: pl.DataFrame, by: str, *header: Any) -> list[Any]:
    shard = rows[by] % len(SHARDS)
    return [(key, (*header, rows.filter(shard == n))) for n, key in enumerate(SHARDS)]


def running_sum(read: Read) -> Any:
    def combine(item: Any) -> list[Any]:
        return _sharded(item[1].group_by("auction").sum(), "auction")

    def update(state: dict[int, int] | None, item: Any) -> Any:
        state, (rows,) = state or {}, item
        auctions = rows["auction"].to_list()
        before = pl.Series(list(map(state.get, auctions)), dtype=pl.Int64)
        total = rows["price"] + before.fill_null(0)
        state.update(zip(auctions, total.to_list(), strict=True))
        return state, rows.select("auction", total=total)

    sums = op.flat_map("combine", read("bid", "auction", "price"), combine)
    return op.stateful_map("sum", sums, update)


def q1(read: Read) -> Any:
    bids = read("bid", "auction", "bidder", "price", "date_time")
    return op.map_value("euros", bids, lambda rows: rows.with_columns(pl.col("price") * 0.908))


def q2(read: Read) -> Any:
    bids = read("bid", "auction", "price")
    return op.map_value("some", bids, lambda rows: rows.filter(pl.col("auction") % 123 == 0))


def q3(read: Read) -> Any:
    def local(item: Any) -> list[Any]:
        rows = item[1].filter(pl.col("state").is_in(["or", "id", "ca"]))
        return _sharded(rows.rename({"id": "seller"}), "seller", 0)

    def wanted(item: Any) -> list[Any]:
        return _sharded(item[1].filter(category=10).drop("category"), "seller", 1)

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
        self._buffer.append(rows)
        known = len(self._watermarks) == self._inputs
        return self._emit(min(self._watermarks.values())) if known else [], self.RETAIN

    def on_eof(self) -> Any:
        return self._emit(FOREVER), self.DISCARD

    def _emit(self, watermark: int) -> list[pl.DataFrame]:
        first, last = self._emitted + 1, watermark - self._panes
        if last < first:
            return []
        rows = pl.concat(self._buffer, how="diagonal")
        self._buffer, self._emitted = [rows.filter(PANE.gt(last))], last
        return [self._result(rows.filter(PANE.lt(watermark)), first, last)]

    def snapshot(self) -> Any:
        return list(self._buffer), dict(self._watermarks), self._emitted


def q5(read: Read) -> Any:
    def combine(item: Any) -> Any:
        counts = item[1].group_by("auction", pane=TIME // 2000).len("bids")
        return SHARDS[0], (item[0], counts["pane"].max(), counts)

    def hottest(panes: pl.DataFrame, first: int, last: int) -> pl.DataFrame:
        windows = pl.concat(panes.with_columns(PANE - back) for back in range(5))
        counts = windows.filter(PANE.is_between(first, last)).group_by("auction", "pane").sum()
        best = counts.filter(pl.col("bids") == pl.col("bids").max().over("pane"))
        return best.with_columns((PANE * 2000).cast(pl.Datetime("ms")))

    counts = op.map("combine", read("bid", "auction", "date_time"), combine)
    return op.stateful("windows", counts, partial(_Windows, WORKERS, 5, hottest))


def q8(read: Read) -> Any:
    def distinct(item: Any) -> list[Any]:
        rows = item[1].select(pl.exclude("date_time"), pane=TIME // 10_000).unique()
        return _sharded(rows, rows.columns[0], item[0], rows["pane"].max())

    def sellers(rows: pl.DataFrame, first: int, last: int) -> pl.DataFrame:
        people = rows["id", "name", "pane"].drop_nulls("id").unique()
        selling = rows.select("pane", id="seller").drop_nulls()
        both = people.join(selling, on=["id", "pane"], how="semi")
        return both.with_columns((PANE * 10_000).cast(pl.Datetime("ms")))

    people = read("person", "id", "name", "date_time")
    both = op.merge("both", people, read("auction", "seller", "date_time"))
    rows = op.flat_map("distinct", both, distinct)
    return op.stateful("windows", rows, partial(_Windows, 2 * WORKERS, 1, sellers))


def _to_items(part: str, batch: pa.RecordBatch) -> list[Any]:
    return [(part, pl.DataFrame(batch))]


def _to_table(query: str, items: list[Any]) -> pa.Table:
    return pa.concat_tables(rows.to_arrow() for _, rows in items)


def nexmark(link: Link, *, workers: int) -> None:
    """Run one query per request."""
    queries = {"sum": running_sum, "q1": q1, "q2": q2, "q3": q3, "q5": q5, "q8": q8}
    serve(link, workers, queries, BATCH_ROWS, _to_items, _to_table)
