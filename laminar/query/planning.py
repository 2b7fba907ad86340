"""Plans a query on the driver, so that an invalid one is refused before any worker starts.

1. Compile the query against a sample of each input, and choose the files that its scans need.
2. Compile the query against the chosen files.
3. Cut DataFusion's physical plan at its exchanges. If that is impossible, one task runs the query.
4. Choose the number of partitions, and omit the shuffles of inputs that are already partitioned.

Broadcasts and task sizes are chosen while the query runs, from the sizes of files and of finished
stages: see ``program``.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import chain, count
from pathlib import Path
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.codec import empty_batch
from laminar.batch.planner.input_cache import InputCache
from laminar.batch.planner.output.replacing import check_replacement
from laminar.batch.planner.output.result_layout import result_layout
from laminar.batch.planner.planning import rows_by_file
from laminar.errors import ColumnTypeError, ConfigError, InputError, LaminarError, QueryError
from laminar.io.schema import physical_schema
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query.compiling import Compiled, compile_query
from laminar.query.corrections.algebra.expressions import quoted
from laminar.query.corrections.binding.syntax import split
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.passed_columns import with_meanings
from laminar.query.distribution.cutting import cut, spread
from laminar.query.distribution.demands import Demand, map_scans
from laminar.query.distribution.estimation.plans import Estimator
from laminar.query.distribution.stages import StagePlanner
from laminar.query.distribution.windows import inline_shared, keep_top_rows, rank_in_ranges
from laminar.query.engine import SPARK_FUNCTIONS, Engine
from laminar.query.engine_errors import engine_errors, reason_of
from laminar.query.inputs.choosing import (
    QueryInput,
    list_inputs,
    use_stand_ins,
    used_inputs,
    uses_clock,
)
from laminar.query.inputs.plain_files import write_placeholders
from laminar.query.inputs.profiles import row_groups_fit
from laminar.query.inputs.row_groups import RowGroupPruner
from laminar.query.inputs.tables import Table, table_of
from laminar.query.job import QueryPlan, SqlJob
from laminar.query.memory import Memory
from laminar.query.plan import operators as ops
from laminar.query.plan import scans
from laminar.query.plan.operators import NotDistributableError, Operator, Plan
from laminar.query.script import shared_name
from laminar.query.single_parts import (
    count_full_sorts,
    single_exchange,
    single_part,
    with_room_for_sorts,
)
from laminar.query.stored_partitions import use_stored_partitions
from laminar.query.tasks.partition_count import partition_count

_TABLE_SCAN: Final = re.compile(r"file_groups=\{\d+ groups?: \[\[tables/")
"""Matches the scan of an input in DataFusion's display of a physical plan."""


def plan_query(job: SqlJob, cache: InputCache, *, cautious: bool = False) -> QueryPlan:
    """Inspect the inputs and plan the query; if ``cautious``, conclude nothing from samples.

    Raises :class:`~laminar.errors.QueryError`, and the errors of a batch job's planner.
    """
    session = replace(job.session, expects_extreme_values=cautious)
    with _open_plan(replace(job, session=session), cache, cautious) as (plan, _):
        return plan


def explain(job: SqlJob, cache: InputCache) -> str:
    """Describe the stages of a query and their operators, assuming that no build side is small."""
    with _open_plan(job, cache, cautious=False) as (plan, engine):
        lines = [f"note: {note}" for note in plan.notes]
        if plan.root is None:
            for text in plan.script.queries:
                lines.append(engine.query(text).execution_plan().display_indent())
        else:
            lines += _explain_stages(job, plan, plan.root, engine)
        lines += [f"corrected: {fault.value}" for fault in Fault if fault in (plan.faults or ())]
        return "\n".join(lines)


def _explain_stages(job: SqlJob, plan: QueryPlan, root: Plan, engine: Engine) -> Iterator[str]:
    def placeholder_scan(read: Any) -> Operator:
        return scans.arrow_scan(engine.encoded_schema(read.schema), [f"stage {read.stage}"])

    plan, query = plan.start(job, lambda: engine)
    planner = StagePlanner(query, 1, Memory(0))
    for stage in planner.stages(root, plan.schema, plan.shared):
        if stage is None:
            continue
        planner.sizes[stage.number] = None  # nothing runs, so the planner must not wait for a size
        if stage.plan is None:
            physical = engine.query(plan.part_for(stage).script.text).execution_plan()
        else:
            physical = engine.load(ops.encode(stage.plan, placeholder_scan))
        yield f"stage {stage.number}: {plan.describe(stage)}"
        for line in physical.display_indent().splitlines():
            yield f"  {plan.with_table_names(line)}"


@contextmanager
def _open_plan(
    job: SqlJob, cache: InputCache, cautious: bool
) -> Iterator[tuple[QueryPlan, Engine]]:
    """Yield the plan and the engine that made it. The engine's files are deleted on exit."""
    listings = list_inputs(job)
    inputs = list(used_inputs(job, listings, cache, cautious=cautious))
    with temporary_folder() as root:
        folders = (root / str(number) for number in count())  # a new one for each engine
        try:
            plan, engine = _plan_with_any_files(job, inputs, folders)
        except ColumnTypeError:
            if cautious:
                raise
            inputs = list(used_inputs(job, listings, cache, cautious=True))
            plan, engine = _plan_with_any_files(job, inputs, folders)
        files = {name: listing.files for name, listing in listings.items()}
        for query_input in inputs:
            files[query_input.name] = list(query_input.files)
        if job.writes_files and job.spec.writing.replaces:
            specs = job.spec.input_specs
            check_replacement(job.spec, [(specs[it.name], it.files) for it in inputs], rows_by_file)
        if not cautious:
            plan = use_stored_partitions(job, plan, files)
        yield plan, engine


def _plan_with_stand_ins(
    job: SqlJob, inputs: Sequence[QueryInput], folders: Iterator[Path]
) -> tuple[QueryPlan, Engine]:
    """Plan with as few files as possible, and if that fails, with other samples."""
    try:
        return _plan_with_chosen_files(job, inputs, folders)
    except (ConfigError, InputError, QueryError) as first_error:
        if isinstance(first_error, ColumnTypeError) or _all_files_are_chosen(inputs):
            raise
        error: LaminarError = first_error

    # The files that the query needs may have other columns or types than the samples.
    for _ in use_stand_ins(inputs):
        chosen_before = [query_input.has_chosen for query_input in inputs]
        try:
            return _plan_with_chosen_files(job, inputs, folders)
        except (ConfigError, InputError, QueryError) as later_error:
            if chosen_before != [query_input.has_chosen for query_input in inputs]:
                error = later_error  # it is about the files that are needed, and not a sample
    raise error


def _plan_with_any_files(
    job: SqlJob, inputs: Sequence[QueryInput], folders: Iterator[Path]
) -> tuple[QueryPlan, Engine]:
    """Plan with few files, or else with all. If they do not help, the first error is raised."""
    try:
        return _plan_with_stand_ins(job, inputs, folders)
    except (ConfigError, InputError, QueryError) as caught:
        if isinstance(caught, ColumnTypeError) or _all_files_are_chosen(inputs):
            raise
        error = caught
    for query_input in inputs:
        query_input.choose_all()  # the other files may have the missing column or type
    try:
        return _plan_with_chosen_files(job, inputs, folders)
    except ColumnTypeError as type_error:
        raise type_error from None
    except (ConfigError, InputError, QueryError):
        raise error from None


def _plan_with_chosen_files(
    job: SqlJob, inputs: Sequence[QueryInput], folders: Iterator[Path]
) -> tuple[QueryPlan, Engine]:
    """Choose the files to read and plan the query, repeating both until the choice is stable."""
    while True:
        sampled_tables = [query_input.table() for query_input in inputs]
        _choose_files(job, inputs, next(folders))
        tables = [query_input.table() for query_input in inputs]
        if not all(map(_have_same_columns, sampled_tables, tables)):
            continue  # the choice assumed the types of the samples

        plan, engine = _plan_with_tables(job, tables, folders)
        if to_convert := _tables_to_convert(plan, engine.memory):
            for index, table in enumerate(tables):
                if table.name in to_convert:
                    tables[index] = replace(table, is_plain=False)
            plan, engine = _plan_with_tables(job, tables, folders)

        # The plan has a later value of now() than the choice had, so it may need further files.
        if uses_clock(job) and _choose_files(job, inputs, next(folders)):
            continue
        return plan, engine


def _have_same_columns(first: Table, second: Table) -> bool:
    return (first.schema, first.from_folders) == (second.schema, second.from_folders)


def _all_files_are_chosen(inputs: Sequence[QueryInput]) -> bool:
    return all(query_input.is_whole for query_input in inputs)


def _choose_files(job: SqlJob, inputs: Sequence[QueryInput], folder: Path) -> bool:
    """Add the files that the query's scans need to ``inputs``. Returns whether any was added."""
    if _all_files_are_chosen(inputs):
        return False
    inputs_by_number = {}
    tables = {}
    for query_input in inputs:
        table = query_input.table()
        inputs_by_number[table.number] = query_input
        # Unless a table is plain, every condition on it stays in the plan as a filter.
        tables[table.number] = replace(table, is_plain=False, is_sample=not query_input.has_chosen)
    engine, compiled = _compile(job, list(tables.values()), folder)
    added_by_scan: list[bool] = []

    def choose_for_scan(scan: Operator, demand: Demand) -> Operator:
        if table := table_of(scan, tables):
            added_by_scan.append(inputs_by_number[table.number].choose(engine, table, demand))
        return scan

    scan_count = 0
    for physical in compiled.plans:
        for subtree in _decode_subtrees(engine, physical):
            map_scans(subtree, choose_for_scan, job.function_names)
        scan_count += len(_TABLE_SCAN.findall(physical.display_indent()))
    if scan_count != len(added_by_scan):  # a scan was not understood
        for query_input in inputs:
            query_input.choose_all()
        return True
    return any(added_by_scan)


def _decode_subtrees(engine: Engine, physical: Any) -> Iterator[Operator]:
    """Decode a physical plan, or else the largest of its subtrees that can be serialized."""
    try:
        return iter([ops.decode(physical.to_bytes(engine.context))])
    except Exception:  # noqa: BLE001 - the plan that is to run reports it
        return chain.from_iterable(_decode_subtrees(engine, child) for child in physical.children())


def _tables_to_convert(plan: QueryPlan, memory: Memory) -> set[str]:
    """The names of the plain Parquet tables that DataFusion cannot scan, so Laminar reads them."""
    names = set()
    if plan.root is None:
        # Scans are redirected to local copies in the serialized plan, which this query lacks.
        for table in plan.tables.values():
            if table.is_plain and not table.is_local_parquet:
                names.add(table.name)
        return names
    for part in plan.single_parts.values():
        names |= _tables_to_convert(part, memory)
    for table, columns in plan.table_scans(plan.root):
        if table.is_plain and not row_groups_fit(table, columns, memory):
            names.add(table.name)
    return names


def _compile(job: SqlJob, tables: Sequence[Table], folder: Path) -> tuple[Engine, Compiled]:
    """Compile the query in a new engine that has the job's functions and these tables."""
    folder.mkdir()
    row_bytes = max((table.plan.layout.row_bytes for table in tables), default=1)
    batch_rows = job.memory.batch_rows(row_bytes)
    # Any plan for several partitions will do: tasks are sized later, by their bytes.
    engine = Engine(folder, job.memory, cores=2, batch_rows=batch_rows, session=job.session)
    _register_functions(engine, job.functions)
    tables_by_name = {}
    for table in tables:
        with engine_errors(f"input {table.name!r}"):
            if table.is_plain:
                write_placeholders(table, engine)
            partitions = engine.partitions if len(table.plan.splits) > 1 else 1
            table.register(engine, [()] * partitions)
        for name in table.names:
            tables_by_name[name] = table
    statements = [*job.views, *split(job.text)]
    try:
        compiled = compile_query(engine, statements, tables_by_name, frozenset(job.function_names))
    except QueryError as error:
        if any(table.plan.texts.depends_on_sample(error) for table in tables):
            raise ColumnTypeError(str(error)) from error
        if (wide_job := job.widened_after(error, is_planning=True)) is None:
            raise
        return _compile(wide_job, tables, folder / "wide")
    return engine, compiled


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
        if function.name in SPARK_FUNCTIONS and not isinstance(function, ScalarUDF):
            engine.context.deregister_udf(function.name)  # DataFusion would prefer the scalar


def _plan_with_tables(
    job: SqlJob, tables: Sequence[Table], folders: Iterator[Path]
) -> tuple[QueryPlan, Engine]:
    """Make a distributed plan if possible, and otherwise a plan for one task."""
    engine, compiled = _compile(job, tables, next(folders))
    notes = [f"input {table.name!r}: {note}" for table in tables for note in table.plan.notes]
    findings = compiled.findings
    notes += findings.notes
    plan = QueryPlan(
        tables={table.number: table for table in tables},
        root=None,
        schema=compiled.schemas[-1],
        batch_rows=engine.batch_rows,
        partitions=1,
        notes=(),
        script=compiled.script,
        session=engine.session,
        declared_types=findings.declared_types,
        doubts=findings.doubts,
        faults=compiled.faults,
        row_bytes=findings.row_bytes + job.session.function_value_bytes,
    )
    pruner = RowGroupPruner(lambda: engine, dict(plan.tables))
    try:
        plan = _distribute(plan, pruner, compiled, job.function_names)
        notes += chain.from_iterable(part.notes for part in plan.single_parts.values())
    except NotDistributableError as error:
        notes.append(f"the query runs in one task, because it has {error}")
        if sort_count := max(map(count_full_sorts, compiled.plans)):
            plan = with_room_for_sorts(plan, job.memory, sort_count)  # the result keeps its types
            engine, compiled = _compile(job, list(plan.tables.values()), next(folders))
            plan = replace(plan, script=compiled.script, faults=compiled.faults)
        if job.functions or compiled.script.calls_helper:
            numbers = range(len(compiled.frames))
            plan = replace(plan, logical=tuple(compiled.logical_plan(n, engine) for n in numbers))
    if findings.passed_columns:
        plan = replace(plan, schema=with_meanings(plan.schema, findings.passed_columns))
    if job.writes_files:
        # This raises if the result cannot be written with the job's output options.
        result_layout(job.spec, empty_batch(physical_schema(plan.schema, ())))
    if job.spec.sort_columns and any(table.plan.texts.doubts for table in tables):
        *views, query, _ = split(f"{job.text}\n; SELECT 1")  # without its semicolon
        keys = ", ".join(map(quoted, job.spec.sort_columns))
        ordered = ";\n".join([*views, f"SELECT * FROM ({query}\n) ORDER BY {keys}"])
        _compile(replace(job, text=ordered), tables, next(folders))  # refuses a doubtful key
    partitions = job.partitions or partition_count(plan, pruner, engine.memory, job.spec.cores)
    return replace(plan, partitions=partitions, notes=tuple(notes)), engine


def _distribute(
    plan: QueryPlan, pruner: RowGroupPruner, compiled: Compiled, functions: Sequence[str]
) -> QueryPlan:
    """Narrow the scans of the physical plans, and cut the plans at their exchanges.

    Raises :class:`NotDistributableError`.
    """
    engine = pruner.engine

    def schema_of(stage: Plan) -> pa.Schema:
        try:
            with engine_errors("a stage that DataFusion refuses"):
                return engine.schema_of(stage)
        except QueryError as error:
            raise NotDistributableError(str(error)) from error

    estimate = Estimator(pruner.estimate)
    plan = replace(plan, tables=pruner.tables)

    def cut_query(physical: Any) -> Plan:
        narrowed = map_scans(_decode_plan(engine, physical), pruner.by_demand, functions)
        tree = cut(
            narrowed,
            schema_of,
            plan.batch_rows,
            estimate,
            is_ordered=physical.partition_count == 1,
            is_result=physical is compiled.plans[-1],
        )
        return keep_top_rows(tree)

    exchanges = {}
    parts = {}
    for number, physical in enumerate(compiled.plans[:-1]):
        try:
            exchange = spread(cut_query(physical), compiled.schemas[number])
            if number in compiled.script.ranked:
                counts_rows = number in compiled.script.counted
                exchange = rank_in_ranges(exchange, schema_of, counts_rows=counts_rows)
        except NotDistributableError as error:
            subtrees = list(_decode_subtrees(engine, physical))
            exchange = single_exchange(subtrees, compiled.schemas[number])
            parts[number] = single_part(plan, engine, compiled, number, functions, error, subtrees)
        exchanges[number] = exchange
        pruner.shared[number] = estimate(exchange)
    root = cut_query(compiled.plans[-1])
    schema = pa.schema(map(pa.Field.with_name, schema_of(root), plan.schema.names))
    for number in compiled.script.counted:
        if not any(part.script.reads(shared_name(number)) for part in parts.values()):
            root, exchanges = inline_shared(number, root, exchanges, schema_of)
    return replace(plan, root=root, schema=schema, shared=exchanges, single_parts=parts)


def _decode_plan(engine: Engine, physical: Any) -> Operator:
    """Decode a physical plan, or raise an error that names the lowest operator at fault."""
    try:
        return ops.decode(physical.to_bytes(engine.context))
    except Exception as error:
        if "pickle" in str(error):
            raise ConfigError(
                f"cannot send a function to the workers: {reason_of(error)}; "
                "create connections, locks and files inside it"
            ) from error
        for child in physical.children():
            _decode_plan(engine, child)
        name = physical.display().partition(":")[0].strip()
        raise NotDistributableError(f"the operator {name}") from error
