"""Cuts a plan into stages, by putting an exchange wherever rows move between partitions.

::

    SortPreservingMerge(fetch=10)         SortPreservingMerge(fetch=10)
      Sort(fetch=10)                        Exchange(merge)
        Aggregate(final)            ->        Sort(fetch=10)
          Repartition(hash k)                   Aggregate(final)
            Aggregate(partial)                    Exchange(hash k)
              Scan                                  Aggregate(partial)
                                                      Scan

Invariant: every operator gets the partitioning and the order that DataFusion planned for it. If
that cannot be shown for a plan, :class:`~.operators.NotDistributableError` is raised.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.arrow.codec import has_dictionaries
from laminar.errors import UnsupportedKeyError
from laminar.partition.hashing import check_key_type
from laminar.query.distribution.estimates import has_smaller_probe_side
from laminar.query.distribution.leaves import corrected_leaf
from laminar.query.plan import building, expressions, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import Column
from laminar.query.plan.fields import JoinType, Kind
from laminar.query.plan.operators import (
    BUILD_SIDE,
    PROBE_SIDE,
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
broadcast: in another join, every worker would emit the build rows that it alone has not matched."""


class _Needs(NamedTuple):
    """The properties of a plan's output that the operators above it rely on."""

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
    """Return ``plan`` with exchanges. Each scalar subquery becomes a broadcast.

    ``schema_of`` gives the schema of a stage, and also checks that DataFusion accepts the stage.
    ``table_rows`` gives the row count of a scan's table.

    With ``is_ordered``, the order of the output is kept. With ``is_result``, the output is the
    query's result, whose partitions are read in order, so it can be sorted in several partitions.
    """
    plan, subqueries = building.without_subqueries(plan)
    cut_subqueries = []
    for subquery in subqueries:
        rows = cut(subquery, schema_of, batch_rows, table_rows, is_ordered=False)
        # A second row is an error, which the operator that takes the value raises.
        cut_subqueries.append(building.limit(rows, 2))
    scalars = [_make_exchange(rows, "broadcast", schema_of(rows)) for rows in cut_subqueries]

    def stage_schema(stage: Plan) -> pa.Schema:
        return schema_of(building.with_subqueries(stage, scalars))

    cutter = _Cutter(stage_schema, batch_rows, table_rows)
    main_query = cutter.cut_final_sort(plan) if is_result else None
    if main_query is None:
        main_query = cutter.cut(plan, _Needs(order=is_ordered))
    return building.with_subqueries(main_query, scalars)


def spread(plan: Plan, schema: pa.Schema) -> Exchange:
    """Build the exchange that holds the result of a shared query, in any partitions."""
    return _make_exchange(plan, "spread", schema)


@dataclass(frozen=True, slots=True)
class _Cutter:
    """The recursion of :func:`cut`. A value named ``rows`` is a plan that is already cut."""

    schema_of: Callable[[Plan], pa.Schema]
    batch_rows: int
    table_rows: Callable[[Operator], float]

    def cut(self, plan: Plan, needs: _Needs) -> Plan:
        """Cut ``plan``. If its top stage has become deep and its rows may move, end the stage."""
        rows = self._cut_operator(plan, needs)
        if not _is_deep(rows):
            return rows
        if _has_one_partition(rows):
            return self._exchange(rows, "gather")
        if needs.partitioning or needs.order:
            return rows
        return self._exchange(rows, "spread")

    def _cut_operator(self, plan: Plan, needs: _Needs) -> Plan:
        if not isinstance(plan, Operator):
            return plan
        if not plan.inputs:
            return corrected_leaf(plan)
        if plan.kind is Kind.SCALAR_SUBQUERIES:
            raise NotDistributableError("scalar subqueries below a join or a union")
        if plan.kind is Kind.REPARTITION:
            return self._cut_repartition(plan, needs)
        if plan.kind is Kind.COALESCE_PARTITIONS:
            keeps_order = needs.order and _has_one_partition(plan.inputs[0])
            return plan.with_inputs(self._cut_and_gather(plan.inputs[0], _Needs(order=keeps_order)))
        if plan.kind is Kind.SORT_PRESERVING_MERGE:
            rows = self._cut_and_sort_input(plan, _Needs())
            return plan.with_inputs(self._exchange(rows, "merge"))
        if plan.kind is Kind.SORT:
            rows = self.cut(plan.inputs[0], needs._replace(order=False))
            return self._sort_within_memory(plan, rows)

        input_needs = _Needs(
            partitioning=needs.partitioning or properties.needs_partitioning(plan),
            order=needs.order or properties.needs_order(plan),
        )
        if plan.kind is Kind.WINDOW:
            properties.check_window(plan)
            if not input_needs.order:
                return plan.with_inputs(self._cut_and_sort_input(plan, input_needs))
        if properties.is_partitioned_join(plan):
            return self._cut_partitioned_join(plan, needs, input_needs)
        if plan.kind in ops.JOINS:
            return self._cut_shared_build_join(plan, input_needs)
        inputs = [self.cut(child, input_needs) for child in plan.inputs]
        return plan.with_inputs(*inputs)

    def _cut_repartition(self, repartition: Operator, needs: _Needs) -> Plan:
        child = repartition.inputs[0]
        keys = properties.hash_keys(repartition)
        if not keys:
            raise NotDistributableError("a repartition that does not hash")
        if needs.order:
            is_sorted = any(map(properties.declares_order, ops.walk_operators(child)))
            if is_sorted and (properties.preserves_order(repartition) or _has_one_partition(child)):
                raise NotDistributableError("a repartition that keeps the order of its input")
        return self._hash_exchange(self.cut(child, _Needs()), keys)

    def _cut_and_gather(self, plan: Plan, needs: _Needs) -> Plan:
        rows = self.cut(plan, needs)
        if _has_one_partition(rows):
            return rows
        return self._exchange(rows, "gather")

    # -- sorts -----------------------------------------------------------------------------------

    def cut_final_sort(self, plan: Plan) -> Plan | None:
        """Cut a plan that ends in ``ORDER BY`` so that each task sorts one range of the key.

        ::

            SortPreservingMerge(k)   ->   Sort(k)
              Sort(k)                       Exchange(range k)
                input                         input

        Returns None if the plan does not end in a merge, has a limit, or has an unsuitable key.
        """
        if not isinstance(plan, Operator):
            return None
        if plan.kind is Kind.PROJECTION:
            rows = self.cut_final_sort(plan.inputs[0])
            return None if rows is None else plan.with_inputs(rows)
        if plan.kind is not Kind.SORT_PRESERVING_MERGE or properties.stops_early(plan):
            return None
        rows = self.cut(_remove_sort(plan.inputs[0]), _Needs())
        return self._sort_by_ranges(plan, rows)

    def _sort_by_ranges(self, merge: Operator, rows: Plan) -> Plan | None:
        exchange = self._exchange(rows, "range")
        result_columns = expressions.identity_projection(exchange.schema.names)
        sent_columns = result_columns.copy()
        sort_keys = []
        order = []
        for index, key in enumerate(properties.required_order(merge)):
            expression, is_descending, nulls_first = properties.decode_sort_key(key)
            column = expressions.as_column(expression)
            if column is None:
                # A computed key becomes a column, so the range and the sort see the same value.
                column = Column(f"sort key {index}", len(sent_columns))
                sent_columns.append((column.name, expression))
            sort_keys.append(building.with_sort_expression(key, expressions.column(*column)))
            order.append(ops.SortKey(column.position, is_descending, nulls_first))

        has_computed_keys = len(sent_columns) > len(result_columns)
        if has_computed_keys:
            exchange = self._exchange(building.project(rows, sent_columns), "range")
        range_order = _comparable_prefix(order, exchange.schema)
        if not range_order:
            return None
        sorted_rows = building.sort(replace(exchange, order=range_order), sort_keys)
        if has_computed_keys:
            return building.project(sorted_rows, result_columns)
        return sorted_rows

    def _sort_within_memory(self, sort: Operator, rows: Plan) -> Plan:
        if properties.emits_slices(rows):
            # The sort would be charged the whole batch for each slice.
            rows = building.copy_batches(rows, len(self.schema_of(rows)), self.batch_rows)
        return building.make_spillable(sort.with_inputs(rows), self.batch_rows)

    def _cut_and_sort_input(self, operator: Operator, needs: _Needs) -> Plan:
        """Cut the input of a merge or a window, and sort it explicitly.

        DataFusion may have derived the order from operators that are now below an exchange.
        """
        rows = self.cut(operator.inputs[0], needs)
        keys = properties.required_order(operator)
        if not keys:
            return rows
        return building.sort(rows, keys)

    # -- joins -----------------------------------------------------------------------------------

    def _cut_partitioned_join(self, join: Operator, needs: _Needs, probe_needs: _Needs) -> Plan:
        if properties.is_null_aware(join):
            raise NotDistributableError("a partitioned join for NOT IN")
        build = self.cut(join.inputs[BUILD_SIDE], _Needs(partitioning=True))
        probe = self.cut(join.inputs[PROBE_SIDE], probe_needs)
        if not probe_needs.order and has_smaller_probe_side(join, self.table_rows):
            build_width = len(self.schema_of(build))
            probe_width = len(self.schema_of(probe))
            join = building.swap_join_sides(join, build_width, probe_width)
            build, probe = probe, build
        if isinstance(probe, Exchange) and properties.join_type(join) in BY_PROBE_ROW:
            probe = replace(probe, is_optional=not needs.partitioning)

        build_keys = properties.join_keys(join, BUILD_SIDE)
        exchanges = ops.hash_exchanges(join.with_inputs(build, probe))
        if all(len(exchange.keys) == len(build_keys) for exchange in exchanges):
            # Both sides are partitioned by the whole key, so a further exchange moves no row. Such
            # an exchange ends a deep stage, or lets the build keys filter the probe side.
            can_filter_probe = ops.contains(build, Kind.FILTER) and ops.hash_exchanges(probe)
            if _is_deep(build) or (can_filter_probe and not isinstance(build, Exchange)):
                build = self._hash_exchange(build, build_keys)
            if _is_deep(probe) and not needs.order:
                probe = self._hash_exchange(probe, properties.join_keys(join, PROBE_SIDE))
        return join.with_inputs(build, probe)

    def _cut_shared_build_join(self, join: Operator, needs: _Needs) -> Plan:
        """Cut a join in which every partition of the probe side needs the whole build side."""
        build, probe = join.inputs
        if _has_one_partition(probe):
            return join.with_inputs(self._cut_and_gather(build, _Needs()), self.cut(probe, needs))
        is_by_probe_row = properties.join_type(join) in BY_PROBE_ROW
        if is_by_probe_row and not properties.is_null_aware(join):
            broadcast = self._exchange(self.cut(build, _Needs()), "broadcast")
            return join.with_inputs(broadcast, self.cut(probe, needs))
        # One task must see all rows of both sides.
        if needs.partitioning or (needs.order and is_by_probe_row):
            raise NotDistributableError("a join that needs all rows and keeps their partitions")
        return join.with_inputs(
            self._cut_and_gather(build, _Needs()), self._cut_and_gather(probe, _Needs())
        )

    # -- exchanges -------------------------------------------------------------------------------

    def _exchange(self, rows: Plan, distribution: Distribution) -> Exchange:
        return _make_exchange(rows, distribution, self.schema_of(rows))

    def _hash_exchange(self, rows: Plan, keys: tuple[Expression, ...]) -> Exchange:
        exchange = self._exchange(rows, "hash")
        key_types = self._key_types(exchange, keys)
        for key_type in key_types:
            try:
                check_key_type(key_type, "key")
            except UnsupportedKeyError as error:
                raise NotDistributableError(f"a key of type {key_type}") from error
        return replace(exchange, keys=keys, key_types=tuple(key_types))

    def _key_types(self, exchange: Exchange, keys: tuple[Expression, ...]) -> list[pa.DataType]:
        column_types = []
        for key in keys:
            column = expressions.as_column(key)
            if column is not None:
                column_types.append(exchange.schema.field(column.position).type)
        if len(column_types) == len(keys):
            return column_types
        # Only DataFusion knows the type of a computed key.
        named_keys = [(f"key {index}", key) for index, key in enumerate(keys)]
        key_schema = self.schema_of(building.project(exchange, named_keys))
        _check_exchangeable(key_schema)
        return key_schema.types


def _make_exchange(rows: Plan, distribution: Distribution, schema: pa.Schema) -> Exchange:
    _check_exchangeable(schema)
    return Exchange(rows, distribution, schema)


def _check_exchangeable(schema: pa.Schema) -> None:
    if has_dictionaries(schema):  # an Arrow IPC file cannot replace a dictionary
        raise NotDistributableError("an intermediate column of a dictionary type")


def _has_one_partition(plan: Plan) -> bool:
    """Whether ``plan`` has one partition in the whole job."""
    if not isinstance(plan, Operator):
        return plan.distribution == "gather"
    if not plan.inputs:
        return scans.leaf_partitions(plan) == 1
    if plan.kind in (Kind.COALESCE_PARTITIONS, Kind.SORT_PRESERVING_MERGE):
        return True
    if plan.kind in (Kind.UNION, Kind.REPARTITION):
        return False
    return _has_one_partition(plan.inputs[-1])  # a join has the partitions of its probe side


def _is_deep(plan: Plan) -> bool:
    """Whether a stage should end as soon as it can.

    The margin is for the operators up to the next exchange, and for those added at run time.
    """
    return ops.depth(plan) >= ops.DEPTH_MAX * 2 // 3


def _remove_sort(plan: Plan) -> Plan:
    """Remove the sort at the top of ``plan``, or below its projections, unless it has a limit."""
    if not isinstance(plan, Operator):
        return plan
    if plan.kind is Kind.PROJECTION:
        return plan.with_inputs(_remove_sort(plan.inputs[0]))
    if plan.kind is Kind.SORT and not properties.stops_early(plan):
        return plan.inputs[0]
    return plan


def _comparable_prefix(order: list[ops.SortKey], schema: pa.Schema) -> tuple[ops.SortKey, ...]:
    """Return the leading sort keys whose values pyarrow can compare as DataFusion does."""
    prefix = []
    for key in order:
        key_type = schema.field(key.position).type
        if (
            pa.types.is_nested(key_type)
            or pa.types.is_interval(key_type)
            or pa.types.is_null(key_type)
        ):
            break
        prefix.append(key)
    return tuple(prefix)
