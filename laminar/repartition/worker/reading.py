"""A worker's reads: each is decoded, split and labelled in one thread, without hand-offs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import attrgetter
from threading import Lock
from typing import Final, TypeAlias

import pyarrow as pa

from laminar.arrow.codec import size_of
from laminar.arrow.collector import Collector
from laminar.arrow.concatenation import UNIFIED_BYTES_MAX, Concatenator
from laminar.batch.worker.heavy_hitters import HeavyHitters
from laminar.io.memory_budget import MANY_PARTITIONS
from laminar.io.read.access.read_ahead import ReadAhead
from laminar.io.read.plan import Split, runs_of
from laminar.repartition.protocol import Done, Work
from laminar.repartition.seeded.partitioner import RandomPartitioner
from laminar.repartition.worker.deliveries import Delivery, ReadEnd, encode_rows, local_rows
from laminar.repartition.worker.router import Router, Routes
from laminar.support.task_clock import TaskClock

RUN_ROWS: Final = 1024
"""With this many rows per partition, the fixed cost of a part no longer justifies a copy."""

SHORT_RUN_ROWS: Final = 4
"""Replaces :data:`RUN_ROWS` with few partitions. Very long values are read in shorter batches."""

ReadSplit: TypeAlias = Callable[..., Iterator[pa.RecordBatch]]
"""Reads one split, or a run of small ones."""

Step: TypeAlias = list[tuple[int, Delivery | pa.RecordBatch]]
"""Receivers and what each gets. Rows for other workers are encoded."""


class ReadTotals:
    """What all threads of a worker have read."""

    def __init__(self, key: Sequence[str]) -> None:
        self.rows = 0
        self.file_bytes = 0.0
        self.memory_bytes = 0
        self._sample = HeavyHitters(key)
        self._lock = Lock()

    def add(self, file_bytes: float, batch: pa.RecordBatch | None = None) -> None:
        """Count a batch and its share of the input files."""
        with self._lock:
            self.file_bytes += file_bytes
            if batch is not None:
                self.rows += batch.num_rows
                self.memory_bytes += size_of(batch)
                self._sample.add(batch)

    def sampled(self) -> tuple[int, dict[str, int]]:
        """The size of the key sample, and its most frequent keys."""
        with self._lock:
            return self._sample.rows, self._sample.top()


class RunningRead:
    """A read from its assignment on, when its downloads start."""

    def __init__(self, work: Work, ahead: ReadAhead) -> None:
        self.work, self.ahead = work, ahead
        self.clock = TaskClock()
        self.rows = self.size_bytes = 0

    def next_step(self, steps: Iterator[Step]) -> Step | None:
        """Call it in the reading thread. Until the next call, the read is writing."""
        with self.clock.running("computing"):
            step = next(steps, None)
        self.clock.switch("writing")
        return step

    def report(self) -> Done:
        """The message for its end."""
        return Done(self.work.read.number, self.rows, self.size_bytes, self.clock.times)


@dataclass(frozen=True, slots=True)
class ReadThread:
    """Executes one read at a time for worker ``number``; ``read_split`` is for it alone."""

    number: int
    routes: Routes
    read_split: ReadSplit
    step_bytes: int
    totals: ReadTotals

    def steps(self, read: RunningRead, receivers: Collection[int]) -> Iterator[Step]:
        """What to deliver for each batch, and then the ends; ``receivers`` may shrink meanwhile."""
        work = read.work
        router, number = Router(self.routes, work.read, self.number), work.read.number
        delivered = Counter[int]()
        batches = self._collected(self._batches(work.splits, read.ahead))
        if isinstance(self.routes.partitioner, RandomPartitioner):
            batches = self.routes.partitioner.with_positions(work, batches)
        for batch in batches:
            read.rows += batch.num_rows
            read.size_bytes += size_of(batch)
            step: Step = []
            for part in router.split(batch, receivers):
                deliver = local_rows if part.owner == self.number else encode_rows
                first = not delivered[part.owner]
                step.append((part.owner, deliver(part, number, first=first)))
                delivered[part.owner] += part.rows.num_rows
                del part
            del batch
            yield step
        yield [(to, ReadEnd(number, read.rows, delivered[to])) for to in work.read.to]

    def _collected(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """``batches`` in steps that are large enough for their number of partitions."""
        partitions = self.routes.partitioner.vnode_count
        has_many = partitions >= MANY_PARTITIONS
        step_rows = partitions * (RUN_ROWS if has_many else SHORT_RUN_ROWS)
        for schema, same in groupby(batches, attrgetter("schema")):
            # With few partitions, dictionaries stay apart: each part would get all long values.
            concatenator = Concatenator(schema, UNIFIED_BYTES_MAX if has_many else 0)
            yield from Collector(concatenator, self.step_bytes).steps(same, step_rows)

    def _batches(self, splits: Sequence[Split], ahead: ReadAhead) -> Iterator[pa.RecordBatch]:
        for run in runs_of(splits):
            remaining = size = float(sum(split.size_bytes for split in run))
            rows = sum(split.rows or 0 for split in run) * all(split.rows for split in run)
            for batch in self.read_split(*run, ahead=ahead):
                share = size * batch.num_rows / rows if rows else 0.0
                remaining -= share
                self.totals.add(share, batch)
                ready = [batch]
                del batch  # this frame must not keep the rows while they are sent
                yield ready.pop()
            self.totals.add(remaining)
