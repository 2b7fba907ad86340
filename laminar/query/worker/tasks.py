"""The task of a query: runs one partition of a stage's plan, and keeps or writes its rows."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Lock
from typing import Any, NamedTuple

import pyarrow as pa

from laminar.arrow.codec import empty_batch
from laminar.batch.exchange.shares import Portion
from laminar.batch.output.publisher import Destination
from laminar.batch.output.results import TaskFiles
from laminar.batch.protocol import Output
from laminar.batch.scheduling.stages import Input
from laminar.batch.worker.attempt import Attempt, Resources
from laminar.batch.worker.calls import is_raised_by_user, raised_by_user
from laminar.batch.worker.results import durable_output, write_files, write_stream
from laminar.errors import QueryError
from laminar.io.memory_budget import divide
from laminar.query.engine import Engine, engine_errors, with_types
from laminar.query.job import QueryPlan
from laminar.query.memory import Memory
from laminar.query.plan import operators as ops
from laminar.query.plan import properties, scans
from laminar.query.plan.operators import Operator, Plan, Read, SortKey
from laminar.query.script import Session
from laminar.query.worker import bloom
from laminar.query.worker.digest import Digest
from laminar.query.worker.downloads import Download
from laminar.query.worker.feeds import Convert, Feed, Fetch, Links, Place
from laminar.query.worker.freed_memory import ScanMemory
from laminar.query.worker.loaded_plans import Loaded, LoadedPlans, Need
from laminar.query.worker.ranges import SAMPLE_ROWS, Ranges, Sampler
from laminar.query.worker.single_task import run_script
from laminar.shuffle.retained.options import WriteHints
from laminar.support.task_clock import in_phase


class BoundPlan(NamedTuple):
    """A plan whose reads and scans name their files."""

    plan: Plan
    shared: tuple[Feed, ...]
    """What all its tasks need."""
    broadcast_bytes: int


class Task(NamedTuple):
    """One partition of one of a stage's plans."""

    plan: int
    partition: int | None
    """None if the stage has no rows to read, or is the whole query."""
    feeds: tuple[Feed, ...]
    size_bytes: int

    @property
    def downloads(self) -> list[Download | Convert]:
        """The feeds that read remote files."""
        return [
            feed
            for feed in self.feeds
            if isinstance(feed, Download) or (isinstance(feed, Convert) and feed.reads_ahead)
        ]


@dataclass(frozen=True, slots=True)
class Emission:
    """Where the rows of a stage go: to partitions by ``keys`` or ``ranges``, or else to one."""

    schema: pa.Schema
    keys: tuple[int, ...] = ()
    partitions: int = 1
    ranges: Ranges | None = None
    sampled: tuple[SortKey, ...] = ()
    """The key of which each task returns a sample."""
    sample_rows: int = SAMPLE_ROWS
    keeps_rows: bool = True
    """Otherwise the sample is the only result."""
    filters: tuple[Input, ...] = ()
    """Bloom filters that the keys must pass."""
    bloom_words: int = 0
    """Unless 0, the output is a Bloom filter of the keys, with so many words per partition."""
    destination: Destination | None = None
    """For the last stage."""
    hints: WriteHints = WriteHints()  # noqa: RUF009 - immutable


@dataclass(frozen=True, slots=True)
class StageWork:
    """See :class:`~laminar.batch.worker.attempt.Work`."""

    name: str
    emission: Emission
    memory: Memory
    batch_rows: int
    time_zone: str | None
    whole: QueryPlan | None = None
    """For a query that one task plans and runs."""
    calls_functions: bool = False

    def prefetch(self, attempt: Attempt, task: Task) -> None:
        """See :class:`~laminar.batch.worker.attempt.Prefetching`."""
        for feed in task.downloads[:1]:  # the memory is for one at a time
            feed.start(attempt)

    def run(self, attempt: Attempt, task: Task) -> Output:
        """Raises :class:`~laminar.errors.QueryError` or another error of a job."""
        spills: list[int] = []
        with attempt.calling(), closing(self._rows(attempt, task, spills)) as rows:
            output = self._emit(attempt, task, rows)
        return replace(output, spilled_bytes=sum(spills))

    def _rows(self, attempt: Attempt, task: Task, spills: list[int]) -> Any:
        schema = self.emission.schema
        with _naming_task(attempt), ExitStack() as kept, engine_errors(self.name):
            batches: Iterator[pa.RecordBatch] = iter(())
            if self.whole is not None:
                batches = self._whole_query(attempt, self.whole, kept)
            elif isinstance(attempt.plan.plan, Read):  # it only moves rows
                fetches = (feed for feed in task.feeds if isinstance(feed, Fetch))
                batches = chain.from_iterable(fetch.batches(attempt) for fetch in fetches)
            elif task.partition is not None:
                batches = self._partition(attempt, task, task.partition, kept, spills)
            for batch in filter(len, batches):
                attempt.check()  # a filter may drop all its rows
                yield with_types(batch, schema)

    def _whole_query(self, attempt: Attempt, whole: QueryPlan, kept: ExitStack) -> Iterator[Any]:
        folder = Path(kept.enter_context(TemporaryDirectory(dir=attempt.worker.folder())))
        engine = Engine(folder, self.memory, self.memory.threads, self.batch_rows, whole.session)
        engine.prepare_spilling()
        return run_script(engine, whole)

    def _partition(
        self, attempt: Attempt, task: Task, partition: int, kept: ExitStack, spills: list[int]
    ) -> Iterator[pa.RecordBatch]:
        state = attempt.worker.kept(
            _WorkerState, partial(_WorkerState, attempt.worker, self.memory)
        )
        engine, bound = state.engine(self.batch_rows, self.time_zone), attempt.plan
        if state.plans.close_idle not in attempt.job.on_end:
            attempt.job.on_end.append(state.plans.close_idle)
        broadcasts = tuple(
            attempt.inputs[feed.portion].digest for feed in bound.shared if isinstance(feed, Fetch)
        )
        # A top-k would drop rows in favour of those of another attempt, which may not count.
        owner = attempt.number if properties.has_top_k(bound.plan) else None
        key = attempt.job.number, task.plan, broadcasts, owner
        only_scans = not any(isinstance(feed, Fetch) for feed in task.feeds)
        need = Need(key, abs(attempt.task.stage), bound.broadcast_bytes, only_scans)
        with in_phase("fetching"):  # it waits for the memory of its broadcast tables
            loaded = kept.enter_context(state.plans.using(need, partition, attempt.check))
        with in_phase("fetching" if bound.shared else "computing"), loaded.lock:
            if loaded.plan is None:
                for feed in bound.shared:
                    feed.prepare(Place(attempt, engine, state.links, loaded.prefix, loaded.kept))
                loaded.plan = engine.load(_encoded(bound.plan, engine, loaded.prefix))
        for feed in task.feeds:
            with in_phase("fetching" if isinstance(feed, Fetch) else "reading"):
                feed.prepare(Place(attempt, engine, state.links, loaded.prefix, kept))
        kept.callback(lambda: spills.append(self._take_metrics(loaded, attempt)))
        return engine.execute(loaded.plan, partition)

    def _take_metrics(self, loaded: Loaded, attempt: Attempt) -> int:
        """Count the plan's scanning since the last call as reading; returns its new spills."""
        with loaded.lock:
            metrics = loaded.plan.collect_metrics()
            spilled, scanned_ns = loaded.spilled_bytes, loaded.scan_ns
            loaded.spilled_bytes = sum(values.spilled_bytes or 0 for _, values in metrics)
            loaded.scan_ns = sum(
                values.sum_by_name("time_elapsed_processing") or 0
                for operator, values in metrics
                if "file_type=parquet" in operator
            )
            if not self.calls_functions:  # DataFusion may call them within the scan
                attempt.clock.count_as_reading((loaded.scan_ns - scanned_ns) / 1e9)
            return loaded.spilled_bytes - spilled

    def _emit(self, attempt: Attempt, task: Task, rows: Iterator[pa.RecordBatch]) -> Output:
        emission, placement = self.emission, dict[str, Any]()
        if emission.destination is not None:
            return durable_output(attempt, [self._write(attempt, emission.destination, rows)])
        for source in emission.filters:
            rows = bloom.passing(rows, emission.keys, _bloom_filter(attempt, source))
        schema = emission.schema
        if emission.bloom_words:
            rows, schema = iter([_bloom_words(task, emission, rows)]), bloom.SCHEMA
        elif emission.keys:
            placement = {"by": emission.keys, "partitions": emission.partitions}
        elif emission.ranges:
            placement = {
                "partition": emission.ranges.numbers,
                "partitions": emission.ranges.count,
            }
        digest, sampler = Digest(schema), Sampler(emission.sampled, emission.sample_rows)
        if not emission.keeps_rows:
            count = sum(map(len, sampler.of(rows)))
            return Output(count, value=sampler.value)
        batches = digest.of(sampler.of(rows) if emission.sampled else rows)
        handle = attempt.write(batches, emission.hints, schema=schema, **placement)
        return Output(handle.rows, handle.size_bytes, handle, digest.value, value=sampler.value)

    def _write(
        self, attempt: Attempt, to: Destination, rows: Iterator[pa.RecordBatch]
    ) -> TaskFiles:
        """Only task 0 has a file without rows, so that the schema is always written."""
        schema = self.emission.schema
        if (first := next(rows, None if attempt.task.task else empty_batch(schema))) is None:
            return TaskFiles()
        if to.is_private:
            return write_stream(attempt, to, schema, chain([first], rows))
        budget = divide(self.memory.limit_bytes // (2 * self.memory.threads), 1)
        return write_files(attempt, to, budget, attempt.task.task, chain([first], rows))()


class _WorkerState:
    """It outlives a query, because an engine has the footers of the files that it has scanned."""

    def __init__(self, worker: Resources, memory: Memory) -> None:
        self.links, self.plans = Links(), LoadedPlans(memory.broadcast_bytes)
        self._memory, self._folder = memory, worker.folder()
        self._engine: tuple[str | None, Engine] | None = None
        self._lock = Lock()
        worker.memory_releases[ScanMemory] = ScanMemory(self._folder).release

    def engine(self, batch_rows: int, time_zone: str | None) -> Engine:
        with self._lock:
            if self._engine is None or self._engine[0] != time_zone:
                memory, session = self._memory, Session(time_zone=time_zone)
                engine = Engine(self._folder, memory, memory.threads, batch_rows, session)
                engine.prepare_spilling()
                self._engine = time_zone, engine
            self._engine[1].set_batch_rows(batch_rows)
            return self._engine[1]


def _bloom_words(task: Task, emission: Emission, rows: Iterator[pa.RecordBatch]) -> pa.RecordBatch:
    """The words of the filter for the partitions that ``task`` reads."""
    [partitions] = (
        feed.partitions for feed in task.feeds if isinstance(feed, Fetch) and feed.partitions
    )
    words = emission.bloom_words
    own = range(partitions.start * words, partitions.stop * words)
    return bloom.filter_of(rows, emission.keys, emission.partitions * words, own)


def _bloom_filter(attempt: Attempt, source: Input) -> Any:
    """A worker keeps the filters of the stage that it has run last."""
    words, stage = attempt.inputs[Portion(source)], attempt.task.stage
    with attempt.job.lock:
        if attempt.job.shared.get(_bloom_filter, (None,))[0] != stage:
            attempt.job.shared[_bloom_filter] = stage, {}
        known = attempt.job.shared[_bloom_filter][1]
    if (key := (source, words.digest)) not in known:
        known[key] = bloom.words_of(attempt.read(words.outputs))
    return known[key]


def _encoded(plan: Plan, engine: Engine, prefix: str) -> bytes:
    def with_paths(node: Plan) -> Operator:
        if isinstance(node, Read):
            paths = [prefix + name for name in node.files]
            return scans.arrow_scan(engine.encoded_schema(node.schema), paths)
        if not isinstance(node, Operator):
            raise TypeError("a stage cannot contain an exchange")
        if node.kind in ops.FILE_SCANS and "/" not in scans.first_path(node):  # it is no link
            return scans.with_prefix(node, prefix)
        return node.over(*map(with_paths, node.inputs))

    return ops.encode(with_paths(plan))


@contextmanager
def _naming_task(attempt: Attempt) -> Iterator[None]:
    try:
        yield
    except QueryError as error:
        if not is_raised_by_user(error):
            raise
        raise raised_by_user(QueryError(f"task {attempt.task.task} of {error}")) from error
