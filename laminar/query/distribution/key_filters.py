"""Runtime filters: the keys of a join's build side drop probe rows before they are shuffled.

A small build side is broadcast to a semi join, which is pushed as far down as possible::

    HashJoin(LEFT, k)               HashJoin(LEFT, k)
      Read(stage 1, hash)             Read(stage 1, hash)
      Exchange(hash k)        ->      Exchange(hash k)
        Projection                      Projection
          Scan                            HashJoin(RIGHT_SEMI, k)
                                            Read(stage 1, broadcast)
                                            Scan

A larger build side becomes a Bloom filter, which the probe side's exchanges apply.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from laminar.query.plan import building, expressions, properties
from laminar.query.plan import operators as ops
from laminar.query.plan.columns import trace_columns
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
    """Whether filtering the probe side by the build keys is correct, and likely to drop rows."""
    if properties.join_type(join) not in MATCHED_PROBE_ROWS_ONLY:
        return False
    return has_key_filter(build) or ops.contains(build, Kind.FILTER)


def has_key_filter(plan: Plan) -> bool:
    """Whether the keys of another join filter ``plan``, whose own exchanges are not planned yet."""
    for node in ops.walk(plan, across=True):
        if isinstance(node, Read):  # so far, only a semi join can have added a read
            return True
        if isinstance(node, Exchange) and node.filters:
            return True
    return False


def filter_exchanges(probe: Plan, add_filter: Callable[[Exchange], Exchange]) -> Plan:
    """Apply ``add_filter`` to each hash exchange that partitions ``probe``.

    The join is correct for any hash function, so a row of such an exchange can affect only probe
    rows with its own key, whatever operators lie between the exchange and the join.
    """
    if isinstance(probe, Operator):
        inputs = [filter_exchanges(child, add_filter) for child in probe.inputs]
        return probe.with_inputs(*inputs)
    if isinstance(probe, Exchange) and probe.keys:
        return add_filter(probe)
    return probe


def with_bloom_filter(probe: Plan, bloom_stage: int) -> Plan:
    """Make the exchanges of ``probe`` apply the Bloom filter that ``bloom_stage`` builds."""

    def add_filter(exchange: Exchange) -> Exchange:
        return replace(exchange, filters=(*exchange.filters, bloom_stage))

    return filter_exchanges(probe, add_filter)


@dataclass(frozen=True, slots=True)
class KeyFilter:
    """Inserts semi joins with the broadcast build side of ``join``."""

    join: Operator
    build: Read
    build_keys: Sequence[Expression]

    def filter_exchange(self, exchange: Exchange) -> Exchange:
        """Filter the input of an exchange that partitions by the join's key."""
        filtered, _ = self._push_down(exchange.input, exchange.keys)
        return replace(exchange, input=filtered)

    def filter_nested_build_side(self, probe: Exchange) -> Exchange | None:
        """Filter the build side of a join inside ``probe``, which can then filter in turn.

        Returns None if the keys do not come from such a build side.
        """
        filtered, is_in_build_side = self._push_down(probe.input, probe.keys)
        if not is_in_build_side:
            return None
        return replace(probe, input=filtered)

    def _push_down(self, plan: Plan, keys: Sequence[Expression]) -> tuple[Plan, bool]:
        """Insert a semi join on ``keys`` as low in ``plan`` as possible.

        Also returns whether the semi join ended up in the build side of another join.
        """
        origin = trace_columns(plan, map(expressions.as_column, keys))
        # The scan's own filter is cheaper than a join, and so comes first.
        if origin is None or isinstance(plan, Read) or _is_scan_with_filters(plan):
            return self._semi_join(plan, keys), False
        child = plan.input if isinstance(plan, Exchange) else plan.inputs[origin.input_index]
        enters_deep_stage = isinstance(plan, Exchange) and ops.depth(child) >= ops.DEPTH_MAX // 2
        if isinstance(child, Read) or enters_deep_stage:
            return self._semi_join(plan, keys), False

        child_keys = [expressions.column(*column) for column in origin.columns]
        filtered, is_in_build_side = self._push_down(child, child_keys)
        if isinstance(plan, Exchange):
            return replace(plan, input=filtered), is_in_build_side
        if plan.kind is Kind.HASH_JOIN and origin.input_index == ops.BUILD_SIDE:
            is_in_build_side = True
        inputs = list(plan.inputs)
        inputs[origin.input_index] = filtered
        return plan.with_inputs(*inputs), is_in_build_side

    def _semi_join(self, plan: Plan, keys: Sequence[Expression]) -> Operator:
        key_pairs = zip(self.build_keys, keys, strict=True)
        return building.semi_join(self.join, self.build, plan, key_pairs)


def _is_scan_with_filters(plan: Plan) -> bool:
    """Whether ``plan`` is an operator without inputs, below zero or more filters."""
    while isinstance(plan, Operator) and plan.kind is Kind.FILTER:
        plan = plan.inputs[0]
    return isinstance(plan, Operator) and not plan.inputs
