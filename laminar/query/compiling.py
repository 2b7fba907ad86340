"""Compiles SQL text into DataFusion's physical plans.

There are two candidates: the user's text, and its rewrite by :mod:`laminar.query.corrections`. The
rewrite is used if the user's text would meet a known fault of DataFusion, or cannot be planned.
Column names and error positions still come from the user's text wherever possible. A query that
the corrections cannot analyse is refused.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any, Final

import pyarrow as pa

from laminar.errors import QueryError
from laminar.io.schema import physical_schema
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.binding.macros import DEFINITIONS
from laminar.query.corrections.faults import COST_FAULTS, Fault, UncheckedError
from laminar.query.corrections.rewriting import Findings, Rewritten, rewrite
from laminar.query.engine import Engine
from laminar.query.engine_errors import engine_errors, is_time_out_of_range, reason_of
from laminar.query.inputs.store import register_shared
from laminar.query.inputs.tables import Table
from laminar.query.positions import with_position
from laminar.query.remedies import with_remedy
from laminar.query.script import Script
from laminar.query.statements import described_query, refuse_explain, values_query

_CORRECTABLE_ERRORS: Final = (
    "does not support logical expression",
    "Correlated",
    "null_aware anti join",
    "Unsupported JOIN",
    "Internal error",
    "FETCH clause",
    "require unique expression names",
    # See ``binding.conversions``.
    *("FixedSizeBinary(16)", "Time32(", "Time64(", "temporal operation", "error parsing time"),
)
"""Parts of DataFusion's errors for constructs that the rewrite supports."""


@dataclass(frozen=True, slots=True)
class Compiled:
    """A planned script. Each sequence has an entry per shared query, then one for the result."""

    script: Script
    frames: Sequence[Any]
    """DataFusion's data frames, which hold the logical plans."""
    plans: Sequence[Any]
    """DataFusion's physical plans."""
    schemas: Sequence[pa.Schema]
    faults: frozenset[Fault] | None = None
    """The faults that ``script`` corrects, or None if it is the user's text."""
    findings: Findings = Findings()  # noqa: RUF009 - immutable

    def logical_plan(self, number: int, engine: Engine) -> bytes:
        """Serialize a query with the user's functions, which cannot be serialized on their own."""
        with engine_errors("cannot send the query and its functions to a worker"):
            return bytes(self.frames[number].logical_plan().to_bytes(engine.context))


class _PlanningError(Exception):
    """DataFusion's reason for refusing ``statement``."""

    def __init__(self, statement: str, error: BaseException) -> None:
        super().__init__(reason_of(error))
        self.statement = statement


@contextmanager
def _planning(statement: str) -> Iterator[None]:
    try:
        with engine_errors(""):
            yield
    except QueryError as error:
        raise _PlanningError(statement, error.__cause__ or error) from error


def compile_query(
    engine: Engine,
    statements: Sequence[str],
    tables: Mapping[str, Table],
    user_functions: frozenset[str],
) -> Compiled:
    """Plan the last of ``statements``; the earlier ones create views.

    Raises :class:`~laminar.errors.QueryError` if the query is invalid, cannot be analysed, or needs
    a correction that cannot be made.
    """
    *views, query = statements
    refuse_explain(query)
    if (described := described_query(query)) is not None:
        compiled = compile_query(engine, [*views, described], tables, user_functions)
        return _compile_describe(engine, compiled)

    rewritten = None
    rewrite_error = ""
    try:
        rewritten = rewrite(statements, engine, tables, user_functions)
        faults = rewritten.faults
    except UncheckedError as error:
        rewrite_error = str(error)
        faults = error.faults

    original = Script(query, views=tuple(views))
    original_names: list[str] = []
    original_error = None
    try:
        frame = _bind_script(engine, original)
        original_names = frame.schema().names
        if rewritten is not None and not faults:
            return replace(_compile_script(engine, original, frame), findings=rewritten.findings)
    except _PlanningError as error:
        original_error = error

    if rewritten is not None:
        try:
            return _compile_rewritten(engine, rewritten, original_names)
        except _PlanningError as error:
            rewrite_error = str(error)

    # Neither text can run. An error in the user's own is more useful, because it has a position.
    if original_error is None:
        try:
            compiled = _compile_script(engine, original)
            if rewritten is not None and faults <= COST_FAULTS:
                return replace(compiled, findings=rewritten.findings)
        except _PlanningError as error:
            original_error = error
    if original_error is not None:
        raise _query_error(engine, original_error, rewrite_error, faults) from original_error
    if rewritten is None:
        reason = with_remedy(rewrite_error, ())
        remedy = "" if "; " in reason else "; write it in another way"
        raise QueryError(f"invalid query: Laminar cannot check its result: {reason}{remedy}")
    risks = "; ".join(fault.value for fault in Fault if fault in faults)
    raise QueryError(
        f"invalid query: {rewrite_error} (DataFusion alone could be wrong about {risks})"
    )


def _compile_describe(engine: Engine, described: Compiled) -> Compiled:
    """Plan the result of ``DESCRIBE``. DataFusion's own would show the uncorrected types."""
    catalog = Catalog(engine, {}, frozenset(), "")
    result_schema = physical_schema(described.schemas[-1], ())
    logical_schema = described.frames[-1].schema()
    rows = []
    for column, logical_field in zip(result_schema, logical_schema, strict=True):
        is_nullable = "YES" if logical_field.nullable else "NO"
        rows.append((column.name, catalog.type_name(column.type), is_nullable))
    text = values_query(["column_name", "data_type", "is_nullable"], rows)
    return _compile_script(engine, Script(text))


def _bind_script(engine: Engine, script: Script) -> Any:
    """Create the script's views, and return the data frame of its query."""
    for statement in script.views:
        with _planning(statement):
            engine.create_view(statement)
    with _planning(script.text):
        return engine.query(script.text)


def _compile_script(engine: Engine, script: Script, bound: Any = None) -> Compiled:
    """Plan each query of a script whose views already exist.

    ``bound`` is the data frame of its only query, if there is one: binding thousands of columns
    again would take DataFusion quadratic time.
    """
    frames, plans, schemas = [], [], []
    for number, text in enumerate(script.queries):
        with _planning(text):
            frame = engine.query(text) if bound is None else bound
            frames.append(frame)
            plans.append(frame.execution_plan())
            schemas.append(engine.result_schema(frame))
        if number < len(script.shared):
            # Later queries are planned against a placeholder with two empty partitions.
            register_shared(engine, number, schemas[-1], [[], []])
    return Compiled(script, frames, plans, schemas)


def _compile_rewritten(
    engine: Engine, rewritten: Rewritten, original_names: Sequence[str]
) -> Compiled:
    """Plan the rewrite, and name its columns as DataFusion names those of the user's text."""
    for table, schema in rewritten.narrowed_tables:
        table.register_parquet(engine, schema)
    compiled = _compile_script(engine, rewritten.script)
    names = original_names
    if len(original_names) != len(rewritten.names) or Fault.USING in rewritten.faults:
        names = _merge_names(rewritten.names, original_names)
    *shared_schemas, result_schema = compiled.schemas
    result_schema = pa.schema(map(pa.Field.with_name, result_schema, names))
    schemas = [*shared_schemas, result_schema]
    return replace(compiled, schemas=schemas, faults=rewritten.faults, findings=rewritten.findings)


def _merge_names(rewritten_names: Sequence[str | None], original_names: Sequence[str]) -> list[str]:
    """Name the result's columns when those of the two texts cannot be matched by position.

    The rewrite has None for an expression without an alias. Such columns take the original names
    that are left over, if there is exactly one for each, and otherwise names like ``column3``.
    """
    leftover = list(original_names)
    for name in rewritten_names:
        if name and name in leftover:
            leftover.remove(name)
    if len(leftover) != rewritten_names.count(None):
        leftover = []
    spare_names = iter(leftover)
    names = []
    for position, name in enumerate(rewritten_names, 1):
        names.append(name or next(spare_names, f"column{position}"))
    return names


def _query_error(
    engine: Engine, original_error: _PlanningError, rewrite_error: str, faults: frozenset[Fault]
) -> QueryError:
    """Build the error for an invalid query, with a position and a remedy."""

    def planning_error_of(text: str) -> str:
        try:
            engine.query(text).execution_plan()
        except Exception as error:  # noqa: BLE001 - DataFusion has no exception classes
            return reason_of(error)
        return ""

    reason = str(original_error)
    is_correctable = Fault.FUNCTION in faults or any(text in reason for text in _CORRECTABLE_ERRORS)
    has_time_error = is_time_out_of_range(reason) or is_time_out_of_range(rewrite_error)
    if (is_correctable or has_time_error) and rewrite_error:
        # Laminar supports what DataFusion has refused, so the cause is what stopped the rewrite.
        reason = rewrite_error
    context = engine.context
    functions = {*context.udfs(), *context.udafs(), *context.udwfs(), *DEFINITIONS}
    reason = with_position(original_error.statement, reason, planning_error_of)
    return QueryError(f"invalid query: {with_remedy(reason, functions)}")
