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
import pyarrow.types as pat

from laminar.errors import UnsupportedKeyError
from laminar.partition.hashing import check_key_type
from laminar.query.distribution import aggregations
from laminar.query.distribution.estimation.plans import Estimator
from laminar.query.distribution.joins.outer_joins import simplify_outer_joins
from laminar.query.plan import building, expressions, properties, scans, windows
from laminar.query.plan import operators as ops
from laminar.query.plan.columns import find_outputs
from laminar.query.plan.expressions import Column
from laminar.query.plan.fields import Kind
from laminar.query.plan.join_types import (
    BY_BUILD_ROW,
    BY_PROBE_ROW,
    EXISTENCE_SIDE,
    can_drop_repeats,
)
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

REPEATS_MIN: Final = 8
"""The subquery of ``IN`` or ``EXISTS`` is made distinct if each row is expected this many times."""

SWAPPED_BYTES_MIN: Final = 1 << 20
"""A join without keys keeps a build side of up to this size, even if the other side is smaller."""

SWAPPED_BYTES_MAX: Final = 8 << 20
"""If the probe side of such a join could exceed this size, its greatest plausible size counts."""


class _Needs(NamedTuple):
    """The properties of a plan's output that the operators above it rely on."""

    partitioning: bool = False
    order: bool = False
    is_shuffled: bool = False
    """Whether the rows go to a hash exchange as they are, so that any partitions will do."""


def cut(
    plan: Plan,
    schema_of: Callable[[Plan], pa.Schema],
    batch_rows: int,
    estimate: Estimator,
    *,
    is_ordered: bool,
    is_result: bool = False,
) -> Plan:
    """Return ``plan`` with exchanges. Each scalar subquery becomes a broadcast.

    ``schema_of`` gives the schema of a stage, and also checks that DataFusion accepts the stage.

    With ``is_ordered``, the order of the output is kept. With ``is_result``, the output is the
    query's result, whose partitions are read in order, so it can be sorted in several partitions.
    """
    plan, subqueries = building.without_subqueries(plan)
    cut_subqueries = []
    for subquery in subqueries:
        rows = cut(subquery, schema_of, batch_rows, estimate, is_ordered=False)
        # A second row is an error, which the operator that takes the value raises.
        cut_subqueries.append(building.limit(rows, 2))
    scalars = [Exchange(rows, "broadcast", schema_of(rows)) for rows in cut_subqueries]

    def stage_schema(stage: Plan) -> pa.Schema:
        return schema_of(building.with_subqueries(stage, scalars))

    cutter = _Cutter(stage_schema, batch_rows, estimate)
    main_query = cutter.cut_final_sort(plan) if is_result else None
    if main_query is None:
        main_query = cutter.cut(plan, _Needs(order=is_ordered))
    return building.with_subqueries(main_query, scalars)


def spread(plan: Plan, schema: pa.Schema) -> Exchange:
    """Build the exchange that holds the result of a shared query, in any partitions."""
    return Exchange(plan, "spread", schema)


@dataclass(frozen=True, slots=True)
class _Cutter:
    """The recursion of :func:`cut`. A value named ``rows`` is a plan that is already cut."""

    schema_of: Callable[[Plan], pa.Schema]
    batch_rows: int
    estimate: Estimator

    def cut(self, plan: Plan, needs: _Needs) -> Plan:
        """Cut ``plan``. If its top stage has become deep and its rows may move, end the stage."""
        rows = self._cut_operator(plan, needs)
        if not is_deep(rows):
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
            return scans.restored_series(plan) if plan.kind is Kind.GENERATE_SERIES else plan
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
            rows = self.cut(plan.inputs[0], _Needs(needs.partitioning))
            return self._sort_within_memory(plan, rows)

        input_needs = _Needs(
            partitioning=needs.partitioning or properties.needs_partitioning(plan),
            order=needs.order or properties.needs_order(plan),
            is_shuffled=needs.is_shuffled and plan.kind is Kind.PROJECTION,
        )
        if plan.kind is Kind.WINDOW:
            plan = windows.restored(plan)
            if not input_needs.order:
                return plan.with_inputs(self._cut_and_sort_input(plan, input_needs))
        if plan.kind in ops.JOINS:
            return self._cut_join(plan, needs, input_needs)
        if plan.kind is Kind.AGGREGATE and not (needs.order and _may_be_sorted(plan)):
            return self._cut_aggregation(plan, needs, input_needs)
        inputs = [self.cut(child, input_needs) for child in plan.inputs]
        return plan.with_inputs(*inputs)

    def _cut_aggregation(self, aggregation: Operator, needs: _Needs, input_needs: _Needs) -> Plan:
        [child] = aggregation.inputs
        # The operators above an aggregation of one partition were planned for one partition.
        can_repartition = not needs.partitioning and not _has_one_partition(child)
        if can_repartition and aggregations.should_split(aggregation, self.estimate):
            keys = properties.group_keys(aggregation)
            states = aggregations.partial_phase(aggregation, self.cut(child, _Needs()), keys)
            exchange = self._hash_exchange(states, aggregations.key_columns(aggregation))
            return aggregations.final_phase(aggregation, replace(exchange, is_implied=True))
        rows = self.cut(child, input_needs)
        if aggregations.should_group_before_sets(aggregation, self.estimate):
            return aggregations.group_before_sets(aggregation, rows, self.schema_of)
        return aggregation.with_inputs(rows)

    def _cut_repartition(self, repartition: Operator, needs: _Needs) -> Plan:
        child = repartition.inputs[0]
        keys = properties.hash_keys(repartition)
        if not keys:
            raise NotDistributableError("a repartition that does not hash")
        if needs.order and _may_be_sorted(repartition):
            raise NotDistributableError("a repartition that keeps the order of its input")
        return self._hash_exchange(self.cut(child, _Needs(is_shuffled=True)), keys)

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
        range_order = comparable_prefix(order, exchange.schema)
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

    def _cut_join(self, join: Operator, needs: _Needs, input_needs: _Needs) -> Plan:
        if properties.is_partitioned_join(join):
            return self._cut_partitioned_join(join, needs, input_needs.order)
        swapped = self._broadcast_probe_side(join, input_needs)
        return swapped or self._cut_shared_build_join(join, input_needs)

    def _cut_partitioned_join(self, join: Operator, needs: _Needs, needs_order: bool) -> Plan:
        """Put exchanges below and above a join, so that its strategy is free to change.

        ``stages`` omits those exchanges that turn out to move no row.
        """
        if properties.is_null_aware(join):
            raise NotDistributableError("a partitioned join for NOT IN")
        probe = join.inputs[PROBE_SIDE]
        if needs_order and _may_be_sorted(probe):
            build = self.cut(join.inputs[BUILD_SIDE], _Needs(partitioning=True))
            return join.with_inputs(build, self.cut(probe, _Needs(partitioning=True, order=True)))

        join = simplify_outer_joins(join)
        sides = [self._cut_join_side(join, side) for side in (BUILD_SIDE, PROBE_SIDE)]
        free_join = join.with_inputs(*(replace(side, is_optional=True) for side in sides))
        if _has_one_partition(join) and (properties.stops_early(join) or not needs.is_shuffled):
            # The operators above, and the join's own limit, were planned for one partition.
            gathered = self._exchange(free_join, "gather")
            limit = properties.row_limit(join)
            return gathered if limit is None else building.limit(gathered, limit)
        if not needs.partitioning:
            return free_join
        outputs = (find_outputs(free_join, index, side.keys) for index, side in enumerate(sides))
        keys = tuple(
            filter(None, (first or second for first, second in zip(*outputs, strict=True)))
        )
        if len(keys) < len(sides[BUILD_SIDE].keys):
            return join.with_inputs(*sides)
        return replace(self._hash_exchange(free_join, keys), is_implied=True)

    def _cut_join_side(self, join: Operator, side: int) -> Exchange:
        rows = join.inputs[side]
        is_implied = True
        if isinstance(rows, Operator) and rows.kind is Kind.REPARTITION:
            [rows] = rows.inputs
            is_implied = False
        rows = self.cut(rows, _Needs(is_shuffled=True))
        exchange = self._hash_exchange(rows, properties.join_keys(join, side))
        exchange = replace(exchange, is_implied=is_implied)
        is_existence_test = EXISTENCE_SIDE.get(properties.join_type(join)) == side
        if is_existence_test and can_drop_repeats(exchange.schema):
            estimate = self.estimate(exchange)
            if estimate.rows_per_group(estimate.columns) >= REPEATS_MIN:
                columns = expressions.identity_projection(exchange.schema.names)
                return replace(exchange, input=building.without_repeats(exchange.input, columns))
        return exchange

    def _broadcast_probe_side(self, join: Operator, needs: _Needs) -> Plan | None:
        """Swap the sides of a join without keys, if DataFusion has chosen the larger build side."""
        build, probe = join.inputs
        keeps_probe_rows = needs.partitioning or (needs.order and _may_be_sorted(probe))
        if join.kind is Kind.HASH_JOIN or keeps_probe_rows:
            return None
        if not isinstance(build, Operator) or build.kind is not Kind.COALESCE_PARTITIONS:
            return None
        is_limited = properties.row_limit(build) is not None
        if is_limited or properties.join_type(join) not in BY_BUILD_ROW:
            return None
        if not self._is_much_larger(build, probe):
            return None
        rows = self.cut(build.inputs[0], _Needs())
        broadcast = self._exchange(self.cut(probe, _Needs()), "broadcast")
        widths = len(self.schema_of(rows)), len(broadcast.schema)
        swapped = building.swap_join_sides(join.with_inputs(rows, broadcast), *widths)
        # The operators above were planned for the partitions of the former probe side.
        return self._exchange(swapped, "gather") if _has_one_partition(probe) else swapped

    def _is_much_larger(self, first: Plan, second: Plan) -> bool:
        estimate = self.estimate(second)
        # A filter without known bounds is a guess, and a wrong guess would broadcast a large table.
        rows_max = max(estimate.rows, estimate.table_rows * estimate.known_share)
        bytes_max = rows_max * estimate.row_bytes
        second_bytes = estimate.size_bytes if bytes_max <= SWAPPED_BYTES_MAX else bytes_max
        return self.estimate(first).size_bytes > max(SWAPPED_BYTES_MIN, 4 * second_bytes)

    def _cut_shared_build_join(self, join: Operator, needs: _Needs) -> Plan:
        """Cut a join in which every partition of the probe side needs the whole build side."""
        build, probe = join.inputs
        if _has_one_partition(probe):
            rows = self.cut(build, _Needs())
            # The values of a finished stage can prune the probe side by the join's condition.
            can_prune = properties.join_condition(join) is not None
            if can_prune or not _has_one_partition(rows) or _collects_values(rows):
                rows = self._exchange(rows, "gather")
            return join.with_inputs(rows, self.cut(probe, needs))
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
        return Exchange(rows, distribution, self.schema_of(rows))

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
        key_columns = list(filter(None, map(expressions.as_column, keys)))
        if len(key_columns) == len(keys):
            return [exchange.schema.field(column.position).type for column in key_columns]
        # Only DataFusion knows the type of a computed key.
        named_keys = [(f"key {index}", key) for index, key in enumerate(keys)]
        return self.schema_of(building.project(exchange, named_keys)).types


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


def _collects_values(plan: Plan) -> bool:
    """Whether a stage has values of any size, which must be measured before a join repeats them."""
    return any(
        properties.aggregate_name(function) in ("array_agg", "string_agg")
        for operator in ops.walk_operators(plan)
        if operator.kind is Kind.AGGREGATE
        for function in properties.aggregate_functions(operator)
    )


def _may_be_sorted(plan: Plan) -> bool:
    """Whether DataFusion may know an order of the output of ``plan``, which is not cut yet."""
    if not isinstance(plan, Operator):
        return False
    mixes_rows = plan.kind is Kind.REPARTITION and not properties.preserves_order(plan)
    if mixes_rows and not _has_one_partition(plan.inputs[0]):
        return False
    return properties.declares_order(plan) or any(map(_may_be_sorted, plan.inputs))


def is_deep(plan: Plan) -> bool:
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


def comparable_prefix(order: list[ops.SortKey], schema: pa.Schema) -> tuple[ops.SortKey, ...]:
    """Return the leading sort keys whose values pyarrow can compare as DataFusion does."""
    prefix = []
    for key in order:
        key_type = schema.field(key.position).type
        if pat.is_nested(key_type) or pat.is_interval(key_type) or pat.is_null(key_type):
            break
        prefix.append(key)
    return tuple(prefix)
