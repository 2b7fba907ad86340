"""New serialized operators, and changed copies of DataFusion's."""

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
from laminar.query.plan.operators import Expression, Operator, Plan
from laminar.query.plan.properties import join_keys, join_type
from laminar.query.plan.protobuf import Message

_ALL_ROWS: Final = -1


def project(plan: Plan, columns: Iterable[tuple[str, Expression]]) -> Operator:
    """Compute the named expressions."""
    fields: list[tuple[int, str | Expression]] = []
    for name, value in columns:
        fields += [(ProjectionExec.EXPR, value), (ProjectionExec.EXPR_NAME, name)]
    return Operator(Kind.PROJECTION, Message.of(*fields), (plan,))


def sort(plan: Plan, keys: Sequence[Message]) -> Operator:
    """Sort each partition. DataFusion skips it if it can prove that the input is sorted."""
    message = Message.of(
        *((SortExec.EXPR, Message.of((Expr.SORT, key))) for key in keys),
        (SortExec.FETCH, _ALL_ROWS),
        (SortExec.PRESERVE_PARTITIONING, True),
    )
    return Operator(Kind.SORT, message, (plan,))


def key_on(key: Message, value: Expression) -> Message:
    """A sort key with the same direction, for another value."""
    return key.replace(SortExpr.EXPR, value)


def spillable(plan: Operator, top_k_rows_max: int) -> Operator:
    """A sort with a large limit as a sort and a limit: DataFusion's top-k cannot spill."""
    fetch = plan.message.integer(SortExec.FETCH)
    if not top_k_rows_max < fetch < 2**32:
        return plan
    whole = plan.message.replace(SortExec.FETCH, _ALL_ROWS).replace(SortExec.DYNAMIC_FILTER)
    return limit(replace(plan, message=whole), fetch)


def limit(plan: Plan, rows: int) -> Operator:
    """The first rows of each partition."""
    return Operator(Kind.LOCAL_LIMIT, Message.of((LocalLimitExec.FETCH, rows)), (plan,))


def with_subqueries(plan: Plan, subqueries: Sequence[Plan]) -> Plan:
    """``plan``, whose expressions refer to the values of ``subqueries`` by position."""
    return Operator(Kind.SCALAR_SUBQUERIES, Message(), (plan, *subqueries)) if subqueries else plan


def without_subqueries(plan: Plan) -> tuple[Plan, tuple[Plan, ...]]:
    """The inverse of :func:`with_subqueries`. DataFusion may have put operators above them."""
    if not isinstance(plan, Operator) or len(plan.inputs) == 0:
        return plan, ()
    if plan.kind is Kind.SCALAR_SUBQUERIES:
        return plan.inputs[0], plan.inputs[1:]
    below, subqueries = without_subqueries(plan.inputs[0])
    return plan.over(below, *plan.inputs[1:]), subqueries


def copied(plan: Plan, columns: int, batch_rows: int) -> Operator:
    """The same rows in new batches: a filter copies batches below half of its own batch size."""
    message = Message.of(
        (FilterExec.EXPR, boolean(True)),
        *((FilterExec.PROJECTION, position) for position in range(columns)),
        (FilterExec.BATCH_SIZE, 2 * batch_rows),
    )
    return Operator(Kind.FILTER, message, (plan,))


def with_shared_build_side(join: Operator) -> Operator:
    """A partitioned hash join as one whose build side has a single partition."""
    return replace(join, message=join.message.replace(HashJoinExec.PARTITION_MODE))


def swapped(join: Operator, before: int, after: int) -> Operator:
    """A hash join with the same output and its sides swapped, which have so many columns."""
    mirrored = {"LEFT": "RIGHT", "RIGHT": "LEFT"}
    side, _, variant = join_type(join).name.partition("_")
    kind = JoinType[f"{mirrored.get(side, side)}_{variant}".rstrip("_")]
    pairs = map(_key_pair, join_keys(join, 1), join_keys(join, 0))
    message = join.message.replace(HashJoinExec.JOIN_TYPE, kind).replace(HashJoinExec.ON, *pairs)
    if message.has(HashJoinExec.FILTER):
        condition = message.message(HashJoinExec.FILTER)
        columns = (
            it.replace(ColumnIndex.SIDE, 1 - it.integer(ColumnIndex.SIDE))
            for it in condition.messages(JoinFilter.COLUMN_INDICES)
        )
        condition = condition.replace(JoinFilter.COLUMN_INDICES, *columns)
        message = message.replace(HashJoinExec.FILTER, condition)
    if not variant:  # semi, anti and mark joins emit the columns of one side
        moved = {n: n + after if n < before else n - before for n in range(before + after)}
        kept = message.packed(HashJoinExec.PROJECTION) or moved
        message = message.replace(HashJoinExec.PROJECTION, *(moved.get(n, n) for n in kept))
    return Operator(join.kind, message, join.inputs[::-1])


def semi_join(
    join: Operator, build: Plan, probe: Plan, on: Iterable[tuple[Expression, Expression]]
) -> Operator:
    """The rows of ``probe`` that have a key of ``build``, comparing nulls as ``join`` does."""
    message = Message.of(
        *((HashJoinExec.ON, _key_pair(left, right)) for left, right in on),
        (HashJoinExec.JOIN_TYPE, JoinType.RIGHT_SEMI),
        (HashJoinExec.NULL_EQUALITY, join.message.integer(HashJoinExec.NULL_EQUALITY)),
    )
    return Operator(Kind.HASH_JOIN, message, (build, probe))


def empty(schema: Message) -> Operator:
    """One partition without rows."""
    return Operator(Kind.EMPTY, Message.of((EmptyExec.SCHEMA, schema)))


def schema_probe(plan: Plan) -> Operator:
    """An operator that emits one empty batch with the schema of ``plan``, and reads nothing.

    Plans have no schema in Python. A cross join with an empty side opens the other side, but never
    polls it; a nested loop join without results emits an empty batch.
    """
    if isinstance(plan, Operator) and plan.kind is Kind.SCALAR_SUBQUERIES:
        return plan.over(schema_probe(plan.inputs[0]), *plan.inputs[1:])
    unread = Operator(Kind.CROSS_JOIN, Message(), (empty(Message()), plan))
    return Operator(Kind.NESTED_LOOP_JOIN, Message(), (empty(Message()), unread))


def _key_pair(left: Expression, right: Expression) -> Message:
    return Message.of((JoinOn.LEFT, left), (JoinOn.RIGHT, right))
