"""Runs a task of a query, which is one partition of a stage's plan.

The driver sends a ``StageWork`` for the stage, a ``BoundPlan`` for a run of tasks, and a ``Task``.
The worker loads the plan unless an earlier task has done so, writes the task's input files
(``feeds``), has DataFusion execute the partition, and passes the batches to ``emission``.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Lock
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa

from laminar.batch.protocol import Output
from laminar.batch.worker.calls import is_raised_by_user, raised_by_user
from laminar.batch.worker.results import durable_output
from laminar.errors import QueryError
from laminar.query.engine import Engine, plan_metrics, with_types
from laminar.query.engine_errors import engine_errors
from laminar.query.memory import WIDE_ROW_BYTES, Memory
from laminar.query.plan import building, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import Operator, Plan, Read
from laminar.query.plan.repeats import may_repeat
from laminar.query.script import Session
from laminar.query.user_functions import PackedFunction, function_for
from laminar.query.worker import handover
from laminar.query.worker.downloads import Download
from laminar.query.worker.emission import Emission, apply_step, write_result, write_shuffle_output
from laminar.query.worker.feeds import Convert, Feed, Fetch, Links, Workspace
from laminar.query.worker.freed_memory import ScanMemory
from laminar.query.worker.loaded_plans import LoadedPlan, LoadedPlans, PlanRequest
from laminar.query.worker.row_widths import RowWidths
from laminar.query.worker.single_task import fetch_shared, run_script
from laminar.query.worker.unnest_views import with_views
from laminar.support.task_clock import in_phase

if TYPE_CHECKING:
    from laminar.batch.worker.attempt import Attempt, Resources
    from laminar.query.job import QueryPlan


class BoundPlan(NamedTuple):
    """A plan whose reads and scans name their files."""

    plan: Plan
    shared: tuple[Feed, ...]
    """The inputs that all tasks of the plan need, which are its broadcasts."""
    broadcast_bytes: int
    held: frozenset[str] = frozenset()
    """The files whose rows stay in memory: see ``handover``."""


class Task(NamedTuple):
    """One partition of one of a stage's plans."""

    plan: int
    """The index of the task's :class:`BoundPlan` among those of the stage."""
    partition: int | None
    """The partition to execute; None if the stage has no rows to read, or is the whole query."""
    feeds: tuple[Feed, ...]
    size_bytes: int

    @property
    def downloads(self) -> list[Download | Convert]:
        """The feeds that read remote files."""
        downloads: list[Download | Convert] = []
        for feed in self.feeds:
            if isinstance(feed, Download) or (isinstance(feed, Convert) and feed.reads_ahead):
                downloads.append(feed)
        return downloads


@dataclass(frozen=True, slots=True)
class StageWork:
    """The :class:`~laminar.batch.worker.attempt.Work` that runs each task of a stage."""

    name: str
    emission: Emission
    memory: Memory
    planned_batch_rows: int
    """The batch size in the serialized operators."""
    batch_rows: int
    """The batch size of a task, unless its input files have wider rows than expected."""
    time_zone: str | None
    whole: QueryPlan | None = None
    """The whole query, or a shared one, if one task must plan and run it."""
    calls_functions: bool = False
    step: ops.OutputStep | None = None
    functions: tuple[PackedFunction, ...] = ()
    row_bytes: float = 0
    """The estimated size of the stage's widest rows; 0 if they are narrow."""

    def prefetch(self, attempt: Attempt, task: Task) -> None:
        """Start the first download of a queued task, and its reads from a shuffle store."""
        if downloads := task.downloads:
            downloads[0].start(attempt)  # there is memory for only one at a time
        if attempt.job.settings.store_folder is not None:
            for fetch in _fetches(task.feeds):
                fetch.start(attempt)

    def run(self, attempt: Attempt, task: Task) -> Output:
        """Run a task. Raises :class:`~laminar.errors.QueryError` or another error of a job."""
        emission = self.emission
        spills: list[int] = []
        self._keep_functions(attempt)
        with attempt.calling(), closing(self._compute(attempt, task, spills)) as computed:
            batches = apply_step(self.step, computed, attempt.task.task, self.memory)
            if emission.destination is None:
                output = write_shuffle_output(attempt, emission, task.feeds, batches)
            else:
                files = write_result(
                    attempt, emission.destination, emission.schema, self.memory, batches
                )
                output = durable_output(attempt, [files])
        return replace(output, spilled_bytes=sum(spills))

    def _keep_functions(self, attempt: Attempt) -> None:
        """Keep the stage's functions, and what they have loaded, until the query ends."""
        for packed in self.functions:
            with attempt.job.lock:
                function = attempt.job.shared[packed.key] = function_for(packed)
            function.limit_results(self.batch_rows, self.memory.function_result_bytes)

    def _compute(
        self, attempt: Attempt, task: Task, spills: list[int]
    ) -> Generator[pa.RecordBatch, None, None]:
        """Yield the task's non-empty batches. At the end, add its spilled bytes to ``spills``."""
        with _name_task_in_user_errors(attempt), ExitStack() as cleanup, engine_errors(self.name):
            if self.whole is not None:
                batches = self._execute_whole_query(attempt, task, self.whole, cleanup, spills)
            elif isinstance(attempt.plan.plan, Read):  # the stage only moves rows
                fetches = _fetches(task.feeds)
                batches = chain.from_iterable(fetch.batches(attempt) for fetch in fetches)
            elif task.partition is not None:
                batches = self._execute_partition(attempt, task, task.partition, cleanup, spills)
            else:
                return
            for batch in filter(len, batches):
                attempt.check()  # a filter may drop all rows before they reach the writer
                yield with_types(batch, self.emission.schema)

    def _execute_whole_query(
        self, attempt: Attempt, task: Task, query: QueryPlan, cleanup: ExitStack, spills: list[int]
    ) -> Iterator[pa.RecordBatch]:
        folder = Path(cleanup.enter_context(TemporaryDirectory(dir=attempt.worker.folder())))
        memory = replace(self.memory, sorts_per_thread=query.sorts_per_thread)
        batch_rows = memory.fit_batch_rows(query.batch_rows, self.row_bytes)
        engine = Engine(folder, memory, memory.threads, batch_rows, query.session)
        engine.prepare_spilling()
        fetch_shared(engine, attempt, _fetches(task.feeds))
        return run_script(engine, query, spills)

    def _execute_partition(
        self, attempt: Attempt, task: Task, partition: int, cleanup: ExitStack, spills: list[int]
    ) -> Iterator[pa.RecordBatch]:
        create_state = partial(_WorkerState, attempt.worker, self.memory)
        state = attempt.worker.singleton(_WorkerState, create_state)
        engine = state.engine(self.batch_rows, self.time_zone)
        if state.plans.close_idle not in attempt.job.on_end:
            attempt.job.on_end.append(state.plans.close_idle)

        bound: BoundPlan = attempt.plan
        request = _plan_request(attempt, task, bound)
        with in_phase("fetching"):  # the task waits for memory for its broadcast tables
            loaded = cleanup.enter_context(state.plans.acquire(request, partition, attempt.check))

        def prepare(feeds: tuple[Feed, ...], owner: ExitStack) -> RowWidths:
            widths = RowWidths(dict(loaded.broadcasts), may_repeat(bound.plan))
            workspace = Workspace(
                attempt, engine, state.links, loaded.prefix, owner, widths, bound.held
            )
            for feed in feeds:
                with in_phase("fetching" if isinstance(feed, Fetch) else "reading"):
                    feed.prepare(workspace)
            return widths

        load = partial(self._load, bound, engine, loaded.prefix)
        with in_phase("fetching" if bound.shared else "computing"), loaded.lock:
            if loaded.plan is None:
                widths = prepare(bound.shared, loaded.cleanup)
                loaded.broadcasts = widths.fetched
                loaded.batch_rows = widths.batch_rows(self.batch_rows, bound.plan, self.memory)
                loaded.plan = load(loaded.batch_rows)

        widths = prepare(task.feeds, cleanup)
        _measure_scans(widths, loaded, bound.plan)
        batch_rows = widths.batch_rows(loaded.batch_rows, bound.plan, self.memory)
        # A plan for this task alone builds the hash tables of the broadcasts again.
        copies_bytes = bound.broadcast_bytes * (self.memory.threads + 1)
        if batch_rows < loaded.batch_rows and copies_bytes <= self.memory.broadcast_bytes:
            loaded = LoadedPlan(request, loaded.prefix, load(batch_rows))
        has_huge_rows = max(self.row_bytes, widths.widest_bytes) > self.memory.merged_row_bytes_max
        if has_huge_rows and ops.contains(bound.plan, Kind.SORT, Kind.AGGREGATE):
            cleanup.enter_context(engine.larger_share(attempt.check))
        cleanup.callback(self._record_metrics, loaded, attempt, spills)
        return engine.execute(loaded.plan, partition, batch_rows)

    def _load(self, bound: BoundPlan, engine: Engine, prefix: str, batch_rows: int) -> Any:
        plan = bound.plan
        if batch_rows < self.planned_batch_rows or self.row_bytes >= WIDE_ROW_BYTES:
            plan = ops.rewrite(plan, partial(with_views, engine))
        plan = building.with_batch_rows(plan, self.planned_batch_rows, batch_rows)
        with ExitStack() as cleanup:
            return engine.load(_encode_plan(plan, engine, prefix, bound.held, cleanup))

    def _record_metrics(self, loaded: LoadedPlan, attempt: Attempt, spills: list[int]) -> None:
        """Charge an attempt with the spills and scan time of its plan since the last call."""
        with loaded.lock:
            spilled_bytes, scan_ns = plan_metrics(loaded.plan)
            if not self.calls_functions:  # DataFusion may call them within the scan
                attempt.clock.count_as_reading((scan_ns - loaded.scan_ns) / 1e9)
            spills.append(spilled_bytes - loaded.spilled_bytes)
            loaded.spilled_bytes = spilled_bytes
            loaded.scan_ns = scan_ns


class _WorkerState:
    """The engine and the loaded plans that the tasks of a worker share.

    The state outlives a query, because an engine caches the footers of the files that it scans.
    """

    def __init__(self, worker: Resources, memory: Memory) -> None:
        self.links = Links()
        self.plans = LoadedPlans(memory.broadcast_bytes)
        self._memory = memory
        self._folder = worker.folder()
        self._engine: Engine | None = None
        self._lock = Lock()
        worker.memory_releases[ScanMemory] = ScanMemory(self._folder).release

    def engine(self, batch_rows: int, time_zone: str | None) -> Engine:
        """Return the worker's engine, which is replaced when the time zone changes."""
        with self._lock:
            if self._engine is None or self._engine.session.time_zone != time_zone:
                memory = self._memory
                session = Session(time_zone=time_zone)
                engine = Engine(self._folder, memory, memory.threads, batch_rows, session)
                engine.prepare_spilling()
                self._engine = engine
            return self._engine


def _plan_request(attempt: Attempt, task: Task, bound: BoundPlan) -> PlanRequest:
    digests = tuple(attempt.inputs[fetch.portion].digest for fetch in _fetches(bound.shared))
    # A shared top-k would drop rows in favour of those of another attempt, which may be discarded.
    sole_attempt = attempt.number if properties.has_top_k(bound.plan) else None
    return PlanRequest(
        key=(attempt.job.number, task.plan, digests, sole_attempt),
        stage=abs(attempt.task.stage),  # the number is negated if the outputs will be merged
        broadcast_bytes=bound.broadcast_bytes,
        only_scans=not _fetches(task.feeds),
    )


def _measure_scans(widths: RowWidths, loaded: LoadedPlan, plan: Plan) -> None:
    if not widths.unread:
        return
    if widths.fetched != loaded.broadcasts:  # the keys of this task say nothing about other tasks
        names = widths.repeated_scans(plan)
    elif loaded.repeated_scans is None:
        names = loaded.repeated_scans = widths.repeated_scans(plan)
    else:
        names = loaded.repeated_scans
    with in_phase("reading"):
        widths.measure_scans(names)


def _fetches(feeds: tuple[Feed, ...]) -> list[Fetch]:
    return [feed for feed in feeds if isinstance(feed, Fetch)]


def _encode_plan(
    plan: Plan, engine: Engine, prefix: str, held: frozenset[str], cleanup: ExitStack
) -> bytes:
    """Serialize a plan so that it scans the files that its feeds write under ``prefix``."""

    def with_paths(node: Plan) -> Operator:
        if isinstance(node, Read):
            paths = [prefix + name for name in node.files]
            if held.intersection(node.files):
                return handover.scan(engine, node.schema, paths, cleanup)
            return scans.arrow_scan(engine.encoded_schema(node.schema), paths)
        if not isinstance(node, Operator):
            raise TypeError("a stage cannot contain an exchange")
        # A path with a folder is a link to an input file, which all plans share.
        if node.kind in ops.FILE_SCANS and "/" not in scans.first_path(node):
            return scans.with_prefix(node, prefix)
        return node.with_inputs(*map(with_paths, node.inputs))

    return ops.encode(with_paths(plan))


@contextmanager
def _name_task_in_user_errors(attempt: Attempt) -> Iterator[None]:
    try:
        yield
    except QueryError as error:
        if not is_raised_by_user(error):
            raise
        raise raised_by_user(QueryError(f"task {attempt.task.task} of {error}")) from error
