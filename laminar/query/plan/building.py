"""Constructs serialized operators, and rewrites single operators that DataFusion planned.

Plans are immutable, so no function changes its arguments. Scans are constructed in ``scans``.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import starmap
from typing import Final

from laminar.query.plan.expressions import boolean
from laminar.query.plan.fields import (
    AggregateExec,
    ColumnIndex,
    EmptyExec,
    Expr,
    FilterExec,
    GenerateSeries,
    GlobalLimitExec,
    HashJoinExec,
    JoinFilter,
    JoinOn,
    JoinType,
    Kind,
    LocalLimitExec,
    PartitionMode,
    ProjectionExec,
    Schema,
    SortExec,
    SortExpr,
)
from laminar.query.plan.operators import (
    BUILD_SIDE,
    PROBE_SIDE,
    Exchange,
    Expression,
    Operator,
    Plan,
)
from laminar.query.plan.properties import (
    JOIN_FIELDS,
    NO_COLUMNS,
    JoinCondition,
    join_condition,
    join_keys,
    join_type,
)
from laminar.query.plan.protobuf import Message

_NO_LIMIT: Final = -1
_TOP_K_BATCHES_MAX: Final = 4
"""A top-k of this many batches needs no more memory than a sort that spills."""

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


def nth_row(plan: Plan, count: int) -> Operator:
    """Keep only row number ``count``, counted from 1, of a plan with one partition."""
    message = Message.of((GlobalLimitExec.SKIP, count - 1), (GlobalLimitExec.FETCH, 1))
    return Operator(Kind.GLOBAL_LIMIT, message, (plan,))


def filter_rows(plan: Plan, condition: Expression, column_count: int, batch_rows: int) -> Operator:
    """Keep the rows that meet ``condition``, in batches of ``batch_rows``."""
    message = Message.of((FilterExec.EXPR, condition), (FilterExec.BATCH_SIZE, batch_rows))
    message = message.replace(FilterExec.PROJECTION, *range(column_count))
    return Operator(Kind.FILTER, message, (plan,))


def with_condition(filter_operator: Operator, condition: Expression) -> Operator:
    """Return a filter with another predicate."""
    message = filter_operator.message.replace(FilterExec.EXPR, condition)
    return replace(filter_operator, message=message)


def copy_batches(plan: Plan, column_count: int, batch_rows: int) -> Operator:
    """Copy the rows of ``plan`` into new batches.

    A filter that is always true does this, because it copies batches below half of its batch size.
    """
    return filter_rows(plan, boolean(True), column_count, 2 * batch_rows)


def with_batch_rows(plan: Plan, planned_rows: int, rows: int) -> Plan:
    """Adapt the operators that were planned for batches of ``planned_rows`` to ``rows``."""
    if rows == planned_rows or not isinstance(plan, Operator):
        return plan
    plan = plan.with_inputs(*(with_batch_rows(child, planned_rows, rows) for child in plan.inputs))
    if plan.kind is Kind.FILTER:
        size = max(1, plan.message.integer(FilterExec.BATCH_SIZE) * rows // planned_rows)
        return replace(plan, message=plan.message.replace(FilterExec.BATCH_SIZE, size))
    if plan.kind is Kind.GENERATE_SERIES:
        return replace(plan, message=plan.message.replace(GenerateSeries.TARGET_BATCH_SIZE, rows))
    return make_spillable(plan, _TOP_K_BATCHES_MAX * rows) if plan.kind is Kind.SORT else plan


def with_leaf(chain: Plan, leaf: Plan) -> Plan:
    """Put ``leaf`` in place of the bottom of a chain of single-input operators."""
    if isinstance(chain, Operator) and chain.inputs:
        return chain.with_inputs(with_leaf(chain.inputs[0], leaf))
    return leaf


def without_repeats(plan: Plan, columns: Iterable[tuple[str, Expression]]) -> Operator:
    """Project ``plan``, and drop the repeated rows of each partition as far as memory allows."""
    # Only aggregate functions would need the input's schema.
    fields: list[tuple[int, str | bytes | int]] = [(AggregateExec.INPUT_SCHEMA, b"")]
    for name, expression in columns:
        fields.append((AggregateExec.GROUP_EXPR, expression))
        fields.append((AggregateExec.GROUP_EXPR_NAME, name))
        fields.append((AggregateExec.GROUPS, False))
    return Operator(Kind.AGGREGATE, Message.of(*fields), (plan,))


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


def sort(plan: Plan, keys: Sequence[Message], rows_max: int = _NO_LIMIT) -> Operator:
    """Sort each partition. DataFusion skips the sort if it can prove that the input is sorted."""
    key_fields = [(SortExec.EXPR, Message.of((Expr.SORT, key))) for key in keys]
    message = Message.of(
        *key_fields,
        (SortExec.FETCH, rows_max),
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
    build: Plan, probe: Plan, on: Iterable[tuple[Expression, Expression]], *, nulls_are_equal: bool
) -> Operator:
    """Keep the rows of ``probe`` whose key is in ``build``, which all partitions share."""
    message = Message.of(
        (HashJoinExec.JOIN_TYPE, JoinType.RIGHT_SEMI),
        (HashJoinExec.NULL_EQUALITY, nulls_are_equal),
    )
    message = message.replace(HashJoinExec.ON, *starmap(_key_pair, on))
    return Operator(Kind.HASH_JOIN, message, (build, probe))


def inner_join(
    build: Exchange, probe: Exchange, condition: JoinCondition | None, projection: Sequence[int]
) -> Operator:
    """Build a partitioned join on the keys of its inputs."""
    message = Message.of((HashJoinExec.PARTITION_MODE, PartitionMode.PARTITIONED))
    message = message.replace(HashJoinExec.ON, *map(_key_pair, build.keys, probe.keys))
    message = message.replace(HashJoinExec.PROJECTION, *(projection or [NO_COLUMNS]))
    if condition is not None:
        message = message.replace(HashJoinExec.FILTER, _encode_condition(condition))
    return Operator(Kind.HASH_JOIN, message, (build, probe), is_placed=True)


def swap_join_sides(join: Operator, build_width: int, probe_width: int) -> Operator:
    """Swap the inputs of a join without changing its output.

    The widths are the column counts of the inputs before the swap::

        HashJoin(LEFT)   ->   HashJoin(RIGHT, projection=[1, 2, 0])
          a(x, y)               b(z)
          b(z)                  a(x, y)
    """
    # A nested loop join without a condition is a cross join that can have a projection.
    kind = Kind.NESTED_LOOP_JOIN if join.kind is Kind.CROSS_JOIN else join.kind
    numbers = JOIN_FIELDS[kind]
    new_type = _SWAPPED_JOIN_TYPE[join_type(join)]
    message = join.message.replace(numbers.JOIN_TYPE, new_type)
    if kind is Kind.HASH_JOIN:
        key_pairs = map(_key_pair, join_keys(join, PROBE_SIDE), join_keys(join, BUILD_SIDE))
        message = message.replace(HashJoinExec.ON, *key_pairs)
    if (condition := join_condition(join)) is not None:
        sources = [(1 - side, position) for side, position in condition.sources]
        swapped = _encode_condition(condition._replace(sources=sources))
        message = message.replace(numbers.FILTER, swapped)
    if new_type in _EMITS_BOTH_SIDES:
        positions = message.packed(numbers.PROJECTION) or range(build_width + probe_width)
        projection = [_position_after_swap(old, build_width, probe_width) for old in positions]
        message = message.replace(numbers.PROJECTION, *projection)
    return replace(join, kind=kind, message=message, inputs=join.inputs[::-1])


def _encode_condition(condition: JoinCondition) -> Message:
    sources = [
        Message.of((ColumnIndex.INDEX, position), (ColumnIndex.SIDE, side))
        for side, position in condition.sources
    ]
    schema = Message().replace(Schema.COLUMNS, *condition.fields)
    message = Message.of((JoinFilter.EXPRESSION, condition.expression), (JoinFilter.SCHEMA, schema))
    return message.replace(JoinFilter.COLUMN_INDICES, *sources)


def _position_after_swap(position: int, build_width: int, probe_width: int) -> int:
    if position < build_width:
        return position + probe_width
    if position < build_width + probe_width:
        return position - build_width
    return position  # not a column of either side


def _key_pair(left: Expression, right: Expression) -> Message:
    return Message.of((JoinOn.LEFT, left), (JoinOn.RIGHT, right))
