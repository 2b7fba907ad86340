"""Finds the input columns whose values a stage may copy into many rows.

One wide value in such a column can fill a whole batch. In any other column it is harmless.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

import pyarrow as pa

from laminar.io.read.file_facts import fixed_bytes
from laminar.query.plan import columns, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import columns_in
from laminar.query.plan.fallibility import type_of
from laminar.query.plan.fields import Kind
from laminar.query.plan.join_types import EXISTENCE_SIDE
from laminar.query.plan.literals import OTHER_TYPE
from laminar.query.plan.operators import BUILD_SIDE, PROBE_SIDE, Expression, Operator, Plan

_Origins: TypeAlias = Sequence[frozenset[str]]
"""For each column of a node, the input columns on whose sizes its own size depends."""

_NO_ORIGIN: Final[frozenset[str]] = frozenset()
_REPEATING: Final = (*ops.JOINS, Kind.UNNEST, Kind.WINDOW, Kind.SCALAR_SUBQUERIES)
_RANKS: Final = ("row_number(", "rank(", "dense_rank(", "ntile(", "count(")


def may_repeat(plan: Plan) -> bool:
    """Whether ``plan`` has an operator that copies a value into many rows."""
    return ops.contains(plan, *_REPEATING)


def repeated_columns(
    plan: Plan, among: set[str], has_frequent_key: Callable[[Operator, int], bool]
) -> set[str]:
    """Return those names ``among`` the input columns that ``plan`` may repeat.

    ``has_frequent_key`` tells whether many rows of one side of a join may have the same key.
    """
    tracer = _Tracer(frozenset(among), has_frequent_key)
    if among and may_repeat(plan):
        tracer.origins(plan)
    return tracer.repeated


def may_be_wide(data_type: pa.DataType) -> bool:
    """Whether a type of a serialized plan has values of any size."""
    return data_type == OTHER_TYPE or fixed_bytes(data_type) is None


class _Tracer:
    """Follows columns from the leaves upwards. Where it cannot, any column may have any origin."""

    def __init__(
        self, names: frozenset[str], has_frequent_key: Callable[[Operator, int], bool]
    ) -> None:
        self._names = names
        self._has_frequent_key = has_frequent_key
        self.repeated: set[str] = set()

    def origins(self, plan: Plan) -> _Origins | None:
        """Add to ``repeated``. Returns None if ``plan`` does not show its columns."""
        if not isinstance(plan, Operator):
            return [self._names & {name} for name in plan.schema.names]
        if plan.kind in ops.FILE_SCANS:
            stored = [self._names & {column.name} for column in columns.file_columns(plan)]
            return [self._computed(value, stored) for _, value in scans.output_columns(plan)]
        inputs = [self.origins(child) for child in plan.inputs]
        if plan.kind is Kind.PROJECTION:
            return [self._computed(value, inputs[0]) for _, value in properties.named_outputs(plan)]
        known = [origins for origins in inputs if origins is not None]
        if len(known) < len(inputs):
            if plan.kind in _REPEATING:
                self.repeated |= self._names
            return None
        return self._passed(plan, known) if known else None

    def _passed(self, plan: Operator, inputs: Sequence[_Origins]) -> _Origins | None:
        if plan.kind in ops.JOINS:
            return self._joined(plan, inputs)
        first = inputs[0]
        if plan.kind is Kind.UNNEST:
            copied = set(range(len(first))) - properties.unnested_positions(plan)
            self.repeated.update(*(first[position] for position in copied))
        elif plan.kind is Kind.SCALAR_SUBQUERIES:
            self.repeated.update(*(origin for subquery in inputs[1:] for origin in subquery))
        elif plan.kind is Kind.WINDOW:
            if not all(name.startswith(_RANKS) for name in properties.window_names(plan)):
                self.repeated.update(*first)
        elif len(inputs) == 1 and plan.kind is not Kind.AGGREGATE:
            return columns.projected(plan, first)
        if (outputs := columns.output_columns(plan)) is None:
            return None
        any_origin = _NO_ORIGIN.union(*(origin for origins in inputs for origin in origins))
        return [any_origin if may_be_wide(column.type) else _NO_ORIGIN for column in outputs]

    def _joined(self, join: Operator, inputs: Sequence[_Origins]) -> _Origins:
        outputs = columns.join_outputs(join, inputs[BUILD_SIDE], inputs[PROBE_SIDE], _NO_ORIGIN)
        paired: set[str] = set()
        if properties.join_type(join) not in EXISTENCE_SIDE:
            paired.update(*outputs)
        if condition := properties.join_condition(join):
            paired.update(*(inputs[side][position] for side, position in condition.sources))
        for side, origins in enumerate(inputs):
            names = paired.intersection(_NO_ORIGIN.union(*origins)) - self.repeated
            if names and self._has_frequent_key(join, 1 - side):
                self.repeated |= names
        return outputs

    def _computed(self, value: Expression, operands: _Origins | None) -> frozenset[str]:
        if operands is None:
            return self._names
        origin = _NO_ORIGIN.union(*(operands[used.position] for used in columns_in(value).columns))
        return origin if origin and may_be_wide(type_of(value, ())) else _NO_ORIGIN
