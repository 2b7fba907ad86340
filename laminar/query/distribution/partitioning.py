"""Recognizes rows that are already partitioned by a key, and so need no exchange."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from laminar.query.plan import columns, expressions, properties
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import PROBE_SIDE, Expression, Operator, Plan

_CHANGES_PARTITIONS: Final = (Kind.UNION, Kind.COALESCE_PARTITIONS, Kind.SORT_PRESERVING_MERGE)


def is_partitioned_by(plan: Plan, keys: Sequence[Expression]) -> bool:
    """Whether each row of ``plan`` is where a hash exchange by ``keys`` would put it."""
    if expressions.UNKNOWN in keys:
        return False
    if not isinstance(plan, Operator):
        return plan.distribution == "hash" and columns.trace(plan, 0, plan.keys) == list(keys)
    if plan.kind in ops.FILE_SCANS:
        sources = map(expressions.as_column, columns.trace(plan, 0, keys))
        return tuple(source and source.name for source in sources) == plan.partitioned_by
    if plan.kind in _CHANGES_PARTITIONS:
        return False
    shares_build_side = plan.kind in ops.JOINS and not properties.is_partitioned_join(plan)
    indexes = [PROBE_SIDE] if shares_build_side else range(len(plan.inputs))
    return any(
        is_partitioned_by(plan.inputs[index], columns.trace(plan, index, keys)) for index in indexes
    )


def find_outputs(plan: Plan, side: int, keys: Sequence[Expression]) -> list[Expression | None]:
    """For each of the ``keys`` of an input of ``plan``, find an output column with its value."""
    names = [column.name for column in columns.output_columns(plan) or ()]
    outputs = [value for _, value in expressions.identity_projection(names)]
    by_source = dict(zip(columns.trace(plan, side, outputs), outputs, strict=True))
    return [by_source.get(key) for key in keys]
