"""The driver's side: a task that plans, a stage for each shuffled input, and the function's."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import anyio.to_thread

from laminar.batch.driver.job import Job
from laminar.batch.driver.pool import Pool
from laminar.batch.driver.running import Outcome
from laminar.batch.driver.stage import Stage
from laminar.batch.exchange.shares import Portion, partition_totals
from laminar.batch.output.publisher import Destination, TaskOutput
from laminar.batch.output.results import check_stored_alike
from laminar.batch.protocol import JobSettings, Output
from laminar.batch.request.options import CallOptions
from laminar.batch.request.spec import JobSpec
from laminar.batch.scheduling import task_sizes
from laminar.batch.scheduling.stages import Input, StageSpec, TaskSpec
from laminar.batch.summary import Snapshot, Summary
from laminar.batch.worker.user_code import UserCode
from laminar.compute.call_runs import call_runs
from laminar.compute.function import PackedFunction
from laminar.compute.function_input import Share
from laminar.compute.plan import ComputePlan, InputPlan
from laminar.compute.results import combined
from laminar.compute.resume.finished import FinishedPartitions
from laminar.compute.resume.identity import Identity
from laminar.compute.tasks import Calls, CallWork, PlanWork, ReadWork
from laminar.errors import JobError
from laminar.io.commit.tables import open_table
from laminar.io.naming import partition_of
from laminar.io.read.plan import Split, estimated_bytes
from laminar.storage.cloud.names import is_remote
from laminar.support.units import plural

PLANNING: Final = 0
"""The number of the first stage; that of an input is one more than its position."""


@dataclass(frozen=True, slots=True)
class FunctionProgram:
    """See :class:`~laminar.batch.driver.running.Program`."""

    spec: JobSpec
    function: PackedFunction
    writes_files: bool
    is_remote: bool
    calls: CallOptions = CallOptions()  # noqa: RUF009 - immutable
    identity: Callable[[], Identity] | None = None
    """None if the job cannot be resumed, because its inputs or output do not outlast the call."""

    @classmethod
    def of(cls, spec: JobSpec, function: PackedFunction, **options: Any) -> FunctionProgram:
        """The job for the table that ``spec`` writes to."""
        table = open_table(spec.target)
        return cls(spec.for_table(table.writing if table else None), function, **options)

    def settings(self, destination: Destination) -> JobSettings:
        """Rows spill beside a local output, whose disk has room for data of that size."""
        place = destination.place
        spill_dir = place if isinstance(place, Path) else None
        code = UserCode.of_this_process(is_remote=self.is_remote)
        return JobSettings(
            self.spec.memory_limit_bytes // 2, code, spill_dir, reports_partitions=True
        )

    async def run(self, job: Job, pool: Pool, output: TaskOutput, *, cautious: bool) -> Outcome:
        """See ``Program``."""
        job.extend_snapshot = lambda snapshot: replace(snapshot, stages=())
        spec = replace(self.spec, workers=pool.workers)
        # Reading a large project takes a while, so it happens while the workers start.
        identity = await anyio.to_thread.run_sync(self.identity) if self.identity else None
        finished = FinishedPartitions(job, output, spec, identity)
        await finished.load()
        earlier = finished.earlier
        cautious = earlier.cautious if earlier else cautious
        plan = await self._plan(
            job, PlanWork(spec, self.function, earlier.plan if earlier else None), cautious
        )
        spec = replace(spec, partitions=plan.partitions)
        job.phase, job.extend_snapshot = "shuffling", partial(_with_totals, plan, finished)
        for warning in plan.query.warnings if plan.query else ():
            job.warn(warning)
        async with finished.saving(plan, cautious=cautious):
            results = dict(finished.resumed)
            if due := [number for number in range(plan.partitions) if number not in results]:
                outputs = await self._compute(job, pool, spec, plan, finished)
                results.update(
                    zip(due, (files for task in outputs for files in task.value), strict=True)
                )
        result = combined([results[number] for number in range(plan.partitions)])
        published = (part for part in results.values() if part.columns == result.columns)
        check_stored_alike(published, spec.writing)
        if spec.writing.replace_rows and not result.schema:
            raise JobError("the function returned only None: return empty data to clear a table")
        return Outcome(result, plan.partitions, plan.notes)

    async def _compute(
        self, job: Job, pool: Pool, spec: JobSpec, plan: ComputePlan, finished: FinishedPartitions
    ) -> Sequence[Output]:
        shuffled = {
            number: input_plan
            for number, input_plan in enumerate(plan.inputs, 1)
            if input_plan.shuffled
        }
        for number, input_plan in shuffled.items():
            job.add(_reading(number, spec, plan, input_plan, pool.cores))
        outputs: dict[int, Sequence[Output]] = {}
        while len(outputs) < len(shuffled):
            completed = await job.next_completed()
            outputs[completed.stage] = completed.outputs
            _check_count(shuffled[completed.stage], completed.outputs)
        job.add(self._calling(spec, plan, outputs, job.request.destination, finished))
        for number in shuffled:
            job.release(number)
        return (await job.next_completed()).outputs

    def adapt_summary(self, summary: Summary) -> Summary:
        """The summary without the stages, which are an implementation detail."""
        return replace(summary, stages=())

    async def _plan(self, job: Job, work: PlanWork, cautious: bool) -> ComputePlan:
        """On a worker: the driver may lack the credentials for the inputs, or the libraries."""
        tasks = StageSpec([TaskSpec(0)], is_durable=True, is_exclusive=True)
        stage = Stage(
            PLANNING, "planning", tasks, work, [cautious], lambda _: "inspecting the inputs"
        )
        job.add(replace(stage, keeps_thread=True))  # it imports the modules of the function
        plan: ComputePlan = (await job.next_completed()).outputs[0].value
        return plan

    def _calling(
        self,
        spec: JobSpec,
        plan: ComputePlan,
        outputs: Mapping[int, Sequence[Output]],
        destination: Destination,
        finished: FinishedPartitions,
    ) -> Stage:
        """The last stage, which adds each partition to ``finished`` once its files are durable."""
        keyed = [bool(input_spec.by) for input_spec in spec.named_inputs]
        by_input = [
            _shares(input_plan, stage, outputs.get(stage), plan.partitions) if is_keyed else None
            for (stage, input_plan), is_keyed in zip(enumerate(plan.inputs, 1), keyed, strict=True)
        ]
        sizes = _decoded_sizes(plan, by_input)
        due = {
            run: numbers
            for run in call_runs(sizes, spec.workers, spec.memory_limit_bytes)
            if (numbers := [number for number in run if number not in finished.resumed])
        }
        runs = list(due)
        sources = tuple(Input(stage, range(len(found))) for stage, found in outputs.items())
        is_plain_query = bool(plan.query and plan.query.schema)  # a single SELECT has no effects
        tasks = StageSpec(
            [TaskSpec(sum(sizes[run.start : run.stop]), sources) for run in runs],
            is_durable=True,
            is_exclusive=not (self.calls.idempotent or is_plain_query),
            runs_alone=True,
        )
        inputs = (
            _without_splits(input_plan) if key else input_plan
            for input_plan, key in zip(plan.inputs, keyed, strict=True)
        )
        work = CallWork(spec, self.function, replace(plan, inputs=tuple(inputs)), destination)

        def check(task: int, output: Output) -> None:
            for partition, files in zip(due[runs[task]], output.value, strict=True):
                finished.add(partition, files)

        return Stage(
            len(plan.inputs) + 1,
            f"{self.function.name} on {plural(plan.partitions, 'partition')}",
            tasks,
            work,
            [
                Calls(
                    run, [shares and shares[run.start : run.stop] for shares in by_input], due[run]
                )
                for run in runs
            ],
            lambda task: f"computing {_named(runs[task])}",
            check,
            portions=[[Portion(source, run) for source in sources] for run in runs],
            keeps_thread=True,
            function=self.function.name,
            name_of=lambda task: _named(runs[task]).removeprefix("one of the "),
            on_result=finished.add,
            follows=(PLANNING,) * (not sources),
        )


def _decoded_sizes(plan: ComputePlan, by_input: Sequence[Sequence[Share] | None]) -> list[int]:
    """The bytes of each partition as the function sees them: repeated text is stored encoded."""
    sizes = [0] * plan.partitions
    for source, shares in zip(plan.inputs, by_input, strict=True):
        for partition, share in enumerate(shares or ()):
            sizes[partition] += max(
                share.size_bytes, int(share.rows * source.plan.layout.row_bytes)
            )
    return sizes


def _named(partitions: range) -> str:
    if len(partitions) == 1:
        return f"partition {partitions.start}"
    return f"one of the partitions {partitions.start} to {partitions[-1]}"


def _reading(
    number: int, spec: JobSpec, plan: ComputePlan, input_plan: InputPlan, cores: int
) -> Stage:
    splits = input_plan.plan.splits
    sizes = [estimated_bytes([split], input_plan.plan.layout) for split in splits]
    count = task_sizes.task_count(
        sum(sizes), task_sizes.SCAN_TASK_BYTES, cores, task_sizes.task_bytes_min(cores)
    )
    runs = task_sizes.split_by_size(sizes, count)
    parts = [splits[run.start : run.stop] for run in runs]
    readers = min(input_plan.plan.layout.readers for input_plan in plan.inputs)
    moved = (source.plan for source in plan.inputs if source.shuffled)
    mean_bytes = sum(estimated_bytes(own.splits, own.layout) for own in moved) / plan.partitions
    calls = call_runs([mean_bytes] * plan.partitions, spec.workers, spec.memory_limit_bytes)
    return Stage(
        number,
        f"{input_plan.name} → hash by {', '.join(spec.input_specs[input_plan.name].by)}",
        StageSpec(
            [TaskSpec(int(sum(sizes[n] for n in run))) for run in runs],
            # The memory for downloads is that of the threads that read.
            prefetches=readers >= spec.threads and any(is_remote(split.source) for split in splits),
        ),
        ReadWork(
            spec.input_specs[input_plan.name],
            _without_splits(input_plan),
            plan.hash,
            readers,
            len(calls[0]),
        ),
        parts,
        lambda task: f"reading {_described(parts[task]) or input_plan.name}",
        partitions=plan.partitions,
        readers=plan.partitions,
        follows=(PLANNING,),
    )


def _described(splits: Sequence[Split]) -> str:
    files = list(dict.fromkeys(split.source for split in splits))
    return (
        f"one of {len(files):,} files, {files[0]} to {files[-1]}" if files[1:] else "".join(files)
    )


def _without_splits(input_plan: InputPlan) -> InputPlan:
    return replace(input_plan, plan=replace(input_plan.plan, splits=()))


def _shares(
    input_plan: InputPlan, stage: int, outputs: Sequence[Output] | None, count: int
) -> list[Share]:
    """Each partition's share of an input."""
    if outputs is None:
        splits: dict[int | None, list[Split]] = defaultdict(list)
        for split in input_plan.plan.splits:
            splits[partition_of(split.source)].append(split)
        sizes = [int(estimated_bytes(splits[n], input_plan.plan.layout)) for n in range(count)]
        return [Share(None, tuple(splits[n]), 0, sizes[n]) for n in range(count)]
    rows, size = partition_totals((output.handle for output in outputs if output.handle), count)
    source = Input(stage, range(len(outputs)))
    return [Share(source, (), *totals) for totals in zip(rows.tolist(), size.tolist(), strict=True)]


def _check_count(input_plan: InputPlan, outputs: Sequence[Output]) -> None:
    """A read checks that it gets all rows of the outputs."""
    if input_plan.plan.rows not in (None, read := sum(output.rows for output in outputs)):
        raise JobError(
            f"row count mismatch in input {input_plan.name!r}: "
            f"{input_plan.plan.rows:,} in the files, "
            f"{read:,} read; nothing was published"
        )


def _with_totals(plan: ComputePlan, finished: FinishedPartitions, snapshot: Snapshot) -> Snapshot:
    moved = [input_plan.plan for input_plan in plan.inputs if input_plan.shuffled]
    rows = [read_plan.rows for read_plan in moved if read_plan.rows is not None]
    return replace(
        snapshot,
        rows_total=sum(rows) if len(rows) == len(moved) else None,
        bytes_total=sum(read_plan.size_bytes for read_plan in moved),
        files=sum(input_plan.plan.files for input_plan in plan.inputs),
        computed=(len(finished.numbers), plan.partitions),
        rows_saved=finished.rows_saved,
        stages=(),
    )
