"""Has DataFusion plan the user's text or, where that would be wrong or fails, its correction."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

import pyarrow as pa

from laminar.errors import QueryError
from laminar.io.schema import physical_schema
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.binding.macros import DEFINITIONS
from laminar.query.corrections.faults import Fault, UncheckedError
from laminar.query.corrections.rewriting import Rewritten, rewrite
from laminar.query.engine import Engine, engine_errors, reason_of
from laminar.query.inputs.tables import Table, register_shared
from laminar.query.positions import check_supported, with_position
from laminar.query.remedies import with_remedy
from laminar.query.script import Script
from laminar.query.statements import described_query, listing

_CORRECTABLE: Final = (
    "does not support logical expression",
    "Correlated",
    "null_aware anti join",
    "Unsupported JOIN",
    "Internal error",
    "FETCH clause",
    "require unique expression names",
)


@dataclass(frozen=True, slots=True)
class Compiled:
    """A data frame, physical plan and schema for each shared query, and then for the result."""

    script: Script
    frames: Sequence[Any]
    plans: Sequence[Any]
    schemas: Sequence[pa.Schema]
    faults: frozenset[Fault] | None = None
    """None if ``script`` is the user's text."""
    notes: tuple[str, ...] = ()


class _PlanningError(Exception):
    """DataFusion's reason for refusing ``statement``."""

    def __init__(self, statement: str, error: BaseException) -> None:
        super().__init__(reason_of(error))
        self.statement = statement


def compile_query(
    engine: Engine,
    statements: Sequence[str],
    tables: Mapping[str, Table],
    user_functions: frozenset[str],
) -> Compiled:
    """``statements`` are views, then the query. Raises :class:`~laminar.errors.QueryError`."""
    *views, query = statements
    check_supported(query)
    if (described := described_query(query)) is not None:
        compiled = compile_query(engine, [*views, described], tables, user_functions)
        return _description(engine, compiled)
    rewritten, obstacle, failure = None, "", None
    try:
        rewritten = rewrite(statements, engine, tables, user_functions)
        faults = rewritten.faults
    except UncheckedError as error:
        obstacle, faults = str(error), error.faults
    original = Script(query, views=tuple(views))
    names: list[str] = []
    try:
        names = _bound(engine, original).schema().names
        if not faults:
            return _with_note(_compiled(engine, original), obstacle)
    except _PlanningError as error:
        failure = error
    try:
        if rewritten is not None:
            return _named(_compiled(engine, rewritten.script), rewritten, names)
    except _PlanningError as error:
        obstacle = str(error)
    try:
        if failure is None:
            _compiled(engine, original)  # its error has a position
    except _PlanningError as error:
        failure = error
    if failure is not None:
        raise _invalid(engine, failure, obstacle, faults) from failure
    wrong = "; ".join(fault.value for fault in Fault if fault in faults)
    raise QueryError(f"invalid query: {obstacle} (DataFusion alone could be wrong about {wrong})")


def _description(engine: Engine, described: Compiled) -> Compiled:
    """The result of ``DESCRIBE``. DataFusion's own would have the types before the corrections."""
    catalog = Catalog(engine, {}, frozenset(), "")
    fields = zip(
        physical_schema(described.schemas[-1], ()), described.frames[-1].schema(), strict=True
    )
    rows = [
        (field.name, catalog.name_of(field.type), "YES" if planned.nullable else "NO")
        for field, planned in fields
    ]
    return _compiled(engine, Script(listing(["column_name", "data_type", "is_nullable"], rows)))


def _bound(engine: Engine, script: Script) -> Any:
    statement = ""
    try:
        with engine_errors(""):
            for statement in script.views:
                engine.create_view(statement)
            return engine.query(statement := script.text)
    except QueryError as error:
        raise _PlanningError(statement, error.__cause__ or error) from error


def _compiled(engine: Engine, script: Script) -> Compiled:
    """The views of the script exist already."""
    frames, plans, schemas = [], [], []
    for number, text in enumerate([*script.shared, script.text]):
        try:
            with engine_errors(""):
                frames.append(engine.query(text))
                plans.append(frames[-1].execution_plan())
                schemas.append(engine.result_schema(frames[-1]))
        except QueryError as error:
            raise _PlanningError(text, error.__cause__ or error) from error
        if number < len(script.shared):
            register_shared(engine, number, schemas[-1], [[], []])
    return Compiled(script, frames, plans, schemas)


def _with_note(compiled: Compiled, obstacle: str) -> Compiled:
    if not len(compiled.schemas[-1]):  # DataFusion accepts `FROM t` without SELECT
        raise QueryError("invalid query: it selects no column; start it with SELECT *")
    note = f"the query runs without the corrections of DataFusion's known faults: {obstacle}"
    return replace(compiled, notes=(note,) * bool(obstacle))


def _named(compiled: Compiled, rewritten: Rewritten, original: Sequence[str]) -> Compiled:
    """The columns have the names that DataFusion gives those of the user's text."""
    names, others = rewritten.names, list(original)
    if len(others) != len(names) or Fault.USING in rewritten.faults:
        for name in filter(None, names):
            if name in others:
                others.remove(name)
        spare = iter(others if len(others) == names.count(None) else ())
        others = [name or next(spare, f"column{n}") for n, name in enumerate(names, 1)]
    schema = pa.schema(map(pa.Field.with_name, compiled.schemas[-1], others))
    return replace(compiled, schemas=[*compiled.schemas[:-1], schema], faults=rewritten.faults)


def _invalid(
    engine: Engine, failure: _PlanningError, obstacle: str, faults: frozenset[Fault]
) -> QueryError:
    def reason_for(changed: str) -> str:
        try:
            engine.query(changed).execution_plan()
        except Exception as error:  # noqa: BLE001 - DataFusion has no exception classes
            return reason_of(error)
        return ""

    reason = str(failure)
    if Fault.FUNCTION in faults or any(text in reason for text in _CORRECTABLE):
        reason = obstacle or reason  # the correction has that construct
    context = engine.context
    functions = {*context.udfs(), *context.udafs(), *context.udwfs(), *DEFINITIONS}
    placed = with_position(failure.statement, reason, reason_for)
    return QueryError(f"invalid query: {with_remedy(placed, functions)}")
