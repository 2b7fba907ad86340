"""Replaces the operators that move rows between partitions with exchanges.

Invariant: every operator gets the partitioning and the order that DataFusion planned for it. What
cannot be shown to keep this raises :class:`~.operators.NotDistributableError`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.arrow.codec import has_dictionaries
from laminar.errors import UnsupportedKeyError
from laminar.partition.hashing import check_key_type
from laminar.query.plan import building, expressions, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.estimates import has_smaller_probe_side
from laminar.query.plan.expressions import Column
from laminar.query.plan.fields import JoinType, Kind
from laminar.query.plan.leaves import corrected_leaf
from laminar.query.plan.operators import (
    Distribution,
    Exchange,
    Expression,
    NotDistributableError,
    Operator,
    Plan,
)

BY_PROBE_ROW: Final = (
    JoinType.INNER,
    JoinType.RIGHT,
    JoinType.RIGHT_SEMI,
    JoinType.RIGHT_ANTI,
    JoinType.RIGHT_MARK,
)
"""Joins whose output for a probe row does not depend on other probe rows. Only these can use a
broadcast: every worker would emit the build rows that it alone has not matched."""


class _Needs(NamedTuple):
    """What the operators above rely on."""

    partitioning: bool = False
    order: bool = False


def cut(
    plan: Plan,
    schema_of: Callable[[Plan], pa.Schema],
    batch_rows: int,
    table_rows: Callable[[Operator], float],
    *,
    is_ordered: bool,
    is_result: bool = False,
) -> Plan:
    """``plan`` with exchanges. ``schema_of`` also checks that DataFusion accepts a stage.

    The order of a result is that of its partitions, so it need not have just one.
    """
    plan, subqueries = building.without_subqueries(plan)
    # A second row is an error, which the operator that takes the value raises.
    values = [
        building.limit(cut(one, schema_of, batch_rows, table_rows, is_ordered=False), 2)
        for one in subqueries
    ]
    scalars = [Exchange(rows, "broadcast", _checked(schema_of(rows))) for rows in values]
    cutter = _Cutter(
        lambda stage: schema_of(building.with_subqueries(stage, scalars)), batch_rows, table_rows
    )
    ranged = cutter.in_ranges(plan) if is_result else None
    return building.with_subqueries(ranged or cutter.visit(plan, _Needs(order=is_ordered)), scalars)


def spread(plan: Plan, schema: pa.Schema) -> Exchange:
    """The exchange that holds the result of a shared query."""
    return Exchange(plan, "spread", _checked(schema))


def is_single(plan: Plan) -> bool:
    """Whether ``plan`` has one partition in the whole job."""
    if not isinstance(plan, Operator):
        return plan.distribution == "gather"
    if not plan.inputs:
        return scans.leaf_partitions(plan) == 1
    if plan.kind in (Kind.COALESCE_PARTITIONS, Kind.SORT_PRESERVING_MERGE):
        return True
    return plan.kind not in (Kind.UNION, Kind.REPARTITION) and is_single(plan.inputs[-1])


def _is_deep(plan: Plan) -> bool:
    """Leaves room for the operators up to the next exchange, and for those that a run adds."""
    return ops.depth(plan) >= ops.DEPTH_MAX * 2 // 3


@dataclass(frozen=True, slots=True)
class _Cutter:
    schema_of: Callable[[Plan], pa.Schema]
    batch_rows: int
    table_rows: Callable[[Operator], float]

    def visit(self, plan: Plan, needs: _Needs) -> Plan:
        """A stage that has become too deep ends where its rows may move."""
        rows = self._visit(plan, needs)
        if not _is_deep(rows):
            return rows
        if is_single(rows):
            return self._exchange(rows, "gather")
        return rows if any(needs) else self._exchange(rows, "spread")

    def in_ranges(self, plan: Plan) -> Plan | None:
        """A final merge as sorts of ranges of its key; None if ``plan`` is another operator."""
        if isinstance(plan, Operator) and plan.kind is Kind.PROJECTION:
            below = self.in_ranges(plan.inputs[0])
            return below and plan.over(below)
        if not (isinstance(plan, Operator) and plan.kind is Kind.SORT_PRESERVING_MERGE):
            return None
        if properties.stops_early(plan):
            return None
        rows = self.visit(_unsorted(plan.inputs[0]), _Needs())
        exchange, keys, order = self._exchange(rows, "range"), properties.required_order(plan), []
        own = [
            (name, expressions.column(name, at)) for at, name in enumerate(exchange.schema.names)
        ]
        columns = own.copy()
        for index, (value, *direction) in enumerate(map(properties.sort_key, keys)):
            # A computed key becomes a column, so that the range and the sort see the same value.
            if (found := expressions.as_column(value)) is None:
                found = Column(f"sort key {index}", len(columns))
                columns.append((found.name, value))
            keys[index] = building.key_on(keys[index], expressions.column(*found))
            order.append(ops.SortKey(found.position, *direction))
        if columns != own:
            exchange = self._exchange(building.project(rows, columns), "range")
        types = exchange.schema.types
        if not (order := list(takewhile(lambda key: _has_ranges(types[key.position]), order))):
            return None
        ordered = building.sort(replace(exchange, order=tuple(order)), keys)
        return building.project(ordered, own) if columns != own else ordered

    def _visit(self, plan: Plan, needs: _Needs) -> Plan:
        if not isinstance(plan, Operator):
            return plan
        if not plan.inputs:
            return corrected_leaf(plan)
        if plan.kind is Kind.SCALAR_SUBQUERIES:
            raise NotDistributableError("scalar subqueries below a join or a union")
        below = plan.inputs[0]
        if plan.kind is Kind.REPARTITION:
            return self._repartition(plan, needs)
        if plan.kind is Kind.COALESCE_PARTITIONS:
            return plan.over(self._gather(below, _Needs(order=needs.order and is_single(below))))
        if plan.kind is Kind.SORT_PRESERVING_MERGE:
            return plan.over(self._exchange(self._sorted_input(plan, _Needs()), "merge"))
        if plan.kind is Kind.SORT:
            return self._sort(plan, self.visit(below, needs._replace(order=False)))
        if plan.kind is Kind.WINDOW:
            properties.check_window(plan)
        inner = _Needs(
            needs.partitioning or properties.needs_partitioning(plan),
            needs.order or properties.needs_order(plan),
        )
        if plan.kind is Kind.WINDOW and not inner.order:
            return plan.over(self._sorted_input(plan, inner))
        if properties.is_partitioned_join(plan):
            return self._partitioned_join(plan, needs, inner)
        if plan.kind in ops.JOINS:
            return self._shared_join(plan, inner)
        return plan.over(*(self.visit(one, inner) for one in plan.inputs))

    def _sort(self, sort: Operator, rows: Plan) -> Plan:
        # The sort would be charged the whole batch for each slice.
        if properties.emits_slices(rows):
            rows = building.copied(rows, len(self.schema_of(rows)), self.batch_rows)
        return building.spillable(sort.over(rows), self.batch_rows)

    def _repartition(self, plan: Operator, needs: _Needs) -> Plan:
        below, keys = plan.inputs[0], properties.hash_keys(plan)
        if not keys:
            raise NotDistributableError("a repartition that does not hash")
        is_sorted = any(
            isinstance(it, Operator) and properties.declares_order(it) for it in ops.walk(below)
        )
        if needs.order and is_sorted and (properties.preserves_order(plan) or is_single(below)):
            raise NotDistributableError("a repartition that keeps the order of its input")
        return self._hash(self.visit(below, _Needs()), keys)

    def _hash(self, rows: Plan, keys: tuple[Expression, ...]) -> Exchange:
        exchange = self._exchange(rows, "hash")
        columns = list(filter(None, map(expressions.as_column, keys)))
        types = tuple(exchange.schema.field(column.position).type for column in columns)
        if len(columns) < len(keys):
            computed = building.project(exchange, ((f"key {n}", key) for n, key in enumerate(keys)))
            types = tuple(_checked(self.schema_of(computed)).types)
        for kind in types:
            try:
                check_key_type(kind, "key")
            except UnsupportedKeyError as error:
                raise NotDistributableError(f"a key of type {kind}") from error
        return replace(exchange, keys=keys, key_types=types)

    def _sorted_input(self, plan: Operator, needs: _Needs) -> Plan:
        """State the order explicitly: DataFusion may have derived it from below an exchange."""
        below, keys = self.visit(plan.inputs[0], needs), properties.required_order(plan)
        return building.sort(below, keys) if keys else below

    def _partitioned_join(self, join: Operator, needs: _Needs, inner: _Needs) -> Plan:
        if properties.is_null_aware(join):
            raise NotDistributableError("a partitioned join for NOT IN")
        build = self.visit(join.inputs[0], _Needs(partitioning=True))
        probe = self.visit(join.inputs[1], inner)
        if not inner.order and has_smaller_probe_side(join, self.table_rows):
            join = building.swapped(join, *(len(self.schema_of(side)) for side in (build, probe)))
            build, probe = probe, build
        if isinstance(probe, Exchange) and properties.join_type(join) in BY_PROBE_ROW:
            probe = replace(probe, is_optional=not needs.partitioning)
        keys, exchanges = properties.join_keys(join, 0), ops.hash_exchanges(join.over(build, probe))
        if all(len(exchange.keys) == len(keys) for exchange in exchanges):
            # No row moves in these exchanges. One lets the build keys filter the probe side.
            filters = ops.contains(build, Kind.FILTER) and ops.hash_exchanges(probe)
            if _is_deep(build) or (filters and not isinstance(build, Exchange)):
                build = self._hash(build, keys)
            if _is_deep(probe) and not needs.order:
                probe = self._hash(probe, properties.join_keys(join, 1))
        return join.over(build, probe)

    def _shared_join(self, join: Operator, needs: _Needs) -> Plan:
        """A join in which every partition of the probe side meets the whole build side."""
        build, probe = join.inputs
        if is_single(probe):
            return join.over(self._gather(build, _Needs()), self.visit(probe, needs))
        if properties.join_type(join) in BY_PROBE_ROW and not properties.is_null_aware(join):
            rows = self.visit(build, _Needs())
            return join.over(self._exchange(rows, "broadcast"), self.visit(probe, needs))
        if needs.partitioning or (needs.order and properties.join_type(join) in BY_PROBE_ROW):
            raise NotDistributableError("a join that needs all rows and keeps their partitions")
        return join.over(self._gather(build, _Needs()), self._gather(probe, _Needs()))

    def _gather(self, plan: Plan, needs: _Needs) -> Plan:
        rows = self.visit(plan, needs)
        return rows if is_single(rows) else self._exchange(rows, "gather")

    def _exchange(self, rows: Plan, distribution: Distribution) -> Exchange:
        return Exchange(rows, distribution, _checked(self.schema_of(rows)))


def _unsorted(plan: Plan) -> Plan:
    if isinstance(plan, Operator) and plan.kind is Kind.PROJECTION:
        return plan.over(_unsorted(plan.inputs[0]))
    is_sort = (
        isinstance(plan, Operator) and plan.kind is Kind.SORT and not properties.stops_early(plan)
    )
    return plan.inputs[0] if is_sort and isinstance(plan, Operator) else plan


def _has_ranges(kind: pa.DataType) -> bool:
    """Whether pyarrow can compare its values, as DataFusion does."""
    return not (pa.types.is_nested(kind) or pa.types.is_interval(kind) or pa.types.is_null(kind))


def _checked(schema: pa.Schema) -> pa.Schema:
    if has_dictionaries(schema):  # an Arrow IPC file cannot replace a dictionary
        raise NotDistributableError("an intermediate column of a dictionary type")
    return schema
