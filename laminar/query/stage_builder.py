"""Turns a stage of a query's plan into a stage that the batch runtime can schedule.

``tasks.builder`` divides the stage into tasks. This module adds where their rows go, and what the
scheduler must know: the inputs of each task, and whether it may be duplicated or prefetched.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import starmap
from typing import Final

from laminar.batch.driver.stage import Stage as TaskStage
from laminar.batch.exchange.shares import Portion
from laminar.batch.output.publisher import Destination
from laminar.batch.protocol import Output
from laminar.batch.request.sizing import PARTITIONS_MAX
from laminar.batch.scheduling import task_sizes
from laminar.batch.scheduling.stages import Input, StageSpec, TaskSpec
from laminar.io.memory_budget import MIB
from laminar.io.schema import pack_schema
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query.distribution.steps import Stage
from laminar.query.engine import Engine
from laminar.query.job import QueryPlan, SqlJob
from laminar.query.memory import WIDE_ROW_BYTES
from laminar.query.plan import building
from laminar.query.plan import operators as ops
from laminar.query.plan.operators import Plan
from laminar.query.tasks.batch_sizes import long_batch_rows, may_have_wide_rows
from laminar.query.tasks.builder import TaskBuilder
from laminar.query.worker.bloom import word_count
from laminar.query.worker.emission import Emission
from laminar.query.worker.feeds import Fetch
from laminar.query.worker.key_values import STAGE_VALUES_MAX, VALUES_MAX
from laminar.query.worker.ranges import Ranges, sample_rows
from laminar.query.worker.tasks import BoundPlan, StageWork, Task
from laminar.shuffle.retained.write_hints import WriteHints

RANGES_PER_TASK: Final = 4
"""A sample divides rows unevenly, so ranges are small, and are merged by their measured sizes."""

CACHED_STEP_BYTES: Final = 8 * MIB
"""Rows that fit the CPU's cache are partitioned faster, by more than an extra copy costs."""

COLUMN_SLICE_BYTES: Final = 8 << 10
"""A shorter slice of a column costs more in calls than in copying."""


@dataclass(frozen=True, slots=True)
class StageBuilder:
    """Builds the runtime's stages from the outputs and the cores that a query has at the moment."""

    query: SqlJob
    plan: QueryPlan
    outputs: Mapping[int, Sequence[Output]]
    """The outputs of the tasks of each completed stage, by the number of the stage."""
    round_numbers: Mapping[int, int]
    """The runtime's numbers for the stages that have needed several rounds: see ``program``."""
    cores: int
    destination: Destination

    def build(self, stage: Stage, round_plan: QueryPlan) -> TaskStage:
        """Build a stage whose inputs are complete. The tasks scan the tables of ``round_plan``."""
        description = self.plan.describe(stage)
        name = f"stage {stage.number} ({description})"
        functions = called_functions(self.query, stage.plan)
        calls_functions = bool(functions)
        narrow_batch_rows = self._narrow_batch_rows(stage, calls_functions)
        task_plan = replace(round_plan, batch_rows=narrow_batch_rows)
        plans, tasks = self._divide_into_tasks(stage, task_plan, calls_functions)

        emission = self._emission(stage)
        partitions, readers = _partitions_and_readers(emission)
        # A user's function may return the same array again, with other values.
        hints = WriteHints(
            are_immutable=not calls_functions,
            neighbours=partitions // readers,
            block_bytes=_collected_bytes(partitions, len(emission.schema)),
        )
        emission = replace(
            emission,
            sample_rows=sample_rows(len(tasks)),
            hints=hints,
            observed=tuple(stage.observed.values()),
            values_max=min(VALUES_MAX, STAGE_VALUES_MAX // len(tasks)),
        )
        row_bytes = self._row_bytes(stage, calls_functions)
        work = StageWork(
            name,
            emission,
            self.query.memory,
            self.plan.batch_rows,
            self.query.memory.fit_batch_rows(narrow_batch_rows, row_bytes),
            self.plan.session.time_zone,
            whole=_plan_for_worker(self.plan.part_for(stage)) if stage.plan is None else None,
            calls_functions=calls_functions,
            step=stage.step,
            row_bytes=row_bytes,
            functions=tuple(
                packed for packed in self.query.packed_functions if packed.name in functions
            ),
        )

        portions = [_input_portions(task, plans, emission) for task in tasks]
        spec = StageSpec(
            list(map(_task_spec, tasks, portions)),
            is_durable=stage.output in (None, "sample"),
            is_exclusive=calls_functions and not self.query.calls.idempotent,
            # Behind a slow function, a queued task would wait while other workers are idle.
            prefetches=not calls_functions and any(map(self._reads_remote_rows, tasks)),
            bundle_starts=_plan_starts(tasks),
            replaces_inputs=stage.output == "range" and isinstance(stage.plan, ops.Read),
        )
        return TaskStage(
            self.round_numbers.get(stage.number, stage.number),
            description,
            spec,
            work,
            arguments=tasks,
            activity=lambda task: f"running task {task} of {name}",
            portions=portions,
            plans=plans,
            plan_numbers=[task.plan for task in tasks],
            partitions=partitions,
            readers=readers,
            function=", ".join(functions),
            skipped=round_plan.describe_skipped(stage),
        )

    def _reads_remote_rows(self, task: Task) -> bool:
        has_store = self.query.spec.process.shuffle_store is not None
        fetches = any(isinstance(feed, Fetch) for feed in task.feeds)
        return bool(task.downloads) or (has_store and fetches)

    def _narrow_batch_rows(self, stage: Stage, calls_functions: bool) -> int:
        if stage.plan is None or calls_functions:
            return self.plan.batch_rows
        inputs = [self.outputs[read.stage] for read in ops.reads(stage.plan)]
        return long_batch_rows(self.plan, stage.plan, inputs, self.query.memory)

    def _row_bytes(self, stage: Stage, calls_functions: bool) -> float:
        plan = self.plan
        if plan.row_bytes < WIDE_ROW_BYTES or stage.plan is None or calls_functions:
            return plan.row_bytes
        inputs = (output for number in plan.inputs_of(stage) for output in self.outputs[number])
        return plan.row_bytes if may_have_wide_rows(plan, stage.plan, inputs) else 0

    def _divide_into_tasks(
        self, stage: Stage, round_plan: QueryPlan, calls_functions: bool
    ) -> tuple[list[BoundPlan], list[Task]]:
        if stage.plan is None:
            feeds = tuple(starmap(self._shared_fetch, self.plan.shared_reads(stage).items()))
            return [], [Task(plan=0, partition=None, feeds=feeds, size_bytes=0)]
        # A function may be slow on few rows.
        task_bytes_min = 0 if calls_functions else task_sizes.task_bytes_min(self.cores)
        builder = TaskBuilder(
            round_plan,
            stage,
            self.outputs,
            self.query.memory,
            self.cores,
            task_bytes_min,
            stage.output is None and self.query.writes_files,
            partial(self._count_columns, stage.plan),
            self.round_numbers,
        )
        return builder.tasks(stage.plan)

    def _shared_fetch(self, number: int, read: ops.Read) -> Fetch:
        """The feed with all rows of an earlier shared query."""
        tasks = range(len(self.outputs[read.stage]))
        source = Input(self.round_numbers.get(read.stage, read.stage), tasks)
        return Fetch(str(number), source, None, pack_schema(read.schema), batch_bytes=0)

    def _emission(self, stage: Stage) -> Emission:
        """Decide what the tasks of a stage do with their rows."""
        emission = Emission(stage.output_schema, stage.keys, self.plan.partitions)
        if stage.output is None:
            return replace(emission, destination=self.destination)
        if stage.sample is not None:
            return replace(emission, ranges=self._choose_ranges(stage, self.outputs[stage.sample]))
        if stage.output == "bloom":
            [build_stage] = self.plan.inputs_of(stage)
            words = word_count(sum(output.rows for output in self.outputs[build_stage]))
            return replace(emission, bloom_words=math.ceil(words / emission.partitions))
        filters = []
        for test in stage.filters:
            all_tasks = range(len(self.outputs[test.stage]))
            filters.append((Input(test.stage, all_tasks), test.positions))
        keeps_rows = stage.output != "sample"
        return replace(emission, sampled=stage.order, filters=tuple(filters), keeps_rows=keeps_rows)

    def _choose_ranges(self, stage: Stage, sampling_outputs: Sequence[Output]) -> Ranges:
        if isinstance(stage.plan, ops.Operator):  # the sampling stage has read only the keys
            size_bytes = self.plan.scanned_bytes_max(stage.plan)
        else:
            size_bytes = sum(output.size_bytes for output in sampling_outputs)
        task_bytes = max(MIB, self.query.memory.sort_task_bytes)
        task_count = max(self.cores, math.ceil(size_bytes / task_bytes))
        range_count = min(PARTITIONS_MAX, RANGES_PER_TASK * task_count)
        samples = [output.value for output in sampling_outputs]
        return Ranges.from_samples(stage.order, samples, range_count)

    def _count_columns(self, stage_plan: Plan, subtree: Plan) -> int:
        """Count the output columns of a part of a stage's plan.

        Serialized operators have no schema, so this starts an engine. Only hot partitions need it.
        """
        if not isinstance(subtree, ops.Operator):
            return len(subtree.schema)
        with temporary_folder() as folder:
            engine = Engine(folder, self.query.memory, 1, self.plan.batch_rows, self.plan.session)
            _, subqueries = building.without_subqueries(stage_plan)
            return len(engine.schema_of(building.with_subqueries(subtree, subqueries)))


def called_functions(query: SqlJob, stage_plan: Plan | None) -> list[str]:
    """The names of the user's functions that occur in the serialized operators of a stage."""
    names = query.function_names
    if stage_plan is None or not names:
        return names
    encoded_operators = [operator.message.encode() for operator in ops.walk_operators(stage_plan)]
    return [name for name in names if any(name.encode() in text for text in encoded_operators)]


def _plan_for_worker(plan: QueryPlan) -> QueryPlan:
    tables = {number: table.for_worker() for number, table in plan.tables.items()}
    return replace(plan, tables=tables)


def _input_portions(task: Task, plans: Sequence[BoundPlan], emission: Emission) -> list[Portion]:
    """The outputs of earlier stages that a task reads: its rows, broadcasts and Bloom filters."""
    feeds = task.feeds + (plans[task.plan].shared if plans else ())
    portions = [feed.portion for feed in feeds if isinstance(feed, Fetch)]
    return portions + [Portion(source) for source, _ in emission.filters]


def _task_spec(task: Task, portions: Sequence[Portion]) -> TaskSpec:
    distinct_sources = dict.fromkeys(portion.source for portion in portions)
    return TaskSpec(task.size_bytes, tuple(distinct_sources))


def _plan_starts(tasks: Sequence[Task]) -> list[int]:
    """The first task of each plan, if there are several: a worker should load few plans."""
    starts = [0]
    for index in range(1, len(tasks)):
        if tasks[index].plan != tasks[index - 1].plan:
            starts.append(index)
    return starts if len(starts) > 1 else []


def _collected_bytes(partitions: int, columns: int) -> int:
    """How much a task collects for each partition before it sorts the rows by partition."""
    wanted_bytes = max(CACHED_STEP_BYTES // partitions, COLUMN_SLICE_BYTES * columns)
    return min(WriteHints().block_bytes, wanted_bytes)


def _partitions_and_readers(emission: Emission) -> tuple[int, int]:
    """The partition count of a stage's output, and about how many tasks will read the output."""
    if emission.ranges is not None:
        return emission.ranges.count, math.ceil(emission.ranges.count / RANGES_PER_TASK)
    if emission.keys and not emission.bloom_words:
        return emission.partitions, emission.partitions
    return 1, 1
