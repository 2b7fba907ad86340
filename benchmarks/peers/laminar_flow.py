"""Nexmark's queries as jobs of :mod:`laminar.flow`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import polars as pl
import pyarrow as pa
import pyarrow.compute as pc

from benchmarks.child import Link
from laminar import flow
from laminar.node.settings import read_config

TICK_S = 0.01
ROWS_PER_TICK = 10
KEYS = 100


def _read(folder: Path, table: str, *columns: str) -> flow.Stream:
    return flow.read(flow.files(folder / table, columns=columns))


def _renamed(**names: str) -> Callable[[pa.RecordBatch], pa.RecordBatch]:
    """Selects columns, by their new names."""

    def select(batch: pa.RecordBatch) -> pa.RecordBatch:
        return pa.record_batch([batch[old] for old in names.values()], list(names))

    return select


def running_sum(folder: Path, out: flow.Sink) -> flow.Job:
    """What has been bid for each auction so far."""
    bids = _read(folder, "bid", "auction", "price")
    return bids.key_by("auction").aggregate(total=("price", "sum")).write(out)


def q1(folder: Path, out: flow.Sink) -> flow.Job:
    """Currency conversion: all bids, in euros."""

    def convert(batch: pa.RecordBatch) -> pa.RecordBatch:
        index = batch.schema.get_field_index("price")
        return batch.set_column(index, "price", pc.multiply(batch["price"], 0.908))

    bids = _read(folder, "bid", "auction", "bidder", "price", "date_time")
    return bids.map(convert).write(out)


def q2(folder: Path, out: flow.Sink) -> flow.Job:
    """Selection: the bids for some auctions."""
    auction = pc.field("auction")
    some = pc.equal(pc.subtract(auction, pc.multiply(pc.divide(auction, 123), 123)), 0)
    return _read(folder, "bid", "auction", "price").filter(some).write(out)


def q3(folder: Path, out: flow.Sink) -> flow.Job:
    """Local item suggestion: who sells in some category, in some states."""
    people = _read(folder, "person", "id", "name", "city", "state")
    local = people.filter(pc.field("state").isin(["or", "id", "ca"]))
    auctions = _read(folder, "auction", "id", "seller", "category")
    wanted = auctions.filter(pc.field("category") == 10)
    sellers = local.map(_renamed(seller="id", name="name", city="city", state="state"))
    return (
        sellers.key_by("seller")
        .join(wanted.key_by("seller"))
        .map(_renamed(name="name", city="city", state="state", id="id"))
        .write(out)
    )


def q5(folder: Path, out: flow.Sink) -> flow.Job:
    """Hot items: the auctions with the most bids in the last ten seconds, every two."""

    def hottest(state: flow.KeyedState, batch: pa.RecordBatch) -> None:
        counts = pl.DataFrame(batch).group_by("window", "bids").agg("auction")
        before = pl.DataFrame(state.get(batch.select(["window"]))).unique("window").drop_nulls()
        both = pl.concat([counts.select(before.columns), before])
        best = both.filter(pl.col("bids") == pl.col("bids").max().over("window"))
        state.put(best.group_by("window", "bids").agg(pl.col("auction").explode()))

    bids = _read(folder, "bid", "auction", "date_time").event_time("date_time")
    return (
        bids.key_by("auction")
        .window(10, every=2)
        .aggregate(bids="count")
        .key_by("window")
        .window()
        .fold(hottest, {"bids": pa.int64(), "auction": pa.large_list(pa.int64())})
        .map(lambda batch: pl.DataFrame(batch).explode("auction"))
        .write(out)
    )


def q8(folder: Path, out: flow.Sink) -> flow.Job:
    """New users: who has come and opened an auction within the same ten seconds."""
    people = _read(folder, "person", "id", "name", "date_time").event_time("date_time")
    auctions = _read(folder, "auction", "seller", "date_time").event_time("date_time")
    new = people.key_by("id", "name").window(10).aggregate(people="count")
    sellers = auctions.map(_renamed(id="seller", date_time="date_time"))
    selling = sellers.key_by("id").window(10).aggregate(auctions="count")
    return (
        new.key_by("id", "window")
        .join(selling.key_by("id", "window"), within=0)
        .map(_renamed(id="id", name="name", window="window"))
        .write(out)
    )


QUERIES = {"sum": running_sum, "q1": q1, "q2": q2, "q3": q3, "q5": q5, "q8": q8}


def nexmark(
    link: Link, *, query: str, source: str, scratch: str, workers: int, every_s: float = 1.0
) -> None:
    """Run a query once; the clock starts when the workers are there."""
    job = QUERIES[query](Path(source), flow.parquet(f"{scratch}/out"))
    _run(link, job, scratch, workers, every_s)


def _run(link: Link, job: flow.Job, scratch: str, workers: int, every_s: float = 1.0) -> None:
    ready: list[float] = []
    progress = flow.run(
        job,
        workers=workers,
        store=f"{scratch}/state",
        checkpoint_every_s=every_s,
        on_progress=lambda _: ready.append(time.monotonic()),
    )
    link.report(seconds=time.monotonic() - ready[0], rows=progress.rows_read if progress else 0)


def _ticks(start: int, split: int) -> Iterator[pa.RecordBatch]:
    """Rows that are made now, again and again."""
    for number in count(start):
        time.sleep(TICK_S)
        keys = [(number + key) % KEYS for key in range(ROWS_PER_TICK)]
        yield pa.record_batch({"key": keys, "at": [time.time_ns() // 1_000_000] * ROWS_PER_TICK})


def ticks(link: Link, *, folder: str, workers: int, node: str = "") -> None:
    """The newest time of each key, for ever; ``node`` is a file with the settings of one."""
    rows = flow.read(flow.batches(_ticks, splits=workers)).key_by("key")
    job = rows.aggregate(at=("at", "max"), rows="count").write(flow.parquet(f"{folder}/out"))
    config = read_config(node, environ={}) if node else None
    flow.run(job, workers=workers, store=f"{folder}/state", node=config)
