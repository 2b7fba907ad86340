"""One call of ``Context.sql``, from its arguments to its result.

The call checks its options and all statements, stages the inputs, reserves workers, and passes the
statements to a ``StatementRunner``. The context's catalog changes only once all have succeeded.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

import pyarrow as pa

from laminar.batch.output.results import no_result, read_result
from laminar.batch.request.default_out import out_or_default
from laminar.batch.request.inputs import STREAM, Data, with_options
from laminar.batch.request.options import Name, Parameters
from laminar.batch.request.spec import NamedInput
from laminar.batch.summary import Summary
from laminar.context.catalog import is_mentioned
from laminar.context.engine_threads import check_engine_threads
from laminar.context.state import Call
from laminar.context.statement_runner import StatementRunner
from laminar.errors import ConfigError
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query.job import SqlJob
from laminar.query.script import Session
from laminar.query.statements import Statement, checked_statements, strip_explain


@dataclass(kw_only=True)
class SqlCall(Call[Summary | pa.RecordBatchReader | str]):
    """The arguments of :meth:`laminar.Context.sql`."""

    query: str
    data: Mapping[str, Data]
    """The call's own ``inputs``, which hide catalog entries of the same name."""
    explain: bool
    params: Parameters | None = None
    time_zone: str | None = None
    udfs: Sequence[object] = ()

    def run(self, result_cleanup: ExitStack) -> Summary | pa.RecordBatchReader | str:
        """Run the call. Without ``out``, the result is in files that ``result_cleanup`` deletes."""
        check_engine_threads()
        inputs = self._describe_inputs()
        if self.publishes:
            writing = self.write_options.output_options()
            self.out = out_or_default(self.out, writing, inputs, query=(self.query, self.params))
        folder = self.out
        if folder is None:
            folder = result_cleanup.enter_context(temporary_folder())
        job = self._build_job(inputs, folder)

        # EXPLAIN ANALYZE runs the rest of the script, and returns the monitor's measurements.
        script, heading = strip_explain(job.text, has_out=self.publishes)
        if heading == "analyze":
            self.monitor.is_watched = True
        explains = self.explain or heading == "explain"
        ddl_statements, last_statement = self._split_script(script, explains)

        runner = self._prepare_runner(job, self._without_unused_data(inputs, script), explains)
        for statement in ddl_statements:
            runner.run_ddl(statement)
            self.state.job_runner.pools.caller.check()
        if self.explain:
            return runner.explain(last_statement)
        if explains:
            plan = runner.explain(last_statement)
            self.state.catalog = runner.catalog
            return pa.table({"plan": [plan]}).to_reader()
        summary = runner.run(last_statement)
        self.state.catalog = runner.catalog

        if heading == "analyze":
            return pa.table({"plan": [self.monitor.analysis()]}).to_reader()
        if summary is None:
            return no_result()
        if self.out is None:
            return read_result(Path(folder), result_cleanup)
        return summary

    def _describe_inputs(self) -> tuple[NamedInput, ...]:
        """Return the inputs of the catalog and of the call, with the call's read options."""
        inputs = [named for named in self.state.catalog.inputs if named.name not in self.data]
        inputs += self.state.describe_inputs(self.data)
        return with_options(inputs, self.read_options.given)

    def _build_job(self, inputs: tuple[NamedInput, ...], folder: Name) -> SqlJob:
        job_runner = self.state.job_runner
        spec = job_runner.build_spec(
            inputs, self.partitions, job_runner.query_sizing, folder, self.write_options
        )
        return SqlJob.of(
            self.query,
            spec,
            writes_files=self.out is not None,
            functions=tuple(self.udfs),
            session=Session.of(self.params, self.time_zone),
            calls=self.call_options,
        )

    def _split_script(self, script: str, explains: bool) -> tuple[list[Statement], Statement]:
        """Return the leading CREATE and DROP statements, and the last statement.

        Raises ``QueryError``, and ``ConfigError`` if they conflict with ``out`` or ``explain``.
        """
        if not self.state.is_persistent:
            return [], Statement(script)  # the planner gets the whole script, with its views
        *ddl_statements, last = checked_statements(script)
        if self.explain and any(statement.stores_rows for statement in ddl_statements):
            raise ConfigError("explain runs nothing, so create the earlier tables in another call")
        # explain also accepts CREATE TABLE AS, and shows the stages of its query.
        needs_result = self.out is not None or (explains and not last.stores_rows)
        if needs_result and not last.has_result:
            raise ConfigError(
                "out and explain require a query, but the last statement has no result"
            )
        return ddl_statements, last

    def _without_unused_data(self, inputs: Sequence[NamedInput], script: str) -> list[NamedInput]:
        """Omit the in-memory inputs that ``script`` does not name, so that they stay unread."""
        statements = [script, *self.state.catalog.views.needed_by(script).values()]
        in_memory = (named.name for named in inputs if named.sources == (STREAM,))
        unused = {name for name in in_memory if not is_mentioned(name, statements)}
        return [named for named in inputs if named.name not in unused]

    def _prepare_runner(
        self, job: SqlJob, inputs: Sequence[NamedInput], explains: bool
    ) -> StatementRunner:
        """Stage ``inputs``, and reserve workers unless a single call only explains its query."""
        state = self.state
        staging = self.read_options.staging
        staged_inputs = state.stage_inputs(inputs, self.data, staging, self.out)
        job = replace(job, spec=job.spec.with_inputs(staged_inputs))
        if state.is_persistent or not explains:
            job = state.job_runner.reserve_query_workers(job)
        return StatementRunner(
            job, state.catalog, state.job_runner, state.storage, staging, self.monitor
        )
