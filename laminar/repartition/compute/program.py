"""The driver's side: a task that plans, a stage for each shuffled input, and the function's."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from laminar.batch import task_sizes
from laminar.batch.driver.job import Job, Stage
from laminar.batch.driver.pool import Pool
from laminar.batch.driver.running import Outcome
from laminar.batch.protocol import JobSettings, Output
from laminar.batch.publisher import Destination
from laminar.batch.scheduling.stages import Input, StageSpec, TaskSpec
from laminar.batch.spec import JobSpec
from laminar.batch.summary import Snapshot, Summary
from laminar.batch.user_code import UserCode
from laminar.errors import JobError
from laminar.io.commit.tables import open_table
from laminar.io.naming import partition_of
from laminar.io.read.plan import Split, estimated_bytes
from laminar.repartition.compute.function import PackedFunction
from laminar.repartition.compute.function_input import Share
from laminar.repartition.compute.plan import ComputePlan, InputPlan
from laminar.repartition.compute.results import Agreement, combined
from laminar.repartition.compute.tasks import CallWork, PlanWork, ReadWork

PLANNING: Final = 0
"""The number of the first stage; that of an input is one more than its position."""


@dataclass(frozen=True, slots=True)
class FunctionProgram:
    """See :class:`~laminar.batch.driver.running.Program`."""

    spec: JobSpec
    function: PackedFunction
    writes_files: bool
    is_remote: bool
    is_idempotent: bool = False

    @classmethod
    def of(cls, spec: JobSpec, function: PackedFunction, **options: bool) -> FunctionProgram:
        """The job for the table that ``spec`` writes to."""
        table = open_table(spec.target)
        return cls(spec.for_table(table.writing if table else None), function, **options)

    def settings(self, destination: Destination) -> JobSettings:
        """Rows spill beside a local output, whose disk has room for data of that size."""
        place = destination.place
        spill_dir = place if isinstance(place, Path) else None
        code = UserCode.of_this_process(is_remote=self.is_remote)
        return JobSettings(self.spec.memory_limit_bytes // 2, code, spill_dir)

    async def run(self, job: Job, pool: Pool, *, cautious: bool) -> Outcome:
        """See ``Program``."""
        job.present = lambda snapshot: replace(snapshot, stages=())
        spec = replace(self.spec, workers=pool.workers)
        plan = await self._plan(job, spec, cautious)
        spec = replace(spec, partitions=plan.partitions)
        last = len(plan.inputs) + 1
        job.phase, job.present = "shuffling", partial(_with_totals, plan, last)
        for warning in plan.query.warnings if plan.query else ():
            job.warn(warning)
        shuffled = {number: one for number, one in enumerate(plan.inputs, 1) if one.shuffled}
        for number, one in shuffled.items():
            job.add(_reading(number, spec, plan, one, pool.cores))
        outputs: dict[int, Sequence[Output]] = {}
        while len(outputs) < len(shuffled):
            completed = await job.next_completed()
            outputs[completed.stage] = completed.outputs
            _check_count(shuffled[completed.stage], completed.outputs)
        job.add(self._calling(last, spec, plan, outputs, job.request.destination))
        for number in shuffled:
            job.release(number)
        result = combined([output.value for output in (await job.next_completed()).outputs])
        if spec.writing.replace_rows and not result.schema:
            raise JobError("the function returned only None: return empty data to clear a table")
        return Outcome(result, plan.partitions, plan.notes)

    def completed(self, summary: Summary) -> Summary:
        """Its stages are an implementation detail."""
        return replace(summary, stages=())

    async def _plan(self, job: Job, spec: JobSpec, cautious: bool) -> ComputePlan:
        """On a worker: the driver may lack the credentials for the inputs, or the libraries."""
        tasks = StageSpec([TaskSpec(0)], is_durable=True, is_exclusive=True)
        work = PlanWork(spec, self.function)
        job.add(
            Stage(PLANNING, "planning", tasks, work, [cautious], lambda _: "inspecting the inputs")
        )
        plan: ComputePlan = (await job.next_completed()).outputs[0].value
        return plan

    def _calling(
        self,
        number: int,
        spec: JobSpec,
        plan: ComputePlan,
        outputs: Mapping[int, Sequence[Output]],
        destination: Destination,
    ) -> Stage:
        keyed = [bool(one.by) for one in spec.named_inputs]
        by_input = [
            _shares(one, stage, outputs.get(stage), plan.partitions) if is_keyed else None
            for (stage, one), is_keyed in zip(enumerate(plan.inputs, 1), keyed, strict=True)
        ]
        arguments = [tuple(it and it[n] for it in by_input) for n in range(plan.partitions)]
        sources = tuple(Input(stage, range(len(found))) for stage, found in outputs.items())
        sizes = (sum(share.size_bytes for share in shares if share) for shares in arguments)
        is_plain_query = bool(plan.query and plan.query.schema)  # a single SELECT has no effects
        tasks = StageSpec(
            [TaskSpec(size, sources) for size in sizes],
            is_durable=True,
            is_exclusive=not (self.is_idempotent or is_plain_query),
            runs_alone=True,
        )
        inputs = (
            _without_splits(it) if key else it for it, key in zip(plan.inputs, keyed, strict=True)
        )
        work = CallWork(spec, self.function, replace(plan, inputs=tuple(inputs)), destination)
        agreement = Agreement()
        return Stage(
            number,
            "computing",
            tasks,
            work,
            arguments,
            "computing partition {}".format,
            lambda partition, output: agreement.add(partition, output.value),
        )


def _reading(number: int, spec: JobSpec, plan: ComputePlan, one: InputPlan, cores: int) -> Stage:
    splits = one.plan.splits
    sizes = [estimated_bytes([split], one.plan.layout) for split in splits]
    count = task_sizes.task_count(
        sum(sizes), task_sizes.SCAN_TASK_BYTES, cores, task_sizes.least_bytes(cores)
    )
    runs = task_sizes.consecutive(sizes, count)
    parts = [splits[run.start : run.stop] for run in runs]
    readers = min(it.plan.layout.readers for it in plan.inputs)
    return Stage(
        number,
        one.name,
        StageSpec([TaskSpec(int(sum(sizes[n] for n in run))) for run in runs]),
        ReadWork(spec.input_specs[one.name], _without_splits(one), plan.hash, readers),
        parts,
        lambda task: f"reading {_described(parts[task]) or one.name}",
    )


def _described(splits: Sequence[Split]) -> str:
    files = list(dict.fromkeys(split.source for split in splits))
    return (
        f"one of {len(files):,} files, {files[0]} to {files[-1]}" if files[1:] else "".join(files)
    )


def _without_splits(one: InputPlan) -> InputPlan:
    return replace(one, plan=replace(one.plan, splits=()))


def _shares(
    one: InputPlan, stage: int, outputs: Sequence[Output] | None, count: int
) -> list[Share]:
    """By partition."""
    if outputs is None:
        splits: dict[int | None, list[Split]] = defaultdict(list)
        for split in one.plan.splits:
            splits[partition_of(split.source)].append(split)
        sizes = [int(estimated_bytes(splits[n], one.plan.layout)) for n in range(count)]
        return [Share(None, tuple(splits[n]), 0, sizes[n]) for n in range(count)]
    rows, size = Counter[int](), Counter[int]()
    for handle in (output.handle for output in outputs if output.handle):
        rows.update(handle.partition_rows)
        size.update(handle.partition_bytes)
    source = Input(stage, range(len(outputs)))
    return [Share(source, (), rows[n], size[n]) for n in range(count)]


def _check_count(one: InputPlan, outputs: Sequence[Output]) -> None:
    """A read checks that it gets all rows of the outputs."""
    if one.plan.rows not in (None, read := sum(output.rows for output in outputs)):
        raise JobError(
            f"row count mismatch in input {one.name!r}: {one.plan.rows:,} in the files, "
            f"{read:,} read; nothing was published"
        )


def _with_totals(plan: ComputePlan, last: int, snapshot: Snapshot) -> Snapshot:
    moved = [one.plan for one in plan.inputs if one.shuffled]
    rows = [one.rows for one in moved if one.rows is not None]
    computed = sum(stage.tasks_finished for stage in snapshot.stages if stage.number == last)
    return replace(
        snapshot,
        rows_total=sum(rows) if len(rows) == len(moved) else None,
        bytes_total=sum(one.size_bytes for one in moved),
        files=sum(one.plan.files for one in plan.inputs),
        computed=(computed, plan.partitions),
        stages=(),
    )
