"""The CPU cost of splitting, encoding and decoding a worker's rows, by number of destinations."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from itertools import islice

import pyarrow as pa

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.parquet import KEY, scaled
from benchmarks.process import ChildError
from benchmarks.settings import Settings
from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.spec import JobSpec
from laminar.batch.worker.environment import FRAME_BYTES_MAX
from laminar.io.memory_budget import divide
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.partition.hashing import hash_columns
from laminar.repartition.placement import owners
from laminar.repartition.scheduler import Read
from laminar.repartition.worker.collector import Collector
from laminar.repartition.worker.deliveries import decode, encode_rows
from laminar.repartition.worker.fabric import node_name
from laminar.repartition.worker.router import Router, Routes
from laminar.shuffle.arrow.codec import BatchDecoder, BatchEncoder, concat, size_of, split_rows

DESTINATIONS = (2, 100, 300, 1000)
BATCHES = 4
MEMORY_LIMIT_BYTES = 1 << 30


def contests(settings: Settings) -> Iterator[Contest]:
    """Every count is compared with two destinations."""
    group = [
        Contestant(f"{count:,} destinations", partial(_worker, settings, count), ours=count > 2)
        for count in DESTINATIONS
    ]
    yield Contest(
        title="Split cost by destinations: lineitem",
        unit="MB per CPU second",
        higher_is_better=True,
        has_peers=False,
        groups=[group],
        remark=(
            "One thread collects, splits, frames, encodes and decodes the rows as a worker holds "
            "them (16 columns), without sockets, on streams that have sent their schema."
        ),
    )


def _read(settings: Settings) -> list[pa.RecordBatch]:
    source = data.lineitem(settings.cache, scaled(settings, 1))
    spec = JobSpec(
        inputs=(str(source),),
        by=(KEY,),
        out=settings.scratch / "unused",
        partitions=max(DESTINATIONS),
    )
    plan = make_plan(spec)
    with closing(SplitReader(spec, plan.layout)) as reader:
        return list(islice((it for one in plan.splits for it in reader.batches(one)), BATCHES))


@contextmanager
def _worker(settings: Settings, count: int) -> Iterator[Trial]:
    batches = _read(settings)
    budget = divide(MEMORY_LIMIT_BYTES, count, partitions=count)
    nodes = list(map(node_name, range(count)))
    routes = Routes(HashPartitioner([KEY], nodes, count, placement=owners(count, count)))
    router, receivers = Router(routes, Read(0, 0, ()), 0), set(range(count))
    channels = [(BatchEncoder(FRAME_BYTES_MAX), BatchDecoder(FRAME_BYTES_MAX)) for _ in nodes]
    collector = Collector(count, budget.batch_bytes)
    expected = _checksum(batches)

    def trial() -> Sample:
        received = []
        started = time.process_time()
        for batch in [*(it for one in batches for it in collector.add(one)), *collector.flush()]:
            for part in router.split(batch, receivers):
                encoder, decoder = channels[part.owner]
                labelled = encode_rows(part, 0, 0, first=False)
                for piece in split_rows(labelled, budget.frame_bytes, FRAME_BYTES_MAX):
                    body = encoder.encode(piece.rows)
                    (rows,) = decode(decoder.decode(b"".join(body.buffers), body.starts))
                    received.append(rows.batch)
        seconds = time.process_time() - started
        if _checksum(received) != expected:
            raise ChildError(f"the rows changed on their way to {count} destinations")
        return Sample(sum(map(size_of, batches)) / 1e6 / seconds)

    yield trial


def _checksum(batches: list[pa.RecordBatch]) -> int:
    return int(hash_columns(concat(batches).columns).sum())
