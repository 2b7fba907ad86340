"""Uses the keys of a build side to drop rows of the probe side early."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from laminar.query.plan import building, expressions, properties
from laminar.query.plan import operators as ops
from laminar.query.plan.columns import source
from laminar.query.plan.fields import JoinType, Kind
from laminar.query.plan.operators import Exchange, Expression, Operator, Plan, Read

MATCHED_PROBE_ROWS_ONLY: Final = (
    JoinType.INNER,
    JoinType.LEFT,
    JoinType.LEFT_SEMI,
    JoinType.LEFT_ANTI,
    JoinType.LEFT_MARK,
    JoinType.RIGHT_SEMI,
)
"""Joins whose output does not depend on probe rows without a match."""


def can_filter(join: Operator, build: Plan) -> bool:
    """Whether the keys may filter the probe side, and are likely to lack some of its keys."""
    return properties.join_type(join) in MATCHED_PROBE_ROWS_ONLY and (
        has_key_filter(build) or ops.contains(build, Kind.FILTER)
    )


def has_key_filter(plan: Plan) -> bool:
    """Whether the keys of another join filter ``plan``, whose own exchanges are not planned yet."""
    return any(
        isinstance(node, Read) or (isinstance(node, Exchange) and node.filters)
        for node in ops.walk(plan, across=True)
    )


def with_filters(probe: Plan, filtered: Callable[[Exchange], Exchange]) -> Plan:
    """Filter the rows of each exchange that partitions ``probe``.

    The join is right for any hash function, so a row of such an exchange can affect only probe rows
    with its own key, whatever operators lie between them.
    """
    if isinstance(probe, Operator):
        return probe.over(*(with_filters(one, filtered) for one in probe.inputs))
    return filtered(probe) if isinstance(probe, Exchange) and probe.keys else probe


@dataclass(frozen=True, slots=True)
class KeyFilter:
    """Semi joins. ``keys`` are the build keys of ``join``, in the broadcast ``rows``."""

    join: Operator
    rows: Read
    keys: Sequence[Expression]

    def before(self, exchange: Exchange) -> Exchange:
        """Filter the rows of an exchange with the same keys."""
        return replace(exchange, input=self._lowest(exchange.input, exchange.keys)[0])

    def before_other_joins(self, probe: Exchange) -> Exchange | None:
        """Filter a build side within ``probe`` that supplies the keys; it then filters in turn."""
        filtered, is_build_side = self._lowest(probe.input, probe.keys)
        return replace(probe, input=filtered) if is_build_side else None

    def _lowest(self, plan: Plan, keys: Sequence[Expression]) -> tuple[Plan, bool]:
        """``plan`` with the semi join as low as possible, and whether that is in a build side."""
        found = [column and source(plan, column) for column in map(expressions.as_column, keys)]
        sides = {it[0] if it else None for it in found}
        side = sides.pop() if len(sides) == 1 else None
        if side is None or isinstance(plan, Read) or _is_scan(plan):
            pairs = zip(self.keys, keys, strict=True)
            return building.semi_join(self.join, self.rows, plan, pairs), False
        columns = [expressions.column(*it[1]) for it in found if it]
        below = plan.input if isinstance(plan, Exchange) else plan.inputs[side]
        if isinstance(below, Read) or (isinstance(plan, Exchange) and not _has_room(below)):
            return building.semi_join(
                self.join, self.rows, plan, zip(self.keys, keys, strict=True)
            ), False
        filtered, is_build_side = self._lowest(below, columns)
        if isinstance(plan, Exchange):
            return replace(plan, input=filtered), is_build_side
        inputs = [filtered if index == side else one for index, one in enumerate(plan.inputs)]
        return plan.over(*inputs), is_build_side or (plan.kind is Kind.HASH_JOIN and side == 0)


def _is_scan(plan: Plan) -> bool:
    """Its own filter is cheaper than a join, and comes first."""
    if isinstance(plan, Operator) and plan.kind is Kind.FILTER:
        return _is_scan(plan.inputs[0])
    return isinstance(plan, Operator) and not plan.inputs


def _has_room(stage: Plan) -> bool:
    return ops.depth(stage) < ops.DEPTH_MAX // 2
