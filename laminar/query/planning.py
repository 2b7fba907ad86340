"""Plans a query on the driver, so that it is refused before any worker starts."""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import chain, count, starmap
from pathlib import Path
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.codec import empty_batch
from laminar.batch.planner.input_cache import InputCache
from laminar.batch.planner.inputs import partitioning
from laminar.batch.planner.replacing import replacement_notes
from laminar.batch.planner.result_layout import result_layout
from laminar.batch.request.sizing import PARTITIONS_MAX
from laminar.batch.scheduling.task_sizes import SCAN_TASK_BYTES
from laminar.errors import ColumnTypeError, ConfigError, InputError, QueryError
from laminar.io.naming import partition_of
from laminar.io.read.plan import estimated_bytes
from laminar.io.read.sources import SourceFile
from laminar.io.schema import physical_schema
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query.compiling import Compiled, compile_query
from laminar.query.corrections.binding.syntax import split
from laminar.query.corrections.faults import Fault
from laminar.query.engine import SPARK_FUNCTIONS, Engine, engine_errors, reason_of
from laminar.query.inputs.choosing import QueryInput, listed_inputs, used_inputs, uses_clock
from laminar.query.inputs.pruning import Narrowing
from laminar.query.inputs.tables import Table, table_of
from laminar.query.job import QueryPlan, SqlJob
from laminar.query.memory import Memory
from laminar.query.plan import operators as ops
from laminar.query.plan import scans
from laminar.query.plan.cutting import cut, spread
from laminar.query.plan.demands import Demand, with_demands
from laminar.query.plan.fields import Kind
from laminar.query.plan.in_place import marked, scanned_key
from laminar.query.plan.operators import Exchange, NotDistributableError, Operator, Plan
from laminar.query.plan.stages import StagePlanner

PARTITIONS_MIN: Final = 16
"""Small partitions are merged, so spare ones cost little, and serve workers that come later."""


def plan_query(job: SqlJob, cache: InputCache, *, cautious: bool = False) -> QueryPlan:
    """Inspect the inputs and plan the query; if ``cautious``, conclude nothing from samples.

    Raises :class:`~laminar.errors.QueryError`, and the errors of a batch job's planner.
    """
    job = replace(job, session=replace(job.session, expects_extreme_values=cautious))
    with _planned(job, cache, cautious) as (plan, _):
        return plan


def explain(job: SqlJob, cache: InputCache) -> str:
    """The stages of a query with their operators, if no build side turns out to be small."""
    with _planned(job, cache, cautious=False) as (plan, engine):
        lines = [f"note: {note}" for note in plan.notes]
        faults = [f"corrected: {fault.value}" for fault in Fault if fault in (plan.faults or ())]
        if plan.root is None:
            texts = [*plan.script.shared, plan.script.text]
            plans = [engine.query(text).execution_plan() for text in texts]
            return "\n".join([*lines, *(one.display_indent() for one in plans), *faults])

        def placeholder(read: Any) -> Operator:
            return scans.arrow_scan(engine.encoded_schema(read.schema), [f"stage {read.stage}"])

        planner = StagePlanner(1, Memory(0), plan.scanned_bytes, has_functions=bool(job.functions))
        for stage in filter(None, planner.stages(plan.root, plan.schema, plan.shared)):
            planner.sizes[stage.number] = None
            text = engine.load(ops.encode(stage.plan or plan.root, placeholder)).display_indent()
            lines.append(f"stage {stage.number}: {plan.describe(stage)}")
            lines += [f"  {plan.with_table_names(line)}" for line in text.splitlines()]
        return "\n".join([*lines, *faults])


@contextmanager
def _planned(job: SqlJob, cache: InputCache, cautious: bool) -> Iterator[tuple[QueryPlan, Engine]]:
    listed = listed_inputs(job)
    inputs = list(used_inputs(job, listed, cache, cautious=cautious))
    with temporary_folder() as root:
        folders = (root / str(number) for number in count())
        try:
            plan, engine = _plan_with_chosen_files(job, inputs, folders)
        except (ConfigError, InputError, QueryError) as error:
            if isinstance(error, ColumnTypeError) or all(it.is_whole for it in inputs):
                raise
            for one in inputs:  # the other files may have the missing column or type
                one.choose_all()
            try:
                plan, engine = _plan_with_chosen_files(job, inputs, folders)
            except (ConfigError, InputError, QueryError) as again:
                raise again if isinstance(again, ColumnTypeError) else error from None
        files = {name: found.files for name, found in listed.items()}
        files |= {used.name: list(used.files) for used in inputs}
        if job.writes_files and job.spec.writing.replaces:
            names = (file.name for found in files.values() for file in found)
            plan = replace(plan, notes=(*plan.notes, *replacement_notes(job.spec, names)))
        yield plan if cautious else _with_stored_partitions(job, plan, files), engine


def _plan_with_chosen_files(
    job: SqlJob, inputs: Sequence[QueryInput], folders: Iterator[Path]
) -> tuple[QueryPlan, Engine]:
    """Files are chosen again if their types are not the samples', or if the clock has moved."""
    while True:
        before = [it.table() for it in inputs]
        _choose_files(job, inputs, next(folders))
        tables = tuple(it.table() for it in inputs)
        if any(
            (a.schema, a.from_folders) != (b.schema, b.from_folders)
            for a, b in zip(before, tables, strict=True)
        ):
            continue
        plan, engine = _plan(job, tables, next(folders))
        if converted := _not_scannable(plan, engine.memory):
            tables = tuple(
                replace(it, is_plain=False) if it.name in converted else it for it in tables
            )
            plan, engine = _plan(job, tables, next(folders))
        if not (uses_clock(job) and _choose_files(job, inputs, next(folders))):
            return plan, engine


def _choose_files(job: SqlJob, inputs: Sequence[QueryInput], folder: Path) -> bool:
    """Returns whether any file was added. Unlike with plain tables, every condition is a filter."""
    if all(it.is_whole for it in inputs):
        return False
    owners = {it.table().number: it for it in inputs}
    tables = {number: replace(it.table(), is_plain=False) for number, it in owners.items()}
    engine, compiled = _compiled(job, tuple(tables.values()), folder)
    added, functions = [], [function.name for function in job.functions]

    def choose(scan: Operator, demand: Demand) -> Operator:
        if table := table_of(scan, tables):
            added.append(owners[table.number].choose(engine, table, demand))
        return scan

    for physical in compiled.plans:
        for part in _decodable(engine, physical):
            with_demands(part, choose, functions)
    shown = "".join(physical.display_indent() for physical in compiled.plans)
    if len(re.findall(r"file_groups=\{\d+ groups?: \[\[tables/", shown)) != len(added):
        for one in inputs:  # a scan was not understood
            one.choose_all()
        return True
    return any(added)


def _decodable(engine: Engine, physical: Any) -> Iterator[Operator]:
    """The plan, or else its largest parts that can be serialized."""
    try:
        return iter([ops.decode(physical.to_bytes(engine.context))])
    except Exception:  # noqa: BLE001 - the plan that is to run reports it
        return chain.from_iterable(_decodable(engine, it) for it in physical.children())


def _not_scannable(plan: QueryPlan, memory: Memory) -> set[str]:
    """The plain tables that Laminar must read after all."""
    if plan.root is None:
        # Scans are redirected to copies in the serialized plan, which this query lacks.
        return {it.name for it in plan.tables.values() if it.is_plain and not it.is_in_place}
    return {
        table.name
        for table, columns in plan.scanned(plan.root)
        if table.is_plain
        and table.row_group_bytes * table.share_max(columns) > memory.row_group_bytes
    }


def _compiled(job: SqlJob, tables: Sequence[Table], folder: Path) -> tuple[Engine, Compiled]:
    folder.mkdir()
    memory = Memory(job.spec.memory_limit_bytes, job.spec.threads)
    batch_rows = memory.batch_rows(max((it.plan.layout.row_bytes for it in tables), default=1))
    # Any plan for several partitions will do: tasks are sized later, by their bytes.
    engine = Engine(folder, memory, 2, batch_rows, job.session)
    functions = _register_functions(engine, job.functions)
    for table in tables:
        with engine_errors(f"input {table.name!r}"):
            if table.is_plain:
                table.link(engine)
            table.register(engine, [()] * (engine.partitions if len(table.plan.splits) > 1 else 1))
    by_name = {name: table for table in tables for name in table.names}
    return engine, compile_query(engine, [*job.views, *split(job.text)], by_name, functions)


def _plan(job: SqlJob, tables: tuple[Table, ...], folder: Path) -> tuple[QueryPlan, Engine]:
    engine, compiled = _compiled(job, tables, folder)
    spec, memory, functions = job.spec, engine.memory, [it.name for it in job.functions]
    notes = [f"input {table.name!r}: {note}" for table in tables for note in table.plan.notes]
    notes += compiled.notes
    schema, script = compiled.schemas[-1], compiled.script
    plan = QueryPlan(
        {table.number: table for table in tables},
        None,
        schema,
        engine.batch_rows,
        1,
        (),
        script,
        job.session,
        faults=compiled.faults,
    )
    try:
        plan = _distributed(plan, engine, compiled, functions)
    except NotDistributableError as error:
        notes.append(f"the query runs in one task, because it has {error}")
        if job.functions:  # they can be serialized only as part of a plan
            with engine_errors("cannot send the query and its functions to a worker"):
                logical = (it.logical_plan().to_bytes(engine.context) for it in compiled.frames)
                plan = replace(plan, logical=tuple(logical))
    if job.writes_files:
        result_layout(spec, empty_batch(physical_schema(plan.schema, ())))
    partitions = job.partitions or _partition_count(plan, memory, spec.cores)
    return replace(plan, partitions=partitions, notes=tuple(notes)), engine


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
        if function.name in SPARK_FUNCTIONS and not isinstance(function, ScalarUDF):
            engine.context.deregister_udf(function.name)  # DataFusion would prefer the scalar
    return frozenset(function.name for function in functions)


def _distributed(
    plan: QueryPlan, engine: Engine, compiled: Compiled, functions: Sequence[str]
) -> QueryPlan:
    def schema_of(stage: Plan) -> pa.Schema:
        try:
            with engine_errors("a stage that DataFusion refuses"):
                return engine.schema_of(stage)
        except QueryError as error:
            raise NotDistributableError(str(error)) from error

    narrowing = Narrowing(engine, dict(plan.tables))
    plan = replace(plan, tables=narrowing.tables)
    *shared, root = (
        cut(
            with_demands(_decoded(engine, it), narrowing.scan, functions),
            schema_of,
            plan.batch_rows,
            plan.table_rows,
            is_ordered=it.partition_count == 1,
            is_result=it is compiled.plans[-1],
        )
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


def _partition_count(plan: QueryPlan, memory: Memory, cores: int) -> int:
    """A partition is a fraction of a task's memory even if no filter removes a row."""
    partition_bytes = memory.engine_bytes / 4 / memory.threads
    fitting = math.ceil(plan.scanned_bytes_max(plan.root) / partition_bytes)
    return min(PARTITIONS_MAX, max(PARTITIONS_MIN, cores * math.ceil(max(1, fitting) / cores)))


def _with_stored_partitions(
    job: SqlJob, plan: QueryPlan, files: Mapping[str, Sequence[SourceFile]]
) -> QueryPlan:
    """Use the partitions of the largest input that has suitable ones, and of inputs like it."""

    @functools.cache
    def stored(number: int, key: tuple[str, ...]) -> int | None:
        table = plan.tables[number]
        if table.time_zone or not set(key) <= set(table.schema.names):
            return None
        found = partitioning(replace(table.spec, by=key), table.plan, files[table.name])
        if found is None or found[0] != "laminar":
            return None
        return found[1] if _suits(job, plan, table, found[1]) else None

    def count_of(scan: Operator, key: tuple[str, ...]) -> int | None:
        table = table_of(scan, plan.tables)
        return stored(table.number, key) if table else None

    names = (file.name for table in plan.tables.values() for file in files[table.name][:1])
    if plan.root is None or all(partition_of(name) is None for name in names):
        return plan
    exchanges = (it for it in ops.walk(plan.root, across=True) if isinstance(it, Exchange))
    keys = sorted(
        filter(None, map(scanned_key, exchanges)), key=lambda it: -plan.scanned_bytes(it[0])
    )
    if (count := next(filter(None, starmap(count_of, keys)), None)) is None:
        return plan
    root = marked(plan.root, lambda scan, key: count_of(scan, key) == count)
    partitions = min(math.ceil(plan.partitions / count), PARTITIONS_MAX // count) * count
    return replace(plan, root=root, partitions=partitions, stored_partitions=count)


def _suits(job: SqlJob, plan: QueryPlan, table: Table, count: int) -> bool:
    """Whether stored partitions fit in memory for a join, and occupy enough of the cores.

    The largest one counts: unlike a shuffled partition, it is neither split nor swapped.
    """
    largest = max(estimated_bytes(it, table.plan.layout) for it in table.partitions().values())
    share = largest / max(1.0, table.size_bytes)
    size = plan.scanned_bytes_max(plan.root)
    memory = Memory(job.spec.memory_limit_bytes, job.spec.threads)
    holds_rows = plan.root is not None and ops.contains(plan.root, Kind.HASH_JOIN, Kind.WINDOW)
    return (
        count > 1
        and not (job.partitions or count) % count
        and not (holds_rows and size * share > memory.build_bytes)
        and 2 * count >= min(job.spec.cores, size / SCAN_TASK_BYTES)
    )
