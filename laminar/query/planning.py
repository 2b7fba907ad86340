"""Plans a query on the driver, so that it is refused before any worker starts."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import Any

import pyarrow as pa

from laminar.errors import ConfigError, QueryError
from laminar.io.schema import physical_schema
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query.compiling import Compiled, compile_query
from laminar.query.corrections.faults import Fault
from laminar.query.engine import Engine, engine_errors, reason_of
from laminar.query.job import QueryPlan, SqlJob
from laminar.query.memory import Memory
from laminar.query.plan import operators as ops
from laminar.query.plan.cutting import cut, spread
from laminar.query.plan.operators import NotDistributableError, Operator, Plan
from laminar.query.plan.stages import StagePlanner
from laminar.query.tables import Table
from laminar.repartition.planner.compute_plan import input_files, plan_input
from laminar.repartition.planner.replacing import replacement_notes
from laminar.repartition.planner.result_layout import result_layout
from laminar.repartition.sizing import PARTITIONS_MAX
from laminar.shuffle.arrow.codec import empty_batch


def plan_query(job: SqlJob, *, whole_csv: bool = False) -> QueryPlan:
    """Inspect the inputs and plan the query.

    Raises :class:`~laminar.errors.QueryError`, and the errors of a batch job's planner.
    """
    with _planned(job, whole_csv) as (plan, _):
        return plan


def explain(job: SqlJob) -> str:
    """The stages of a query with their operators, if no build side turns out to be small."""
    with _planned(job, whole_csv=False) as (plan, engine):
        lines = [f"note: {note}" for note in plan.notes]
        faults = [f"corrected: {fault.value}" for fault in Fault if fault in (plan.faults or ())]
        if plan.root is None:
            texts = [*plan.script.shared, plan.script.text]
            plans = [engine.query(text).execution_plan() for text in texts]
            return "\n".join([*lines, *(one.display_indent() for one in plans), *faults])

        def placeholder(read: Any) -> Operator:
            return ops.arrow_scan(engine.encoded_schema(read.schema), [f"stage {read.stage}"])

        planner = StagePlanner(1, 0, plan.scanned_bytes)
        for stage in planner.stages(plan.root, plan.schema, plan.shared):
            text = engine.load(ops.encode(stage.plan or plan.root, placeholder)).display_indent()
            lines.append(f"stage {stage.number}: {plan.describe(stage)}")
            lines += [f"  {plan.with_table_names(line)}" for line in text.splitlines()]
        return "\n".join([*lines, *faults])


@contextmanager
def _planned(job: SqlJob, whole_csv: bool) -> Iterator[tuple[QueryPlan, Engine]]:
    tables = _tables(job, whole_csv)
    with temporary_folder() as folder:
        plan, engine = _plan(job, tables, folder)
        if converted := _not_scannable(plan, engine.memory):
            tables = tuple(
                replace(it, is_plain=False) if it.name in converted else it for it in tables
            )
            (folder / "again").mkdir()
            plan, engine = _plan(job, tables, folder / "again")
        yield plan, engine


def _not_scannable(plan: QueryPlan, memory: Memory) -> set[str]:
    """The plain tables that Laminar must read after all."""
    if plan.root is None:
        # Scans are redirected to a bucket in the serialized plan, which this query lacks.
        return {table.name for table in plan.tables if table.bucket}
    return {
        table.name
        for table, columns in plan.scans(plan.root)
        if table.is_plain
        and table.row_group_bytes * table.share_max(columns) > memory.row_group_bytes
    }


def _plan(job: SqlJob, tables: tuple[Table, ...], folder: Path) -> tuple[QueryPlan, Engine]:
    spec, memory = job.spec, Memory(job.spec.memory_limit_bytes, job.spec.threads)
    batch_rows = memory.batch_rows(max((it.plan.layout.row_bytes for it in tables), default=1))
    engine = Engine(folder, memory, spec.cores, batch_rows, job.session)
    functions = _register_functions(engine, job.functions)
    for table in tables:
        with engine_errors(f"input {table.name!r}"):
            if table.is_plain:
                table.link(engine)
            table.register(engine, [()] * (engine.partitions if len(table.plan.splits) > 1 else 1))
    by_name = {name: table for table in tables for name in table.names}
    compiled = compile_query(engine, job.text, by_name, functions)
    notes = [f"input {table.name!r}: {note}" for table in tables for note in table.plan.notes]
    notes += compiled.notes
    schema, script = compiled.schemas[-1], compiled.script
    plan = QueryPlan(
        tables, None, schema, batch_rows, 1, (), script, job.session, faults=compiled.faults
    )
    try:
        plan = _distributed(plan, engine, compiled)
    except NotDistributableError as error:
        notes.append(f"the query runs in one task, because it has {error}")
        if job.functions:  # they can be serialized only as part of a plan
            with engine_errors("cannot send the query and its functions to a worker"):
                logical = (it.logical_plan().to_bytes(engine.context) for it in compiled.frames)
                plan = replace(plan, logical=tuple(logical))
    if job.writes_files:
        result_layout(spec, empty_batch(physical_schema(plan.schema, ())))
        if spec.writing.replaces:
            notes += replacement_notes(spec, chain(*input_files(spec, spec.input_specs).values()))
    count = job.partitions or _partition_count(plan, memory, spec.workers, spec.threads)
    return replace(plan, partitions=count, notes=tuple(notes)), engine


def _tables(job: SqlJob, whole_csv: bool) -> tuple[Table, ...]:
    """Inputs whose name does not occur in the query are listed, but not opened."""
    specs, text = job.spec.input_specs, job.text.lower().replace('""', '"')
    input_files(job.spec, specs)
    used = [name for name in specs if name.lower() in text]
    tables = (
        Table.of(number, name, specs[name], plan_input(name, specs[name], whole_csv))
        for number, name in enumerate(used)
    )
    if "input_file_name" in text:  # DataFusion would give the path of a link
        tables = (replace(table, is_plain=False, has_file_column=True) for table in tables)
    return tuple(replace(table, time_zone=job.session.time_zone) for table in tables)


def _register_functions(engine: Engine, functions: Sequence[Any]) -> frozenset[str]:
    """Returns their names."""
    from datafusion import AggregateUDF, ScalarUDF, WindowUDF

    for function in functions:
        if isinstance(function, ScalarUDF):
            engine.context.register_udf(function)
        elif isinstance(function, AggregateUDF):
            engine.context.register_udaf(function)
        elif isinstance(function, WindowUDF):
            engine.context.register_udwf(function)
        else:
            raise ConfigError(
                f"udfs must be made with datafusion.udf, udaf or udwf, got {function!r}"
            )
    return frozenset(function.name for function in functions)


def _distributed(plan: QueryPlan, engine: Engine, compiled: Compiled) -> QueryPlan:
    def schema_of(stage: Plan) -> pa.Schema:
        try:
            with engine_errors("a stage that DataFusion refuses"):
                return engine.schema_of(stage)
        except QueryError as error:
            raise NotDistributableError(str(error)) from error

    *shared, root = (
        cut(_decoded(engine, it), schema_of, plan.batch_rows, is_ordered=it.partition_count == 1)
        for it in compiled.plans
    )
    schema = pa.schema(map(pa.Field.with_name, schema_of(root), plan.schema.names))
    exchanges = tuple(map(spread, shared, compiled.schemas))
    return replace(plan, root=root, schema=schema, shared=exchanges)


def _decoded(engine: Engine, physical: Any) -> Operator:
    """The note names the lowest operator that is at fault."""
    try:
        return ops.decode(physical.to_bytes(engine.context))
    except Exception as error:
        if "pickle" in str(error):
            raise ConfigError(
                f"cannot send a function to the workers: {reason_of(error)}; "
                "create connections, locks and files inside it"
            ) from error
        for child in physical.children():
            _decoded(engine, child)
        name = physical.display().partition(":")[0].strip()
        raise NotDistributableError(f"the operator {name}") from error


def _partition_count(plan: QueryPlan, memory: Memory, workers: int, threads: int) -> int:
    """A partition is a fraction of a task's memory even if no filter removes a row."""
    size = sum(it.size_bytes * it.share_max(columns) for it, columns in plan.scans(plan.root))
    each = math.ceil(size / (memory.engine_bytes / 4 / threads) / workers)
    return min(PARTITIONS_MAX, workers * max(threads, each))
