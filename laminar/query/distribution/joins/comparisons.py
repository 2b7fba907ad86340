"""Joins on inequalities: the bounds that they imply, and the pairs of rows that they must try."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import permutations
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.query.distribution.estimation.model import joined
from laminar.query.distribution.steps import QueryContext
from laminar.query.plan import columns, expressions, properties
from laminar.query.plan.expressions import MIRRORED, UNKNOWN, Column, Parsed
from laminar.query.plan.fallibility import can_fail, type_of
from laminar.query.plan.literals import has_literals
from laminar.query.plan.operators import BUILD_SIDE, PROBE_SIDE, Expression, Operator
from laminar.query.worker.key_values import KeyValues

PAIRS_MAX: Final = 10**9
"""DataFusion needs ten seconds to a minute of CPU time to test this many pairs of rows."""

PAIRS_PER_ROW_MAX: Final = 100


class Comparison(NamedTuple):
    """A part of a join's condition: ``probe_value <operator> build_value``."""

    probe_value: Expression
    operator: str
    build_value: Expression
    type: pa.DataType

    def allowed(self, build_values: KeyValues) -> KeyValues:
        """The values that a probe row with a partner can have."""
        if self.operator == "Eq" or build_values.low is None:
            return build_values
        if self.operator.startswith("Lt"):
            return KeyValues(None, high=build_values.high)
        return KeyValues(None, low=build_values.low)


def comparisons_of(query: QueryContext, join: Operator) -> Iterator[Comparison]:
    """Yield the comparisons between the sides that a join's condition requires."""
    condition = properties.join_condition(join)
    if condition is None:
        return
    sides = [columns.output_columns(child) for child in join.inputs]
    build_types = columns.output_types(join.inputs[BUILD_SIDE])

    def on_side(value: Expression, wanted_side: int) -> Expression:
        def source_of(column: Column) -> Expression:
            side, position = condition.sources[column.position]
            outputs = sides[side]
            if side != wanted_side or outputs is None:
                return UNKNOWN
            return expressions.column(outputs[position].name, position)

        return expressions.substitute_columns(value, source_of, query.functions)

    for part in map(Parsed.of, expressions.conjuncts(condition.expression)):
        if part.operator not in MIRRORED or len(part.operands) != 2:
            continue
        operators = part.operator, MIRRORED[part.operator]
        for operator, (left, right) in zip(operators, permutations(part.operands), strict=True):
            probe_value, build_value = on_side(left, PROBE_SIDE), on_side(right, BUILD_SIDE)
            value_type = type_of(build_value, build_types)
            is_known = expressions.columns_in(probe_value).determines_value
            if is_known and has_literals(value_type) and not can_fail(build_value, build_types):
                yield Comparison(probe_value, operator, build_value, value_type)


def warn_of_many_pairs(query: QueryContext, join: Operator) -> None:
    """Add a warning if a join will test its condition on very many pairs of rows."""
    if properties.join_condition(join) is None:
        return
    build, probe = map(query.estimate, join.inputs)
    pairs = joined(build, probe, query.estimate.key_pairs(join)).rows
    if pairs > max(PAIRS_MAX, PAIRS_PER_ROW_MAX * (build.rows + probe.rows)):
        query.warnings.append(
            f"a join of about {build.rows:,.0f} and {probe.rows:,.0f} rows will test its condition "
            f"on about {pairs:.0e} pairs: add an equality that few rows share, or use "
            'map_partitions as in "Range and as-of joins" in the guide to joins'
        )
