"""The keys of a join's build side drop probe rows without a partner, before their first shuffle.

A filter first becomes a *marker* as close to each scan as possible, because the joins in between
are not planned yet. When the stage with the marker is complete, the marker becomes:

- nothing, if the join itself has ended up in that stage;
- a semi join with the distinct keys, if the build side is small;
- or else a Bloom filter on the output of the stage.

Invariant: at one marker, a filter drops either all rows with some key, or none of them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from laminar.query.distribution.filters import hazards
from laminar.query.distribution.steps import QueryContext
from laminar.query.plan import building, columns, expressions, properties
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import UNKNOWN
from laminar.query.plan.fallibility import can_fail
from laminar.query.plan.fields import JoinType, Kind
from laminar.query.plan.operators import Exchange, Expression, KeyFilter, Operator, Plan
from laminar.query.plan.protobuf import Message

_CHEAP_PER_ROW: Final = (Kind.PROJECTION, Kind.FILTER, Kind.COOPERATIVE, Kind.UNION, Kind.HASH_JOIN)


class _Path(NamedTuple):
    """What lies between the join and a node; see ``hazards``."""

    is_fragile: bool = False
    """Whether an expression on the path can fail."""
    needs_whole_groups: bool = False
    """Whether such an expression is above an aggregation or a window."""


@dataclass(frozen=True, slots=True)
class MarkerPlacement:
    """Places the markers of one filter."""

    query: QueryContext
    appraise: Callable[[KeyFilter, Plan], KeyFilter | None]
    """Gives a filter its selectivity on a plan, or returns None if it would not pay off there."""

    def place(self, probe: Exchange, key_filter: KeyFilter) -> Exchange:
        """Add markers below the probe side's exchange, to whose columns the filter refers."""
        path = _Path(is_fragile=hazards.may_fail(probe))
        marked = self._descend(probe.input, key_filter, path, is_top=True)
        return probe if marked is probe.input else replace(probe, input=marked)

    def _descend(self, plan: Plan, key_filter: KeyFilter, path: _Path, *, is_top: bool) -> Plan:
        inputs = list(ops.inputs_of(plan))
        is_covered = False
        if self._can_enter(plan, path):
            needs_whole_groups = path.is_fragile and hazards.combines_rows(plan)
            below = _Path(
                path.is_fragile or hazards.may_fail(plan),
                path.needs_whole_groups or needs_whole_groups,
            )
            for index, child in enumerate(inputs):
                traced = self._trace(plan, index, key_filter, to_partners=not path.is_fragile)
                if traced is not None:
                    inputs[index] = self._descend(child, traced, below, is_top=False)
                    has_all_keys = len(traced.keys) == len(key_filter.keys)
                    is_covered |= has_all_keys and inputs[index] is not child
        plan = ops.with_inputs(plan, inputs)
        if is_covered or not (is_top or _can_be_marked(plan)):
            return plan
        appraised = self.appraise(key_filter, plan)
        return plan if appraised is None else _marked(plan, appraised)

    def _can_enter(self, plan: Plan, path: _Path) -> bool:
        if isinstance(plan, Operator) and plan.kind is Kind.UNION:
            return not path.needs_whole_groups  # its branches may be filtered differently
        # A scan's own filter is cheaper than a join. A changed aggregation could not be shared.
        return not _is_filtered_leaf(plan) and self.query.outputs.aggregation_readers(plan) == 1

    def _trace(
        self, plan: Plan, index: int, key_filter: KeyFilter, *, to_partners: bool
    ) -> KeyFilter | None:
        """Return the filter on those of its keys that can be computed from one input."""
        functions = self.query.functions
        keys = columns.trace(plan, index, key_filter.keys, functions, to_partners=to_partners)
        types = columns.output_types(ops.inputs_of(plan)[index])
        pairs = [
            (build_key, key)
            for build_key, key in zip(key_filter.build_keys, keys, strict=True)
            if not can_fail(key, types) and not expressions.is_constant(key)
        ]
        if not pairs:
            return None
        build_keys, traced_keys = zip(*pairs, strict=True)
        return key_filter._replace(build_keys=build_keys, keys=traced_keys)


def _can_be_marked(plan: Plan) -> bool:
    """Whether a marker above ``plan`` hides no exchange, and no join that may yet move."""
    if isinstance(plan, Operator) and plan.kind is Kind.PROJECTION:
        return _can_be_marked(plan.inputs[0])
    if isinstance(plan, Operator) and plan.kind is Kind.HASH_JOIN:
        return plan.is_placed or properties.join_type(plan) is not JoinType.INNER
    return not isinstance(plan, Exchange)


def _is_filtered_leaf(plan: Plan) -> bool:
    while isinstance(plan, Operator) and plan.kind in (Kind.FILTER, Kind.COOPERATIVE):
        plan = plan.inputs[0]
    return not ops.inputs_of(plan)


def _marked(plan: Plan, key_filter: KeyFilter) -> Operator:
    if isinstance(plan, Operator) and plan.key_filters:
        return replace(plan, key_filters=(*plan.key_filters, key_filter))
    return Operator(Kind.COOPERATIVE, Message(), (plan,), key_filters=(key_filter,))


# -- replacing the markers of a stage ------------------------------------------------------------


def add_semi_joins(
    plan: Plan,
    try_reserve: Callable[[KeyFilter], bool],
    joined: frozenset[int] = frozenset(),
    depth: int = 0,
) -> Plan:
    """Turn the filters for which there is memory into semi joins. The others stay in their markers.

    The recursion passes the stages that are ``joined`` above, with only cheap operators in between.
    """
    if not isinstance(plan, Operator):
        return plan
    if plan.kind is Kind.HASH_JOIN and not properties.is_partitioned_join(plan):
        joined |= {read.stage for read in ops.reads(plan.inputs[ops.BUILD_SIDE])}
    elif plan.kind not in _CHEAP_PER_ROW:
        joined = frozenset()
    inputs = [add_semi_joins(child, try_reserve, joined, depth + 1) for child in plan.inputs]
    if not plan.key_filters:
        return plan.with_inputs(*inputs)

    # The filter of a join in this stage is useful only if it saves work for a later filter.
    filters = sorted(plan.key_filters, key=lambda key_filter: key_filter.selectivity)
    while filters and filters[-1].build.stage in joined:
        filters.pop()
    [rows] = inputs
    remaining = []
    for key_filter in filters:
        if depth + ops.depth(rows) + 2 < ops.DEPTH_MAX and try_reserve(key_filter):
            rows = _semi_join(rows, key_filter)
        elif key_filter.build.stage not in joined:
            remaining.append(key_filter)
    return replace(plan, inputs=(rows,), key_filters=tuple(remaining)) if remaining else rows


def _semi_join(rows: Plan, key_filter: KeyFilter) -> Operator:
    # DataFusion visits every build row with a matching key, even for a semi join.
    names = [f"filter key {index}" for index in range(len(key_filter.keys))]
    broadcast = replace(key_filter.build, distribution="broadcast")
    build = building.without_repeats(broadcast, zip(names, key_filter.build_keys, strict=True))
    build_keys = [key for _, key in expressions.identity_projection(names)]
    on = zip(build_keys, key_filter.keys, strict=True)
    return building.semi_join(build, rows, on, nulls_are_equal=key_filter.nulls_are_equal)


def filters_on_output(plan: Plan, outputs: Sequence[Expression]) -> list[KeyFilter]:
    """Return the filters of a stage's markers that can test its ``outputs`` instead."""
    if not any(operator.key_filters for operator in ops.walk_operators(plan)):
        return []
    return list(dict.fromkeys(_find_filters(plan, {output: output for output in outputs})))


def _find_filters(plan: Plan, outputs: Mapping[Expression, Expression]) -> Iterator[KeyFilter]:
    """``outputs`` has the output of the stage that each of some expressions on ``plan`` becomes."""
    if not isinstance(plan, Operator) or not outputs:
        return
    for key_filter in plan.key_filters:
        if all(key in outputs for key in key_filter.keys):
            keys = tuple(outputs[key] for key in key_filter.keys)
            yield key_filter._replace(keys=keys, selectivity=1.0)
    by_input = []
    for index, child in enumerate(plan.inputs):
        traced = dict(zip(columns.trace(plan, index, list(outputs)), outputs.values(), strict=True))
        traced.pop(UNKNOWN, None)
        by_input.append(list(_find_filters(child, traced)))
    for found in by_input:
        for key_filter in found:
            if plan.kind is not Kind.UNION or all(key_filter in others for others in by_input):
                yield key_filter


def without_markers(plan: Plan) -> Plan:
    """Remove the markers of a stage."""
    return ops.rewrite(plan, lambda node: node.inputs[0] if node.key_filters else node)
