"""Runs the stages of a query on one worker. Rows move only through :meth:`laminar.Node.shuffle`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from threading import Lock
from typing import Any, TypeAlias

import anyio
import anyio.to_thread
import pyarrow as pa
from anyio.abc import TaskGroup, TaskStatus

from laminar.errors import QueryError
from laminar.node.node import Node
from laminar.partition.hashing import VNODES_MAX
from laminar.query.engine import Engine, engine_errors, with_types
from laminar.query.memory import Memory
from laminar.query.plan import operators as ops
from laminar.query.plan.operators import Plan, Read
from laminar.query.plan.stages import Stage
from laminar.query.protocol import Assignment, FromWorker, StageDone
from laminar.query.worker.binding import Binding, Feed, task_groups, written
from laminar.query.worker.results import ResultSink
from laminar.query.worker.single_task import run_script
from laminar.shuffle.arrow.codec import size_of
from laminar.shuffle.buffer.partition_buffer import BufferPool
from laminar.shuffle.partitioned import PartitionedShuffle

Batches: TypeAlias = Iterator[pa.RecordBatch]


@dataclass(slots=True)
class StageOutput:
    """What this worker has emitted in one stage."""

    stage: int = 0
    rows: int = 0
    size_bytes: int = 0
    lock: Lock = field(default_factory=Lock)


class StageRunner:
    """Holds the output of each stage, in ``tasks``, until the stage that reads it has finished."""

    def __init__(
        self,
        node: Node,
        job: Assignment,
        folder: Path,
        tasks: TaskGroup,
        send: Callable[[FromWorker], None],
    ) -> None:
        self.output = StageOutput()
        self._node, self._job, self._tasks, self._send = node, job, tasks, send
        self._nodes = sorted(job.peers)
        self._rank = self._nodes.index(node.id)
        self._memory = Memory(job.spec.memory_limit_bytes, job.spec.threads)
        self._pool = BufferPool(self._memory.buffer_bytes, folder)
        rows, session = job.plan.batch_rows, job.plan.session
        self._engine = Engine(folder, self._memory, job.spec.threads, rows, session)
        self._engine.prepare_spilling()
        self._shuffles: dict[int, PartitionedShuffle] = {}
        self._released: dict[int, anyio.Event] = {}
        self._spilled_bytes = 0
        for table in job.plan.tables:
            if table.is_plain and not table.bucket:
                table.link(self._engine)

    @property
    def spilled_bytes(self) -> int:
        """What the shuffles and the operators of all stages have written to disk."""
        return self._spilled_bytes + sum(one.spilled_bytes for one in self._shuffles.values())

    async def run(self, stage: Stage) -> StageDone:
        """Run this worker's tasks, and wait until the stage's output has arrived."""
        self.output = StageOutput(stage.number)
        with ExitStack() as stack:
            tasks = await anyio.to_thread.run_sync(self._prepare, stage, stack)
            if stage.output is None:
                sink = ResultSink(self._job, stage.output_schema, self._send)
                await self._run_tasks(tasks, partial(_write, sink))
                done = await anyio.to_thread.run_sync(sink.finish)
            else:
                shuffle: PartitionedShuffle = await self._tasks.start(self._hold, stage)
                await self._run_tasks(
                    tasks, partial(_insert, shuffle, stage, self._job.plan.partitions)
                )
                await shuffle.finish()
                done = StageDone()
        for number in stage.releases:
            self._spilled_bytes += self._shuffles.pop(number).spilled_bytes
            self._released.pop(number).set()
        return done

    async def _hold(self, stage: Stage, *, task_status: TaskStatus[PartitionedShuffle]) -> None:
        """Shuffles are closed in another order than they are opened, so each has a task."""
        options: dict[str | None, dict[str, Any]] = {
            "hash": {"by": stage.keys, "partitions": self._job.plan.partitions},
            "spread": {"partitions": self._job.plan.partitions},
            "broadcast": {"broadcast": True},
            "gather": {"gather": self._nodes[0], "partitions": 1},
            "merge": {"gather": self._nodes[0], "partitions": VNODES_MAX},
        }
        async with self._node.shuffle(
            f"stage-{stage.number}",
            nodes=self._nodes,
            schema=stage.output_schema,
            memory_limit=self._pool,
            **options[stage.output],
        ) as shuffle:
            self._shuffles[stage.number] = shuffle
            self._released[stage.number] = released = anyio.Event()
            task_status.started(shuffle)
            await released.wait()

    async def _run_tasks(
        self, tasks: list[Batches], emit: Callable[[int, Batches], Awaitable[None]]
    ) -> None:
        """Call ``emit`` with each task's number in the job and its output, several at a time."""
        waiting = enumerate(tasks)

        async def lane() -> None:
            for index, batches in waiting:
                await emit(index * len(self._nodes) + self._rank, batches)

        async with anyio.create_task_group() as lanes:
            for _ in range(self._job.spec.threads):
                lanes.start_soon(lane)

    # -- in threads --------------------------------------------------------------------------

    def _prepare(self, stage: Stage, stack: ExitStack) -> list[Batches]:
        """The tasks share one plan, so that a broadcast side is built once per worker."""
        if stage.plan is None:
            whole = partial(run_script, self._engine, self._job.plan)
            return [self._counted(stage, [], whole)] * (self._rank == 0)
        threads, workers = self._job.spec.threads, len(self._nodes)
        reads = [one for one in ops.walk(stage.plan) if isinstance(one, Read)]
        hashed = [self._shuffles[one.stage] for one in reads if one.distribution == "hash"]
        groups = task_groups(hashed, self._memory.task_bytes // threads, threads)
        self._check_windows(stage, stage.plan)
        tables = self._job.plan.tables
        binding = Binding(
            self._engine, tables, self._shuffles, self._rank, workers, groups, stage.shared
        )
        bound, tasks = binding.bind(stage.plan)
        if all(task is None for task in tasks):
            return []
        stack.enter_context(written(binding.shared))
        with engine_errors(f"stage {stage.number}"):
            plan = self._engine.load(ops.encode(bound))
        stack.callback(self._count_spills, plan)
        return [
            self._counted(stage, feeds, partial(self._engine.execute, plan, partition))
            for partition, feeds in enumerate(tasks)
            if feeds is not None
        ]

    def _check_windows(self, stage: Stage, plan: Plan) -> None:
        """A window copies its partition once, so it can take half of the limit."""
        for read in ops.buffered_reads(plan):
            sizes = self._shuffles[read.stage].partition_bytes.values()
            size = max(sizes, default=0) if read.distribution == "hash" else sum(sizes)
            if size > self._memory.engine_bytes:
                raise QueryError(
                    f"stage {stage.number}: out of memory in a window function whose frame ends "
                    f"with its partition, which has {size >> 20:,} MiB: raise --memory-limit, or "
                    "--partitions unless one key has most of the rows; or join with a GROUP BY"
                )

    def _counted(self, stage: Stage, feeds: list[Feed], execute: Callable[[], Batches]) -> Batches:
        output, schema = self.output, stage.output_schema
        with (
            written(feeds),
            engine_errors(f"stage {stage.number} ({self._job.plan.describe(stage)})"),
        ):
            for emitted in filter(len, execute()):
                batch = with_types(emitted, schema)
                with output.lock:
                    output.rows += len(batch)
                    output.size_bytes += size_of(batch)
                yield batch

    def _count_spills(self, plan: Any) -> None:
        self._spilled_bytes += sum(one.spilled_bytes or 0 for _, one in plan.collect_metrics())


async def _write(sink: ResultSink, task: int, batches: Batches) -> None:
    await anyio.to_thread.run_sync(sink.write, task, batches)


async def _insert(
    shuffle: PartitionedShuffle, stage: Stage, partitions: int, task: int, batches: Batches
) -> None:
    given = {"gather": 0, "merge": task, "spread": task % partitions}
    await shuffle.insert(batches, given.get(stage.output or ""))
