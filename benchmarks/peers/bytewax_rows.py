"""The Nexmark queries in Bytewax, with one tuple per row."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from operator import add
from typing import Any

import bytewax.operators as op
import bytewax.operators.windowing as win
import pyarrow as pa

from benchmarks.child import Link
from benchmarks.peers.bytewax import Read, serve

BATCH_ROWS = 10_000
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
SECOND = timedelta(seconds=1)
OUTPUTS = {
    "sum": ["auction", "total"],
    "q1": ["auction", "bidder", "price", "date_time"],
    "q2": ["auction", "price"],
    "q3": ["name", "city", "state", "id"],
    "q5": ["auction", "date_time", "bids"],
    "q8": ["id", "name", "date_time"],
}


def _by_first(name: str, rows: Any) -> Any:
    return op.map(name, rows, lambda row: (str(row[0]), row))


def _clock() -> Any:
    """Event time from a row's last field. No row is late, and no timer wakes the operator."""
    return win.EventClock(
        lambda row: datetime.fromtimestamp(row[-1] / 1000, UTC),
        timedelta(days=1),
        now_getter=lambda: EPOCH,
        to_system_utc=lambda _: None,
    )


def running_sum(read: Read) -> Any:
    def update(before: int | None, bid: Any) -> Any:
        total = (before or 0) + bid[1]
        return total, (bid[0], total)

    bids = _by_first("key", read("bid", "auction", "price"))
    return op.key_rm("rows", op.stateful_map("sum", bids, update))


def q1(read: Read) -> Any:
    return op.map("euros", read("bid", *OUTPUTS["q1"]), lambda b: (b[0], b[1], b[2] * 0.908, b[3]))


def q2(read: Read) -> Any:
    return op.filter("some", read("bid", "auction", "price"), lambda b: b[0] % 123 == 0)


def q3(read: Read) -> Any:
    def pairs(state: Any, row: Any) -> Any:
        person, auctions = state or (None, [])
        if isinstance(row[1], str):
            person = row[1:]
        else:
            auctions.append(row[1])
        if person is None:
            return (None, auctions), []
        return (person, []), [(*person, auction) for auction in auctions]

    people = read("person", "id", "name", "city", "state")
    local = op.filter("local", people, lambda p: p[3] in ("or", "id", "ca"))
    wanted = op.filter("wanted", read("auction", "seller", "id", "category"), lambda a: a[2] == 10)
    both = _by_first("key", op.merge("both", local, wanted))
    return op.key_rm("rows", op.stateful_flat_map("join", both, pairs))


def q5(read: Read) -> Any:
    def hottest(best: list[Any], row: Any) -> list[Any]:
        if not best or row[2] > best[0][2]:
            return [row]
        return [*best, row] if row[2] == best[0][2] else best

    bids = _by_first("key", read("bid", "auction", "date_time"))
    windows = win.SlidingWindower(length=10 * SECOND, offset=2 * SECOND, align_to=EPOCH)
    counts = win.fold_window(
        "count", bids, _clock(), windows, int, lambda n, _: n + 1, add, ordered=False
    ).down
    rows = op.map("window", counts, lambda c: (str(c[1][0]), (int(c[0]), c[1][0] * 2000, c[1][1])))
    return op.flat_map("rows", op.fold_final("most", rows, list, hottest), lambda best: best[1])


def q8(read: Read) -> Any:
    def sellers(item: Any) -> list[Any]:
        _, (window, rows) = item
        people = [(*row[:2], window * 10_000) for row in rows if isinstance(row[1], str)]
        return people if len(people) < len(rows) else []

    people = read("person", "id", "name", "date_time")
    both = _by_first("key", op.merge("both", people, read("auction", "seller", "date_time")))
    windows = win.TumblingWindower(length=10 * SECOND, align_to=EPOCH)
    collected = win.collect_window("collect", both, _clock(), windows, ordered=False)
    return op.flat_map("rows", collected.down, sellers)


def _to_items(part: str, batch: pa.RecordBatch) -> list[Any]:
    """Times become milliseconds, which are much cheaper than datetime objects."""
    columns = [it.cast("int64") if pa.types.is_timestamp(it.type) else it for it in batch.columns]
    return list(zip(*(it.to_numpy(zero_copy_only=False).tolist() for it in columns), strict=True))


def _to_table(query: str, items: list[Any]) -> pa.Table:
    types = {"date_time": pa.timestamp("ms")}
    columns = zip(OUTPUTS[query], zip(*items, strict=True), strict=True)
    return pa.table({name: pa.array(values, types.get(name)) for name, values in columns})


def nexmark(link: Link, *, workers: int) -> None:
    """Run one query per request."""
    queries = {"sum": running_sum, "q1": q1, "q2": q2, "q3": q3, "q5": q5, "q8": q8}
    serve(link, workers, queries, BATCH_ROWS, _to_items, _to_table)
