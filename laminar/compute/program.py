"""The driver's side of a function: plans, computes the due partitions, and unifies their types."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any

import anyio.to_thread

from laminar.batch.driver.job import Job
from laminar.batch.driver.pool import Pool
from laminar.batch.driver.running import Outcome
from laminar.batch.driver.stage import Stage
from laminar.batch.output.publisher import Destination, TaskOutput
from laminar.batch.output.results import TaskFiles, check_stored_alike
from laminar.batch.protocol import JobSettings
from laminar.batch.request.options import CallOptions
from laminar.batch.request.spec import JobSpec
from laminar.batch.scheduling.stages import StageSpec, TaskSpec
from laminar.batch.summary import Snapshot, Summary
from laminar.batch.worker.user_code import UserCode
from laminar.compute.batches.stage import batch_stage, row_count, slice_tasks
from laminar.compute.batches.tasks import BatchWork
from laminar.compute.function import PackedFunction
from laminar.compute.plan import PLANNING, ComputePlan
from laminar.compute.results.agreement import combined, common_schema
from laminar.compute.results.writing import ResultSink
from laminar.compute.resume.finished import FinishedPartitions
from laminar.compute.resume.identity import Identity
from laminar.compute.stages import call_stage, shuffle_inputs
from laminar.compute.tasks import CallWork, PlanWork
from laminar.errors import JobError
from laminar.io.commit.tables import open_table
from laminar.support.units import plural

if TYPE_CHECKING:
    from laminar.compute.results.rewriting import RewriteWork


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
    reads_files: bool = True
    """False if an input was in memory, so that the names of its files mean nothing to the user."""

    @classmethod
    def of(cls, spec: JobSpec, function: PackedFunction, **options: Any) -> FunctionProgram:
        """The job for the table that ``spec`` writes to."""
        table = open_table(spec.target)
        return cls(spec.for_table(table.writing if table else None), function, **options)

    @property
    def may_be_small(self) -> bool:
        """The size of the input does not tell how long the function takes."""
        return False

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
        earlier_plan = None
        if finished.earlier is not None:
            earlier_plan, cautious = finished.earlier.plan, finished.earlier.cautious
        plan = await self._plan(job, PlanWork(spec, self.function, earlier_plan), cautious)
        spec = replace(spec, partitions=plan.partitions)
        computation = _Computation(self, job, pool, spec, plan, finished)
        computation.show_totals(*_shuffled_totals(plan))
        job.phase = "running" if plan.slices else "shuffling"
        async with finished.saving(plan, cautious=cautious):
            results = dict(finished.resumed)
            due = [number for number in range(plan.partitions) if number not in results]
            if due:
                results |= await computation.compute(due)
            results |= await computation.unify(results)
        result = combined([results[number] for number in range(plan.partitions)])
        published = (part for part in results.values() if part.columns == result.columns)
        check_stored_alike(published, spec.writing)
        if spec.writing.replace_rows and not result.schema:
            raise JobError("the function returned only None: return empty data to clear a table")
        has_input = any(source.plan.splits and source.plan.rows != 0 for source in plan.inputs)
        notes = plan.notes
        if has_input and not result.rows and plan.query is None:
            reason = "" if result.schema else ": check that it has a return statement"
            notes += (f"the function {self.function.name} returned no rows{reason}",)
        return Outcome(result, plan.partitions, notes)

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


@dataclass(frozen=True, slots=True)
class _Computation:
    """The stages of one run, after its planning."""

    program: FunctionProgram
    job: Job
    pool: Pool
    spec: JobSpec
    plan: ComputePlan
    finished: FinishedPartitions

    async def compute(self, due: Sequence[int], schema: str = "") -> dict[int, TaskFiles]:
        """Call the function for the partitions that are ``due``, which must be in order."""
        job, plan, function, calls = self.job, self.plan, self.program.function, self.program.calls
        sink = ResultSink(job.request.destination, schema)
        number = max(job.stages) + 1
        on_result = self.finished.add
        if plan.slices:
            (source,) = plan.inputs
            spec = self.spec.input_specs[source.name]
            data_name = "" if self.program.reads_files else "the input"
            tasks = slice_tasks(plan, due, data_name, is_filtered=spec.reading.where is not None)
            rows = None if source.plan.rows is None else row_count(tasks)
            self.show_totals(rows, sum(task.file_bytes for task in tasks))
            work = BatchWork(
                spec, function, source.without_splits(), sink, calls.retry_count, data_name
            )
            job.add(batch_stage(number, work, tasks, on_result, is_idempotent=calls.idempotent))
        else:
            shuffled = await shuffle_inputs(job, number, self.spec, plan, self.pool.cores)
            call = CallWork(self.spec, function, plan, sink)
            job.add(
                call_stage(
                    number, call, shuffled, set(due), on_result, is_idempotent=calls.idempotent
                )
            )
            for stage in shuffled:
                job.release(stage)
        outputs = (await job.next_completed()).outputs
        results = chain.from_iterable(output.value for output in outputs)
        return dict(zip(due, results, strict=True))

    async def unify(self, results: Mapping[int, TaskFiles]) -> dict[int, TaskFiles]:
        """Replacements for the results that have guessed the type of a column without values."""
        common = common_schema(results)
        if common is None:
            return {}
        from laminar.compute.results.rewriting import RewriteWork  # loads the writers

        work = await anyio.to_thread.run_sync(RewriteWork.of, self.job.request.destination, common)
        fitting: dict[int, TaskFiles] = {}
        outdated: dict[int, TaskFiles] = {}
        for partition, result in sorted(results.items()):
            if not result.rows or result.columns == work.converted.columns:
                continue
            if work.fits(result):
                fitting[partition] = replace(work.converted, files=result.files)
            else:
                outdated[partition] = result
        if outdated:
            fitting |= await self._convert(work, outdated)
        return fitting

    async def _convert(
        self, work: RewriteWork, results: Mapping[int, TaskFiles]
    ) -> dict[int, TaskFiles]:
        partitions = list(results)
        if not isinstance(work.destination.place, Path):
            self.job.warn(
                f"warning: computing {plural(len(results), 'partition')} again, because a column "
                "had no values and another type there, and unpublished uploads cannot be read; "
                "to avoid that, give each column its type, as in pa.array(values, pa.string())"
            )
            return await self.compute(partitions, work.converted.returned)
        if work.destination.is_private:  # workers may not share the folder of a returned result
            converted = {}
            for partition, result in results.items():
                converted[partition] = await anyio.to_thread.run_sync(work.rewrite, result, "")
            return converted
        sizes = (sum(file.size_bytes for file in result.files) for result in results.values())
        tasks = [TaskSpec(size_bytes) for size_bytes in sizes]
        calling_stage = max(self.job.stages)
        stage = Stage(
            calling_stage + 1,
            "common types for columns without values",
            StageSpec(tasks, is_durable=True),
            work,
            list(results.values()),
            lambda task: f"converting the result of partition {partitions[task]}",
            follows=(calling_stage,),
        )
        self.job.add(stage)
        outputs = (await self.job.next_completed()).outputs
        return dict(zip(partitions, (output.value for output in outputs), strict=True))

    def show_totals(self, rows: int | None, size_bytes: int) -> None:
        """Add the size of what the job reads, and its finished partitions, to each snapshot."""

        def extend(snapshot: Snapshot) -> Snapshot:
            return replace(
                snapshot,
                rows_total=rows,
                bytes_total=size_bytes,
                files=sum(source.plan.files for source in self.plan.inputs),
                computed=(len(self.finished.numbers), self.plan.partitions),
                rows_saved=self.finished.rows_saved,
                stages=(),
            )

        self.job.extend_snapshot = extend


def _shuffled_totals(plan: ComputePlan) -> tuple[int | None, int]:
    """The rows of the shuffled inputs, if all of them state their number, and their bytes."""
    counts = [read.rows for read in plan.shuffled if read.rows is not None]
    rows = sum(counts) if len(counts) == len(plan.shuffled) else None
    return rows, sum(read.size_bytes for read in plan.shuffled)
