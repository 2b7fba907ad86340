"""Constructs serialized operators, and rewrites single operators that DataFusion planned.

Plans are immutable, so no function changes its arguments. Scans are constructed in ``scans``.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from laminar.query.plan.expressions import boolean
from laminar.query.plan.fields import (
    ColumnIndex,
    EmptyExec,
    Expr,
    FilterExec,
    HashJoinExec,
    JoinFilter,
    JoinOn,
    JoinType,
    Kind,
    LocalLimitExec,
    ProjectionExec,
    SortExec,
    SortExpr,
)
from laminar.query.plan.operators import BUILD_SIDE, PROBE_SIDE, Expression, Operator, Plan
from laminar.query.plan.properties import join_keys, join_type
from laminar.query.plan.protobuf import Message

_NO_LIMIT: Final = -1

_SWAPPED_JOIN_TYPE: Final = {
    JoinType.INNER: JoinType.INNER,
    JoinType.FULL: JoinType.FULL,
    JoinType.LEFT: JoinType.RIGHT,
    JoinType.RIGHT: JoinType.LEFT,
    JoinType.LEFT_SEMI: JoinType.RIGHT_SEMI,
    JoinType.RIGHT_SEMI: JoinType.LEFT_SEMI,
    JoinType.LEFT_ANTI: JoinType.RIGHT_ANTI,
    JoinType.RIGHT_ANTI: JoinType.LEFT_ANTI,
    JoinType.LEFT_MARK: JoinType.RIGHT_MARK,
    JoinType.RIGHT_MARK: JoinType.LEFT_MARK,
}
_EMITS_BOTH_SIDES: Final = (JoinType.INNER, JoinType.LEFT, JoinType.RIGHT, JoinType.FULL)


def project(plan: Plan, columns: Iterable[tuple[str, Expression]]) -> Operator:
    """Build a projection of ``plan``, from the name and the expression of each column."""
    fields: list[tuple[int, str | Expression]] = []
    for name, expression in columns:
        fields.append((ProjectionExec.EXPR, expression))
        fields.append((ProjectionExec.EXPR_NAME, name))
    return Operator(Kind.PROJECTION, Message.of(*fields), (plan,))


def limit(plan: Plan, rows: int) -> Operator:
    """Keep the first ``rows`` rows of each partition."""
    return Operator(Kind.LOCAL_LIMIT, Message.of((LocalLimitExec.FETCH, rows)), (plan,))


def copy_batches(plan: Plan, column_count: int, batch_rows: int) -> Operator:
    """Copy the rows of ``plan`` into new batches.

    A filter that is always true does this, because it copies batches below half of its batch size.
    """
    all_columns = [(FilterExec.PROJECTION, position) for position in range(column_count)]
    message = Message.of(
        (FilterExec.EXPR, boolean(True)),
        *all_columns,
        (FilterExec.BATCH_SIZE, 2 * batch_rows),
    )
    return Operator(Kind.FILTER, message, (plan,))


def empty(schema: Message) -> Operator:
    """Build an operator with one partition and no rows."""
    return Operator(Kind.EMPTY, Message.of((EmptyExec.SCHEMA, schema)))


def schema_probe(plan: Plan) -> Operator:
    """Build a plan that emits one empty batch with the schema of ``plan``, and reads nothing.

    DataFusion's Python API does not give the schema of a physical plan, so two joins reveal it::

        NestedLoopJoin    emits an empty batch if it has no results
          Empty
          CrossJoin       opens its right input, but never polls it if the left one is empty
            Empty
            plan
    """
    if isinstance(plan, Operator) and plan.kind is Kind.SCALAR_SUBQUERIES:
        main_query, *subqueries = plan.inputs
        return plan.with_inputs(schema_probe(main_query), *subqueries)
    cross_join = Operator(Kind.CROSS_JOIN, Message(), (empty(Message()), plan))
    return Operator(Kind.NESTED_LOOP_JOIN, Message(), (empty(Message()), cross_join))


# -- sorts ---------------------------------------------------------------------------------------


def sort(plan: Plan, keys: Sequence[Message]) -> Operator:
    """Sort each partition. DataFusion skips the sort if it can prove that the input is sorted."""
    key_fields = [(SortExec.EXPR, Message.of((Expr.SORT, key))) for key in keys]
    message = Message.of(
        *key_fields,
        (SortExec.FETCH, _NO_LIMIT),
        (SortExec.PRESERVE_PARTITIONING, True),
    )
    return Operator(Kind.SORT, message, (plan,))


def with_sort_expression(key: Message, expression: Expression) -> Message:
    """Return a sort key that orders ``expression`` in the direction of ``key``."""
    return key.replace(SortExpr.EXPR, expression)


def make_spillable(sort_operator: Operator, top_k_rows_max: int) -> Operator:
    """Turn a large top-k, which DataFusion cannot spill, into a full sort and a limit."""
    fetch = sort_operator.message.integer(SortExec.FETCH)
    if not top_k_rows_max < fetch < 2**32:
        return sort_operator
    message = sort_operator.message.replace(SortExec.FETCH, _NO_LIMIT)
    message = message.without(SortExec.DYNAMIC_FILTER)
    return limit(replace(sort_operator, message=message), fetch)


# -- scalar subqueries ---------------------------------------------------------------------------


def with_subqueries(plan: Plan, subqueries: Sequence[Plan]) -> Plan:
    """Attach the scalar subqueries that the expressions of ``plan`` refer to by position."""
    if not subqueries:
        return plan
    return Operator(Kind.SCALAR_SUBQUERIES, Message(), (plan, *subqueries))


def without_subqueries(plan: Plan) -> tuple[Plan, tuple[Plan, ...]]:
    """Split ``plan`` into its main query and its scalar subqueries."""
    if not isinstance(plan, Operator) or not plan.inputs:
        return plan, ()
    if plan.kind is Kind.SCALAR_SUBQUERIES:
        return plan.inputs[0], plan.inputs[1:]
    # DataFusion may have put operators above the one that holds the subqueries.
    first_input, subqueries = without_subqueries(plan.inputs[0])
    return plan.with_inputs(first_input, *plan.inputs[1:]), subqueries


# -- joins ---------------------------------------------------------------------------------------


def with_shared_build_side(join: Operator) -> Operator:
    """Turn a partitioned hash join into one whose probe partitions share one hash table."""
    return replace(join, message=join.message.without(HashJoinExec.PARTITION_MODE))


def semi_join(
    join: Operator, build: Plan, probe: Plan, on: Iterable[tuple[Expression, Expression]]
) -> Operator:
    """Keep the rows of ``probe`` whose key is in ``build``, comparing nulls as ``join`` does."""
    key_fields = [(HashJoinExec.ON, _key_pair(left, right)) for left, right in on]
    message = Message.of(
        *key_fields,
        (HashJoinExec.JOIN_TYPE, JoinType.RIGHT_SEMI),
        (HashJoinExec.NULL_EQUALITY, join.message.integer(HashJoinExec.NULL_EQUALITY)),
    )
    return Operator(Kind.HASH_JOIN, message, (build, probe))


def swap_join_sides(join: Operator, build_width: int, probe_width: int) -> Operator:
    """Swap the inputs of a hash join without changing its output.

    The widths are the column counts of the inputs before the swap::

        HashJoin(LEFT)   ->   HashJoin(RIGHT, projection=[1, 2, 0])
          a(x, y)               b(z)
          b(z)                  a(x, y)
    """
    new_type = _SWAPPED_JOIN_TYPE[join_type(join)]
    key_pairs = map(_key_pair, join_keys(join, PROBE_SIDE), join_keys(join, BUILD_SIDE))
    message = join.message.replace(HashJoinExec.JOIN_TYPE, new_type)
    message = message.replace(HashJoinExec.ON, *key_pairs)
    if message.has(HashJoinExec.FILTER):
        join_filter = _swap_filter_sides(message.message(HashJoinExec.FILTER))
        message = message.replace(HashJoinExec.FILTER, join_filter)
    if new_type in _EMITS_BOTH_SIDES:
        positions = message.packed(HashJoinExec.PROJECTION) or range(build_width + probe_width)
        projection = [_position_after_swap(old, build_width, probe_width) for old in positions]
        message = message.replace(HashJoinExec.PROJECTION, *projection)
    build, probe = join.inputs
    return Operator(join.kind, message, (probe, build))


def _swap_filter_sides(join_filter: Message) -> Message:
    columns = []
    for column in join_filter.messages(JoinFilter.COLUMN_INDICES):
        other_side = 1 - column.integer(ColumnIndex.SIDE)
        columns.append(column.replace(ColumnIndex.SIDE, other_side))
    return join_filter.replace(JoinFilter.COLUMN_INDICES, *columns)


def _position_after_swap(position: int, build_width: int, probe_width: int) -> int:
    if position < build_width:
        return position + probe_width
    if position < build_width + probe_width:
        return position - build_width
    return position  # not a column of either side


def _key_pair(left: Expression, right: Expression) -> Message:
    return Message.of((JoinOn.LEFT, left), (JoinOn.RIGHT, right))
