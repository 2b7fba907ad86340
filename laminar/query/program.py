"""Runs a planned query on the batch runtime, from the driver.

As in Spark's adaptive execution, stages are planned while the query runs. ``distribution.stages``
yields stages until it needs the size of one, and each stage is submitted once its inputs are
complete.

A stage that needs only some rows, as for ``LIMIT``, may run in *rounds*: it reads one piece of its
table, and while that gives too few rows, runs again with 8 pieces, 64, and so on. The runtime sees
each round as a new stage, so the rounds of stage 3 have the numbers 3, 10003 and 20003.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, starmap
from typing import Final, NamedTuple

import anyio.to_thread

from laminar.batch.driver import job as batch
from laminar.batch.driver.pool import Pool
from laminar.batch.driver.running import Outcome
from laminar.batch.driver.stage import Stage as TaskStage
from laminar.batch.output.publisher import Destination, TaskOutput
from laminar.batch.output.results import TaskFiles, check_stored_alike
from laminar.batch.planner.input_cache import InputCache
from laminar.batch.protocol import JobSettings, Output
from laminar.batch.request.options import CallOptions
from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import Summary
from laminar.batch.worker.user_code import UserCode
from laminar.errors import ColumnTypeError, QueryError
from laminar.io.read.access.input_file import check_unchanged
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query.corrections.faults import Fault
from laminar.query.distribution.demands import limited_scan
from laminar.query.distribution.stage_outputs import Size
from laminar.query.distribution.stages import StagePlanner
from laminar.query.distribution.steps import QueryContext, Stage
from laminar.query.engine import Engine
from laminar.query.inputs.profiles import has_sampled_types
from laminar.query.inputs.tables import table_of
from laminar.query.job import QueryPlan, SqlJob
from laminar.query.observations import Observations
from laminar.query.plan import operators as ops
from laminar.query.plan import scans
from laminar.query.planning import plan_query
from laminar.query.stage_builder import StageBuilder, called_functions
from laminar.query.tasks.builder import SERIAL_ROWS_MAX
from laminar.query.user_functions import excessive_value_bytes

ROUND_GROWTH: Final = 8
"""Each round reads this many times the pieces of the round before."""

ROUND_NUMBER_STEP: Final = 10_000
"""The difference between the stage numbers of consecutive rounds."""


@dataclass(frozen=True, slots=True)
class QueryProgram:
    """A planned query as a :class:`~laminar.batch.driver.running.Program`."""

    job: SqlJob
    plan: QueryPlan
    cache: InputCache
    is_remote: bool

    @property
    def spec(self) -> JobSpec:
        """The inputs, the output and the size of the workers."""
        return self.job.spec

    @property
    def writes_files(self) -> bool:
        """Whether the result is published as files, instead of being returned to the caller."""
        return self.job.writes_files

    @property
    def calls(self) -> CallOptions:
        """The policy for calls of the user's functions that fail or hang."""
        return self.job.calls

    @property
    def may_be_small(self) -> bool:
        """Whether one worker may be enough, until a stage has several tasks."""
        has_default_workers = self.spec.sizing is not None and self.spec.sizing.workers is None
        return has_default_workers and not (self.is_remote or self.job.functions)

    def settings(self, destination: Destination) -> JobSettings:
        """The settings that the workers need for all tasks of the query."""
        code = None
        if self.job.functions:
            code = UserCode.of_this_process(is_remote=self.is_remote)
        return JobSettings(self.job.memory.buffer_bytes, code)

    async def run(
        self, job: batch.Job, pool: Pool, output: TaskOutput, *, cautious: bool
    ) -> Outcome:
        """Run all stages. If ``cautious``, first plan again without trusting samples of inputs."""
        plan = self.plan
        if cautious:
            plan = await self._plan_cautiously()
        with ExitStack() as cleanup:

            def open_engine() -> Engine:
                folder = cleanup.enter_context(temporary_folder())
                return Engine(folder, self.job.memory, 1, plan.batch_rows, plan.session)

            running_plan, context = plan.start(self.job, open_engine)
            context.observes_values = not cautious
            try:
                outputs = await _Execution(self.job, running_plan, context, job, pool).run()
            except QueryError as error:
                if not cautious and await self._has_guessed_wrong_types():
                    raise ColumnTypeError("later rows have changed an inferred type") from error
                raise
        await anyio.to_thread.run_sync(_check_inputs_unchanged, plan)
        results = [result for output in outputs for result in output.value]
        check_stored_alike(results, self.job.spec.writing)
        return Outcome(_combine_results(results), plan.partitions, plan.notes)

    async def _plan_cautiously(self) -> QueryPlan:
        return await anyio.to_thread.run_sync(
            partial(plan_query, self.job, self.cache, cautious=True)
        )

    async def _has_guessed_wrong_types(self) -> bool:
        """Whether a join may have failed on rows of a scan whose later rows change their types."""
        plan = self.plan
        roots = filter(None, (plan.root, *plan.shared.values()))
        if not any(ops.contains(root, *ops.JOINS) for root in roots):
            return False
        if not any(starmap(has_sampled_types, plan.table_scans(plan.root))):
            return False
        schemas = {table.name: table.schema for table in plan.tables.values()}
        exact_tables = (await self._plan_cautiously()).tables.values()
        return any(table.schema != schemas[table.name] for table in exact_tables)

    async def fallback_after(self, error: QueryError) -> QueryProgram | None:
        """Return the query with another plan, if this one may have caused ``error``."""
        session = self.plan.session
        job: SqlJob | None
        if (value_bytes := excessive_value_bytes(error)) > session.function_value_bytes:
            job = replace(self.job, session=replace(session, function_value_bytes=value_bytes))
            note = (
                f"restarted with smaller batches: a function returns {value_bytes:,} bytes per row"
            )
        else:
            job = replace(self.job, session=session).widened_after(error)
            note = "read twice: a time needed microseconds"
        if job is None and Fault.CALL_ORDER in (self.plan.faults or ()):
            job = replace(self.job, session=replace(session, saves_user_calls=False))
            note = "restarted with repeated UDF calls: the plan that reuses their results failed"
        if job is None:
            return None
        plan = await anyio.to_thread.run_sync(plan_query, job, self.cache)
        return replace(self, job=job, plan=replace(plan, notes=(*plan.notes, note)))

    def adapt_summary(self, summary: Summary) -> Summary:
        """Return the runtime's summary, to which a query has nothing to add."""
        return summary


class _PartialRound(NamedTuple):
    """A round that reads only a part of its table, and so may give too few rows."""

    stage: Stage
    rows_needed: int


class _Execution:
    """One run of a query: submits its stages, and releases outputs that are no longer needed."""

    def __init__(
        self, query: SqlJob, plan: QueryPlan, context: QueryContext, job: batch.Job, pool: Pool
    ) -> None:
        self._context = context
        self._observations = Observations()
        self._query = query
        self._plan = plan
        self._job = job
        self._pool = pool
        self._waiting: list[Stage] = []
        """The planned stages that have not been submitted."""
        self._outputs: dict[int, Sequence[Output]] = {}
        """The outputs of the completed stages that another stage may still read."""
        self._releasable: set[int] = set()
        """The stages whose last reader has been planned."""
        self._round_numbers: dict[int, int] = {}
        """The number of the latest round of each stage that has needed several."""
        self._partial_rounds: dict[int, _PartialRound] = {}
        """The running rounds that may have to be repeated, by their numbers."""

    async def run(self) -> Sequence[Output]:
        """Run the stages, and return the outputs of the stage that writes the result."""
        planner = StagePlanner(self._context, self._pool.workers, self._query.memory)
        stages = planner.stages(self._plan.root, self._plan.schema, self._plan.shared)
        result_stage = None
        self._job.phase = "running"
        while True:
            # The planner may read footers. It yields None to wait for a size.
            for stage in await anyio.to_thread.run_sync(_plan_next_stages, stages):
                self._waiting.append(stage)
                self._releasable.update(stage.releases)
                result_stage = stage.number if stage.output is None else None
            while self._context.warnings:
                self._job.warn(self._context.warnings.pop(0))
            await self._submit_and_release()
            completed = await self._job.next_completed()
            self._observations.check_unchanged(self._context.relied_on)
            if completed.stage == result_stage:
                return completed.outputs
            self._finish_round(planner, completed.stage, completed.outputs)

    def _finish_round(
        self, planner: StagePlanner, round_number: int, outputs: Sequence[Output]
    ) -> None:
        """Report the size of a stage to the planner, or queue another round for more rows."""
        stage_number = round_number % ROUND_NUMBER_STEP
        rows = sum(output.rows for output in outputs)
        partial_round = self._partial_rounds.pop(round_number, None)
        if partial_round is not None and rows < partial_round.rows_needed:
            self._job.release(round_number)
            self._round_numbers[stage_number] = round_number + ROUND_NUMBER_STEP
            self._waiting.append(partial_round.stage)
            return
        self._outputs[stage_number] = outputs
        self._outputs[round_number] = outputs
        size_bytes = sum(output.size_bytes for output in outputs)
        planner.sizes[stage_number] = Size(rows, size_bytes, self._observations.seal(stage_number))

    async def _submit_and_release(self) -> None:
        """Submit the stages whose inputs are complete, and release what no later stage reads."""
        still_needed: set[int] = set()
        for stage in self._waiting.copy():
            inputs = self._plan.inputs_of(stage)
            if inputs <= self._outputs.keys():
                self._waiting.remove(stage)
                built = self._build_stage(stage)
                if len(built.arguments) > 1:
                    await self._pool.start()
                self._job.add(built)
            else:
                still_needed |= inputs
        for partial_round in self._partial_rounds.values():
            still_needed |= self._plan.inputs_of(partial_round.stage)
        for stage_number in (self._releasable & self._outputs.keys()) - still_needed:
            del self._outputs[stage_number]
            self._job.release(self._latest_round(stage_number))

    def _latest_round(self, stage_number: int) -> int:
        return self._round_numbers.get(stage_number, stage_number)

    def _build_stage(self, stage: Stage) -> TaskStage:
        builder = StageBuilder(
            self._query,
            self._plan,
            self._outputs,
            self._round_numbers,
            self._pool.cores,
            self._job.request.destination,
        )
        built = builder.build(stage, self._begin_round(stage))
        if not stage.observed:
            return built
        return replace(built, check=self._observations.begin(stage.number))

    def _begin_round(self, stage: Stage) -> QueryPlan:
        """Return the plan, with only the first pieces of a table if those may have enough rows."""
        plan = self._plan
        if stage.plan is None or stage.output is None or called_functions(self._query, stage.plan):
            return plan
        limited = limited_scan(stage.plan)
        if limited is None:
            return plan
        scan, rows_needed = limited
        table = table_of(scan, plan.tables)
        round_number = self._latest_round(stage.number)
        piece_count = ROUND_GROWTH ** (round_number // ROUND_NUMBER_STEP)
        if table is None or table.is_local_parquet or len(table.pieces) <= piece_count:
            return plan
        if scans.limit_of(scan) is not None and (table.is_plain or rows_needed <= SERIAL_ROWS_MAX):
            return plan  # the scan already reads no more than it needs
        self._partial_rounds[round_number] = _PartialRound(stage, rows_needed)
        partial_table = table.with_pieces(table.pieces[:piece_count])
        return replace(plan, tables={**plan.tables, table.number: partial_table})


def _plan_next_stages(stages: Iterator[Stage | None]) -> list[Stage]:
    planned = []
    while stage := next(stages, None):
        planned.append(stage)
    return planned


def _combine_results(results: Sequence[TaskFiles]) -> TaskFiles:
    """Collect the files of the result's tasks in order, and their distinct notes."""
    files = chain.from_iterable(result.files for result in results)
    notes = chain.from_iterable(result.notes for result in results)
    return TaskFiles(tuple(files), results[0].schema, notes=tuple(dict.fromkeys(notes)))


def _check_inputs_unchanged(plan: QueryPlan) -> None:
    """Raise if a file that DataFusion has scanned has changed. Laminar's readers check theirs."""
    for table in plan.tables.values():
        if table.is_local_parquet:
            for split in table.files:
                check_unchanged(split)
