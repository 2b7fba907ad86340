"""Guesses which side of a join between two large inputs is the smaller, and so should run first."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, NamedTuple

from laminar.query.plan import operators as ops
from laminar.query.plan import properties
from laminar.query.plan.fields import JoinType, Kind
from laminar.query.plan.operators import Operator, Plan

FILTER_SHARE: Final = 1 / 3
"""The share of its rows that any filter is taken to keep."""

_NARROWING: Final = (JoinType.INNER, JoinType.LEFT_SEMI, JoinType.RIGHT_SEMI)
_PASSING: Final = (Kind.PROJECTION, Kind.REPARTITION, Kind.COOPERATIVE)


class _Estimate(NamedTuple):
    largest_rows: float
    """Those of the largest table below."""
    share: float


def has_smaller_probe_side(join: Operator, table_rows: Callable[[Operator], float]) -> bool:
    """DataFusion does not multiply the filters along a chain of joins.

    A build side that is the smaller table stays, since it may be broadcast.
    """

    def estimate(plan: Plan) -> _Estimate | None:
        if not isinstance(plan, Operator):
            return None
        if plan.kind in ops.FILE_SCANS:
            return _Estimate(table_rows(plan), 1.0)
        is_join = plan.kind is Kind.HASH_JOIN and properties.join_type(plan) in _NARROWING
        if not (is_join or plan.kind is Kind.FILTER or plan.kind in _PASSING):
            return None
        inputs = [found for one in plan.inputs if (found := estimate(one))]
        if len(inputs) < len(plan.inputs):
            return None
        own = FILTER_SHARE if plan.kind is Kind.FILTER else 1.0
        return _Estimate(
            max(it.largest_rows for it in inputs), own * math.prod(it.share for it in inputs)
        )

    build, probe = map(estimate, join.inputs)
    if build is None or probe is None or build.largest_rows < probe.largest_rows:
        return False
    return probe.share < build.share / 4
