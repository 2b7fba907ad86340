"""``laminar.flow`` on JSON topics, with one worker."""

from __future__ import annotations

import time

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from benchmarks.child import Link
from benchmarks.peers.consume_loop import exit_with_parent
from laminar import flow
from laminar.flow import kafka

BID = kafka.json({"auction": "int64", "bidder": "int64", "price": "int64", "channel": "string"})


def total(link: Link, *, servers: str, topic: str, messages: int, scratch: str) -> None:
    """Sum the prices of each batch, and commit the sums to Parquet."""

    def add(batch: pa.RecordBatch) -> pa.RecordBatch:
        price = pc.sum(batch["price"]).as_py()
        return pa.record_batch({"rows": [len(batch)], "price": [price], "at": [time.monotonic()]})

    bids = flow.read(kafka.source(servers, topic, endless=False, format=BID))
    flow.run(
        bids.map(add).write(flow.parquet(f"{scratch}/out")), workers=1, store=f"{scratch}/state"
    )
    sums = pq.read_table(f"{scratch}/out").sort_by("at").to_pydict()
    # The first batch was decoded before the clock started.
    seconds = (sums["at"][-1] - sums["at"][0]) * messages / sum(sums["rows"][1:])
    link.report(rows=sum(sums["rows"]), total=sum(sums["price"]), seconds=seconds)


def copy(
    link: Link, *, servers: str, topic: str, target: str, every_s: float, scratch: str
) -> None:
    """Decode and encode each message."""
    bids = flow.read(kafka.source(servers, topic, format=BID))
    job = bids.write(kafka.sink(servers, target, format=BID))
    exit_with_parent(link)
    flow.run(job, workers=1, store=scratch, checkpoint_every_s=every_s)
