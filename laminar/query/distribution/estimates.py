"""Estimates which side of a join between two large inputs is smaller, and so should run first.

DataFusion does not multiply the selectivities of the filters along a chain of joins. This module
does, with a fixed selectivity for every filter.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from laminar.query.plan import operators as ops
from laminar.query.plan import properties
from laminar.query.plan.fields import JoinType, Kind
from laminar.query.plan.operators import Operator, Plan

FILTER_SELECTIVITY: Final = 1 / 3
"""The fraction of its rows that any filter is assumed to keep."""

_FILTERING_JOINS: Final = (JoinType.INNER, JoinType.LEFT_SEMI, JoinType.RIGHT_SEMI)
"""Joins whose output shrinks with a filter on either side."""
_KEEPS_ROW_COUNT: Final = (Kind.PROJECTION, Kind.REPARTITION, Kind.COOPERATIVE)


class _Estimate(NamedTuple):
    largest_table_rows: float
    selectivity: float
    """The product of the selectivities of all filters in the plan."""


def has_smaller_probe_side(join: Operator, table_rows: Callable[[Operator], float]) -> bool:
    """Whether the probe side is filtered so much more that it should become the build side.

    ``table_rows`` gives the row count of a scan's table.
    """
    build = _estimate(join.inputs[ops.BUILD_SIDE], table_rows)
    probe = _estimate(join.inputs[ops.PROBE_SIDE], table_rows)
    if build is None or probe is None:
        return False
    if build.largest_table_rows < probe.largest_table_rows:
        return False  # the smaller table remains the build side, since it may be broadcast
    return probe.selectivity < build.selectivity / 4


def _estimate(plan: Plan, table_rows: Callable[[Operator], float]) -> _Estimate | None:
    """Estimate ``plan``; None if the effect of some operator on the row count is unknown."""
    if not isinstance(plan, Operator):
        return None
    if plan.kind in ops.FILE_SCANS:
        return _Estimate(table_rows(plan), selectivity=1.0)
    if plan.kind is Kind.HASH_JOIN:
        if properties.join_type(plan) not in _FILTERING_JOINS:
            return None
    elif plan.kind is not Kind.FILTER and plan.kind not in _KEEPS_ROW_COUNT:
        return None
    largest_table_rows = 0.0
    selectivity = FILTER_SELECTIVITY if plan.kind is Kind.FILTER else 1.0
    for child in plan.inputs:
        estimate = _estimate(child, table_rows)
        if estimate is None:
            return None
        largest_table_rows = max(largest_table_rows, estimate.largest_table_rows)
        selectivity *= estimate.selectivity
    return _Estimate(largest_table_rows, selectivity)
