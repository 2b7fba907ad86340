"""A query as a job: adds each stage once its inputs are measured, as the planner asks for them."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import anyio.to_thread

from laminar.batch.__main__ import WITHOUT_PANDAS
from laminar.batch.driver import job as batch
from laminar.batch.driver.pool import Pool
from laminar.batch.driver.running import Outcome
from laminar.batch.driver.stage import Stage as TaskStage
from laminar.batch.exchange.shares import Portion
from laminar.batch.output.publisher import Destination, TaskOutput
from laminar.batch.output.results import TaskFiles
from laminar.batch.planner.input_cache import InputCache
from laminar.batch.protocol import JobSettings, Output
from laminar.batch.request.options import CallOptions
from laminar.batch.request.sizing import PARTITIONS_MAX
from laminar.batch.request.spec import JobSpec
from laminar.batch.scheduling import task_sizes
from laminar.batch.scheduling.stages import Input, StageSpec, TaskSpec
from laminar.batch.summary import Summary
from laminar.batch.worker.user_code import UserCode
from laminar.io.read.access.input_file import check_unchanged
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query.engine import Engine
from laminar.query.inputs.tables import table_of
from laminar.query.job import QueryPlan, SqlJob
from laminar.query.memory import Memory
from laminar.query.plan import building, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.demands import limited_scan
from laminar.query.plan.operators import Plan
from laminar.query.plan.stages import Size, Stage, StagePlanner
from laminar.query.planning import plan_query
from laminar.query.tasks.binding import SERIAL_ROWS_MAX, Binding
from laminar.query.worker.bloom import word_count
from laminar.query.worker.feeds import Fetch
from laminar.query.worker.ranges import Ranges, sample_rows
from laminar.query.worker.tasks import BoundPlan, Emission, StageWork, Task
from laminar.shuffle.retained.options import WriteHints

WORKER_MODULES: Final = (WITHOUT_PANDAS, "datafusion", "laminar.query.worker.tasks")

RANGES_PER_TASK: Final = 4
"""A sample divides rows unevenly, so ranges are small, and are merged by their measured sizes."""

ROUND_GROWTH: Final = 8
ROUND_NUMBERS: Final = 10_000
"""A stage that needs only some rows first reads one piece of its table. While it has too few, it
runs again with that many times the pieces, under a number that is higher by this much."""


@dataclass(frozen=True, slots=True)
class QueryProgram:
    """See :class:`~laminar.batch.driver.running.Program`."""

    job: SqlJob
    plan: QueryPlan
    cache: InputCache
    is_remote: bool

    @property
    def spec(self) -> JobSpec:
        """See ``Program``."""
        return self.job.spec

    @property
    def writes_files(self) -> bool:
        """See ``Program``."""
        return self.job.writes_files

    @property
    def calls(self) -> CallOptions:
        """See ``Program``."""
        return self.job.calls

    def settings(self, destination: Destination) -> JobSettings:
        """See ``Program``."""
        code = UserCode.of_this_process(is_remote=self.is_remote) if self.job.functions else None
        return JobSettings(Memory(self.spec.memory_limit_bytes).buffer_bytes, code)

    async def run(
        self, job: batch.Job, pool: Pool, output: TaskOutput, *, cautious: bool
    ) -> Outcome:
        """See ``Program``."""
        plan = self.plan
        if cautious:
            plan = await anyio.to_thread.run_sync(
                partial(plan_query, self.job, self.cache, cautious=True)
            )
        outputs = await _Run(self.job, plan, job, pool).until_result()
        await anyio.to_thread.run_sync(_check_inputs, plan)
        results: list[TaskFiles] = [result for task in outputs for result in task.value]
        files = tuple(file for result in results for file in result.files)
        notes = tuple(dict.fromkeys(note for result in results for note in result.notes))
        return Outcome(
            TaskFiles(files, results[0].schema, notes=notes), plan.partitions, plan.notes
        )

    def completed(self, summary: Summary) -> Summary:
        """See ``Program``."""
        return summary


class _Run:
    def __init__(self, query: SqlJob, plan: QueryPlan, job: batch.Job, pool: Pool) -> None:
        self._query, self._plan, self._job, self._pool = query, plan, job, pool
        self._memory = Memory(query.spec.memory_limit_bytes, query.spec.threads)
        self._waiting: list[Stage] = []
        """Planned stages, until their inputs are measured."""
        self._outputs: dict[int, Sequence[Output]] = {}
        """Those of the complete stages that a further one may read."""
        self._released: set[int] = set()
        self._numbers: dict[int, int] = {}
        """Those of the latest rounds of stages."""
        self._partial: dict[int, tuple[Stage, int]] = {}
        """By number: a round that reads a part of its table, and the rows that it needs."""

    async def until_result(self) -> Sequence[Output]:
        plan, job = self._plan, self._job
        planner = StagePlanner(
            self._pool.workers,
            self._memory,
            plan.scanned_bytes,
            has_functions=bool(self._query.functions),
        )
        steps, last = planner.stages(plan.root, plan.schema, plan.shared), None
        job.phase = "running"
        while True:
            while stage := next(steps, None):
                self._waiting.append(stage)
                self._released.update(stage.releases)
                last = stage.number if stage.output is None else None
            self._add_ready()
            completed = await job.next_completed()
            if completed.stage == last:
                return completed.outputs
            outputs, number = completed.outputs, completed.stage
            size = Size(sum(it.rows for it in outputs), sum(it.size_bytes for it in outputs))
            stage, rows = self._partial.pop(number, (None, 0))
            if stage is not None and size.rows < rows:
                job.release(number)
                self._numbers[stage.number] = number + ROUND_NUMBERS
                self._waiting.append(stage)
                continue
            self._outputs[number % ROUND_NUMBERS] = self._outputs[number] = outputs
            planner.sizes[number % ROUND_NUMBERS] = size

    def _add_ready(self) -> None:
        reads = {stage.number: self._plan.inputs_of(stage) for stage in self._waiting}
        for stage in [it for it in self._waiting if reads[it.number] <= self._outputs.keys()]:
            self._waiting.remove(stage)
            del reads[stage.number]
            self._job.add(self._divided(stage))
        again = (self._plan.inputs_of(stage) for stage, _ in self._partial.values())
        for number in (self._released & self._outputs.keys()).difference(*reads.values(), *again):
            del self._outputs[number]
            self._job.release(self._numbers.get(number, number))

    def _for_round(self, stage: Stage, number: int) -> QueryPlan:
        """The plan, with only the first pieces of a table if those may have enough rows."""
        plan = self._plan
        if stage.plan is None or stage.output is None or self._functions_in(stage.plan):
            return plan
        scan, rows = limited_scan(stage.plan) or (None, 0)
        table = table_of(scan, plan.tables) if scan else None
        count = ROUND_GROWTH ** (number // ROUND_NUMBERS)
        if scan is None or table is None or table.is_in_place or len(table.pieces) <= count:
            return plan
        if scans.limit_of(scan) is not None and (table.is_plain or rows <= SERIAL_ROWS_MAX):
            return plan  # it reads no more than it needs
        self._partial[number] = stage, rows
        first = table.with_pieces(table.pieces[:count])
        return replace(plan, tables={**plan.tables, table.number: first})

    def _divided(self, stage: Stage) -> TaskStage:
        number = self._numbers.get(stage.number, stage.number)
        plan, description = self._for_round(stage, number), self._plan.describe(stage)
        name = f"stage {stage.number} ({description})"
        plans: list[BoundPlan] = []
        tasks, functions = [Task(0, None, (), 0)], self._functions_in(stage.plan)
        calls_functions = bool(functions)
        if stage.plan is not None:
            # A function may be slow on few rows.
            bytes_min = 0 if calls_functions else task_sizes.least_bytes(self._pool.cores)
            width = partial(self._width, stage.plan)
            sizes = self._memory, self._pool.cores, bytes_min
            binding = Binding(plan, stage, self._outputs, *sizes, width, self._numbers)
            plans, tasks = binding.tasks(stage.plan)
        whole = None
        if stage.plan is None:
            whole = replace(plan, tables={at: it.for_worker() for at, it in plan.tables.items()})
        emission = self._emission(stage)
        partitions, readers = _partitions_and_readers(emission)
        # A user's function may return the same array again, with other values.
        hints = WriteHints(are_immutable=not calls_functions, neighbours=partitions // readers)
        emission = replace(emission, sample_rows=sample_rows(len(tasks)), hints=hints)
        time_zone = plan.session.time_zone
        work = StageWork(
            name, emission, self._memory, plan.batch_rows, time_zone, whole, calls_functions
        )
        portions = [_portions(task, plans, emission) for task in tasks]
        spec = StageSpec(
            list(map(_task_spec, tasks, portions)),
            is_durable=stage.output in (None, "sample"),
            is_exclusive=calls_functions and not self._query.calls.idempotent,
            # Behind a slow function, a queued task would wait while other workers are idle.
            prefetches=not calls_functions and any(task.downloads for task in tasks),
            bundle_starts=_plan_starts(tasks),
            replaces_inputs=stage.output == "range" and isinstance(stage.plan, ops.Read),
        )
        return TaskStage(
            number,
            description,
            spec,
            work,
            tasks,
            lambda task: f"running task {task} of {name}",
            portions=portions,
            plans=plans,
            plan_numbers=[task.plan for task in tasks],
            partitions=partitions,
            readers=readers,
            function=", ".join(functions),
        )

    def _functions_in(self, plan: Plan | None) -> list[str]:
        """The names of the user's functions that a stage calls."""
        names = [function.name for function in self._query.functions]
        if plan is None or not names:
            return names
        encoded = [
            node.message.encode() for node in ops.walk(plan) if isinstance(node, ops.Operator)
        ]
        return [name for name in names if any(name.encode() in node for node in encoded)]

    def _emission(self, stage: Stage) -> Emission:
        emission = Emission(stage.output_schema, stage.keys, self._plan.partitions)
        if stage.output is None:
            return replace(emission, destination=self._job.request.destination)
        if stage.sample is not None:
            return replace(emission, ranges=self._ranges(stage, self._outputs[stage.sample]))
        if stage.output == "bloom":
            [outputs] = (self._outputs[number] for number in self._plan.inputs_of(stage))
            words = word_count(sum(output.rows for output in outputs))
            return replace(emission, bloom_words=math.ceil(words / emission.partitions))
        filters = tuple(
            Input(number, range(len(self._outputs[number]))) for number in stage.filters
        )
        keeps_rows = stage.output != "sample"
        return replace(emission, sampled=stage.order, filters=filters, keeps_rows=keeps_rows)

    def _ranges(self, stage: Stage, sampled: Sequence[Output]) -> Ranges:
        size: float = sum(output.size_bytes for output in sampled)
        if isinstance(stage.plan, ops.Operator):  # only its keys have been read
            size = self._plan.scanned_bytes_max(stage.plan)
        tasks = max(self._pool.cores, math.ceil(size / max(1 << 20, self._memory.sort_task_bytes)))
        count = min(PARTITIONS_MAX, RANGES_PER_TASK * tasks)
        return Ranges.of(stage.order, [output.value for output in sampled], count)

    def _width(self, stage: Plan, part: Plan) -> int:
        """Plans have no schema, so DataFusion is asked; only a hot partition needs that."""
        if not isinstance(part, ops.Operator):
            return len(part.schema)
        with temporary_folder() as folder:
            engine = Engine(folder, self._memory, 1, self._plan.batch_rows, self._plan.session)
            return len(
                engine.schema_of(
                    building.with_subqueries(part, building.without_subqueries(stage)[1])
                )
            )


def _portions(task: Task, plans: Sequence[BoundPlan], emission: Emission) -> list[Portion]:
    """All that ``task`` reads of earlier stages."""
    feeds = (*task.feeds, *plans[task.plan].shared) if plans else ()
    fetched = [feed.portion for feed in feeds if isinstance(feed, Fetch)]
    return [*fetched, *map(Portion, emission.filters)]


def _task_spec(task: Task, portions: Sequence[Portion]) -> TaskSpec:
    return TaskSpec(task.size_bytes, tuple(dict.fromkeys(portion.source for portion in portions)))


def _plan_starts(tasks: Sequence[Task]) -> list[int]:
    """The first task of each plan, if there are several: a worker should load few of them."""
    starts = [at for at in range(1, len(tasks)) if tasks[at].plan != tasks[at - 1].plan]
    return [0, *starts] if starts else []


def _partitions_and_readers(emission: Emission) -> tuple[int, int]:
    if emission.ranges is not None:
        return emission.ranges.count, math.ceil(emission.ranges.count / RANGES_PER_TASK)
    if emission.keys and not emission.bloom_words:
        return emission.partitions, emission.partitions
    return 1, 1


def _check_inputs(plan: QueryPlan) -> None:
    """Laminar's readers check this themselves; DataFusion's scan of a local file does not."""
    for table in plan.tables.values():
        for split in table.files if table.is_in_place else ():
            check_unchanged(split)
