"""Skips the parts of an input, files or row groups, that cannot have rows which a scan needs.

The statistics of all parts form a small table, on which DataFusion evaluates the ``predicates`` for
the scan's conditions. For ``x = 5``::

    part   low(x)   high(x)   may match
    0      1        4         no
    1      3        9         yes
    2      null     null      yes: nothing is known
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa

from laminar.errors import QueryError
from laminar.io.read.where.bounds import ALL_NULL, Known, bounds_of
from laminar.query.distribution.demands import Demand
from laminar.query.engine import Engine
from laminar.query.engine_errors import engine_errors
from laminar.query.inputs.predicates import LIST_VALUES_MAX, PredicateBuilder
from laminar.query.inputs.store import write_arrow
from laminar.query.inputs.tables import Table
from laminar.query.plan import building, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import UNKNOWN, as_column, binary, columns_in
from laminar.query.plan.literals import Value, values_of
from laminar.query.worker.key_values import KeyValues


class Pruning(NamedTuple):
    """The result of testing conditions on the parts of a table."""

    may_match: list[bool]
    """For each part, whether it may have a row that passes."""
    is_exact: bool
    """Whether all rows of the matching parts pass, so that their row counts can satisfy a limit."""


def prune(engine: Engine, table: Table, demand: Demand, parts: Sequence[Known]) -> Pruning:
    """Test the conditions of ``demand`` on the statistics and partition values of ``parts``."""
    found = _statistics_of(engine, table, demand.columns, parts)
    if found is None:
        return Pruning([True] * len(parts), is_exact=not demand.conditions)
    builder, statistics = found
    is_exact = all(map(builder.is_exact, demand.conditions))
    predicates = map(builder.predicate, demand.conditions)
    known_predicates = [predicate for predicate in predicates if predicate != UNKNOWN]
    may_match = np.ones(len(parts), np.bool_)
    if known_predicates:
        scan = _write_statistics(engine, statistics)
        starts = range(0, len(known_predicates), LIST_VALUES_MAX)
        pending = [known_predicates[start:][:LIST_VALUES_MAX] for start in starts]
        while pending:  # all at once, and after an error one by one
            group = pending.pop()
            try:
                outcomes = _evaluate(engine, scan, binary("And", *group))
            except QueryError:  # if a row causes this error too, the query reports it
                is_exact = False
                pending += [[predicate] for predicate in group if len(group) > 1]
            else:
                may_match &= [outcome is not False for outcome in outcomes]
    return Pruning(may_match.tolist(), is_exact)


def _statistics_of(
    engine: Engine, table: Table, columns: Collection[str], parts: Sequence[Known]
) -> tuple[PredicateBuilder, list[pa.Array[Any]]] | None:
    """Return the columns of the table of statistics, and the builder of expressions on them."""
    fields = {field.name: field for field in table.schema if field.name in columns}
    if not parts or not columns or len(fields) < len(columns):
        return None
    scanned_schema = table.scanned_schema(engine)
    types = {}
    constant_columns = []
    statistics: list[pa.Array[Any]] = []
    for name, field in fields.items():
        bounds = bounds_of(field, parts)
        types[name] = scanned_schema.field(name).type
        if pa.types.is_nested(field.type):  # Arrow refuses a null struct with required fields
            statistics += [pa.nulls(len(parts))] * 2
        else:
            statistics += [bounds.low.cast(types[name]), bounds.high.cast(types[name])]
        has_values = [ranges.get(name) is not ALL_NULL for ranges, _ in parts]
        statistics += [bounds.nulls, pa.array(has_values, pa.bool_())]
        if bounds.is_constant:
            constant_columns.append(name)
    return PredicateBuilder(types, constant_columns), statistics


class KeyBounds(NamedTuple):
    """The lowest and the highest value of an expression in a part. None is an unknown bound."""

    low: Value = None
    high: Value = None
    is_null: bool = False
    """Whether the expression is null in all rows."""

    def may_have(self, values: KeyValues) -> bool:
        """Whether the part may have one of ``values``, other than null."""
        if self.low is None or self.high is None:
            return not self.is_null and values.listed != ()
        return values.overlaps(self.low, self.high)


def key_bounds(
    engine: Engine, table: Table, key: ops.Expression, parts: Sequence[Known]
) -> list[KeyBounds]:
    """Compute the bounds of ``key`` in each of ``parts``."""
    unknown = [KeyBounds()] * len(parts)
    found = _statistics_of(engine, table, columns_in(key).names, parts)
    if found is None or (bounds := found[0].bounds(key)) is None:
        return unknown
    builder, statistics = found
    if as_column(key) is not None:
        lows, highs = map(values_of, statistics[:2])
    else:
        scan = _write_statistics(engine, statistics)
        try:
            lows, highs = (_evaluate(engine, scan, bound) for bound in bounds)
        except QueryError:  # if a row causes this error too, the query reports it
            return unknown
    is_exact = builder.is_exact(key)
    return [
        KeyBounds(low, high, is_exact and low is None)
        for low, high in zip(lows, highs, strict=True)
    ]


def _write_statistics(engine: Engine, arrays: list[pa.Array[Any]]) -> ops.Operator:
    """Write the table of statistics to the engine's store, and return a scan of it."""
    names = [str(position) for position in range(len(arrays))]
    batch = pa.record_batch(arrays, names)
    write_arrow(engine.folder / "bounds.arrow", batch.schema, [batch])
    return scans.arrow_scan(engine.encoded_schema(batch.schema), ["bounds.arrow"])


def _evaluate(engine: Engine, scan: ops.Operator, value: ops.Expression) -> list[Value]:
    """Compute ``value`` for each row of ``scan``."""
    outcomes = []
    with engine_errors("a filter"):
        plan = engine.load(ops.encode(building.project(scan, [("value", value)])))
        for batch in engine.execute(plan, 0):
            outcomes += values_of(batch[0])
    return outcomes
