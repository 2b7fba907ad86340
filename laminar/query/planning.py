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
from laminar.query.engine import Engine, engine_errors, reason_of
from laminar.query.job import QueryPlan, SqlJob
from laminar.query.memory import Memory
from laminar.query.plan import operators as ops
from laminar.query.plan.cutting import cut
from laminar.query.plan.operators import NotDistributableError, Operator, Plan
from laminar.query.plan.stages import StagePlanner
from laminar.query.positions import check_supported, with_position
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
        if plan.root is None:
            return "\n".join([*lines, engine.query(job.text).execution_plan().display_indent()])

        def placeholder(read: Any) -> Operator:
            return ops.arrow_scan(engine.encoded_schema(read.schema), [f"stage {read.stage}"])

        for stage in StagePlanner(1, 0, plan.scanned_bytes).stages(plan.root, plan.schema):
            text = engine.load(ops.encode(stage.plan or plan.root, placeholder)).display_indent()
            lines.append(f"stage {stage.number}: {plan.describe(stage)}")
            lines += [f"  {plan.with_table_names(line)}" for line in text.splitlines()]
        return "\n".join(lines)


@contextmanager
def _planned(job: SqlJob, whole_csv: bool) -> Iterator[tuple[QueryPlan, Engine]]:
    tables = _tables(job, whole_csv)
    with temporary_folder() as folder:
        plan, engine = _plan(job, tables, folder)
        if plan.root is None and any(table.bucket for table in tables):
            # Scans are redirected to a bucket in the serialized plan, which this query lacks.
            tables = tuple(replace(it, is_plain=it.is_plain and not it.bucket) for it in tables)
            (folder / "again").mkdir()
            plan, engine = _plan(job, tables, folder / "again")
        yield plan, engine


def _plan(job: SqlJob, tables: tuple[Table, ...], folder: Path) -> tuple[QueryPlan, Engine]:
    spec, memory = job.spec, Memory(job.spec.memory_limit_bytes)
    batch_rows = memory.batch_rows(max((it.plan.layout.row_bytes for it in tables), default=1))
    engine = Engine(folder, memory, spec.cores, batch_rows)
    _register_functions(engine, job.functions)
    for table in tables:
        with engine_errors(f"input {table.name!r}"):
            if table.is_plain:
                table.link(engine)
            table.register(engine, [()] * (engine.partitions if len(table.plan.splits) > 1 else 1))
    frame, physical = _bound(engine, job.text)
    if not len(frame.schema()):  # DataFusion accepts `FROM t` without SELECT
        raise QueryError("invalid query: it selects no column; start it with SELECT *")
    notes = [f"input {table.name!r}: {note}" for table in tables for note in table.plan.notes]
    schema = pa.schema([field.with_nullable(True) for field in frame.schema()])
    plan = QueryPlan(tables, None, schema, batch_rows, 1, ())
    try:
        plan = _distributed(plan, engine, physical)
    except NotDistributableError as error:
        notes.append(f"the query runs in one task, because it has {error}")
        if job.functions:  # they can be serialized only as part of a plan
            with engine_errors("cannot send the query and its functions to a worker"):
                plan = replace(plan, logical=frame.logical_plan().to_bytes(engine.context))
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
    return tuple(
        Table.of(number, name, specs[name], plan_input(name, specs[name], whole_csv))
        for number, name in enumerate(used)
    )


def _register_functions(engine: Engine, functions: Sequence[Any]) -> None:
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


def _bound(engine: Engine, text: str) -> tuple[Any, Any]:
    """The query's data frame and physical plan."""

    def reason_for(changed: str) -> str:
        try:
            engine.query(changed).execution_plan()
        except Exception as error:  # noqa: BLE001 - DataFusion has no exception classes
            return reason_of(error)
        return ""

    check_supported(text)
    with engine_errors("DataFusion cannot plan the query"):
        try:
            frame = engine.query(text)
            return frame, frame.execution_plan()
        except Exception as error:
            reason = with_position(text, reason_of(error), reason_for)
            raise QueryError(f"invalid query: {reason}") from error


def _distributed(plan: QueryPlan, engine: Engine, physical: Any) -> QueryPlan:
    def schema_of(stage: Plan) -> pa.Schema:
        try:
            with engine_errors("a stage that DataFusion refuses"):
                return engine.schema_of(stage)
        except QueryError as error:
            raise NotDistributableError(str(error)) from error

    root = cut(_decoded(engine, physical), schema_of, is_ordered=physical.partition_count == 1)
    return replace(plan, root=root, schema=schema_of(root))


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
    size = 0 if plan.root is None else plan.scanned_bytes(plan.root)
    each = math.ceil(size / (memory.engine_bytes / 4 / threads) / workers)
    return min(PARTITIONS_MAX, workers * max(threads, each))
