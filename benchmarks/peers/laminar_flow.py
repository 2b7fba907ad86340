"""Jobs of :mod:`laminar.flow`. ``benchmarks.regression`` runs them on a release too."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import timedelta
from inspect import signature
from itertools import count
from typing import Any

import polars as pl
import pyarrow as pa

from benchmarks.child import Link
from benchmarks.nexmark_queries import QUERIES, Read
from benchmarks.peers.ticks import TICK_S, emit, tick
from laminar import flow
from laminar.node.settings import read_config

DAY = timedelta(days=1)


def _unique(read: Read) -> flow.Stream:
    bids = read("bid", "auction", "price", "date_time").event_time("date_time")
    first = bids.key_by("auction").ttl(DAY).deduplicate()
    return first.map(lambda batch: batch.select(["auction"]))


def _timer(read: Read) -> flow.Stream:
    def heartbeat(state: flow.KeyedState, batch: pa.RecordBatch) -> None:
        new = pl.DataFrame(batch).group_by("bidder").agg(due=pl.max("date_time") + DAY)
        state.put(pl.concat([pl.DataFrame(state.get(new)), new]).group_by("bidder").max())

    bidders = read("bid", "bidder", "date_time").event_time("date_time").key_by("bidder")
    delay = {"min_delay": DAY} if "min_delay" in signature(bidders.fold).parameters else {}
    state = {"due": pa.timestamp("ms")}
    return bidders.fold(heartbeat, state, timer="due", on_timer=lambda _, due: due, **delay)


def nexmark(link: Link, *, workers: int) -> None:
    """Run one query per request; the clock starts when the workers are ready."""
    link.report(ready=True)
    while request := link.receive():
        link.report(**_run(request, workers))


def _run(request: dict[str, Any], workers: int) -> dict[str, float]:
    def read(table: str, *columns: str) -> flow.Stream:
        return flow.read(flow.files(f"{request['source']}/{table}.parquet", columns=columns))

    stream = (QUERIES | {"unique": _unique, "timer": _timer})[request["query"]](read)
    times = [time.monotonic()]
    flow.run(
        stream.write(flow.parquet(f"{request['scratch']}/out")),
        workers=workers,
        store=f"{request['scratch']}/state",
        checkpoint_every_s=request.get("checkpoint_every_s", 1.0),
        on_progress=lambda _: times.append(time.monotonic()),
    )
    return {"start": times[1] - times[0], "seconds": time.monotonic() - times[1]}


def _ticks(start: int, split: int = 0) -> Iterator[pa.RecordBatch]:
    for number in count(start + 1):
        yield pa.record_batch(list(zip(*tick(number), strict=True)), ["key", "tick", "at"])
        time.sleep(TICK_S)


def ticks(link: Link, *, folder: str, workers: int, node: str = "") -> None:
    """Count ticks by key until killed; ``node`` is the path of a node's settings."""

    def printed(batch: pa.RecordBatch) -> pa.RecordBatch:
        emit(folder, (row.values() for row in batch.to_pylist()))
        return batch

    rows = flow.read(flow.batches(_ticks)).key_by("key")
    counts = rows.aggregate(rows="count", tick=("tick", "max"), at=("at", "max"))
    job = counts.map(printed).write(flow.parquet(f"{folder}/committed"))
    config = read_config(node, environ={}) if node else None
    link.report(ready=True)
    flow.run(job, workers=workers, store=f"{folder}/state", node=config)
