"""Reads the properties of serialized operators: keys, limits, and what they require of inputs.

The other modules of the planner call these functions instead of interpreting DataFusion's fields.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from laminar.query.plan.fields import (
    AggregateExec,
    AggregateExpr,
    AggregateMode,
    CoalescePartitionsExec,
    ColumnIndex,
    Expr,
    FileScanExec,
    FileScanExecConf,
    FilterExec,
    GlobalLimitExec,
    HashJoinExec,
    HashRepartition,
    JoinFilter,
    JoinOn,
    JoinType,
    Kind,
    ListUnnest,
    LocalLimitExec,
    MaybeFilter,
    NestedLoopJoinExec,
    Partitioning,
    PartitionMode,
    ProjectionExec,
    RepartitionExec,
    Schema,
    SortExec,
    SortExpr,
    SortPreservingMergeExec,
    UnnestExec,
    WindowAggExec,
    WindowExpr,
)
from laminar.query.plan.operators import (
    FILE_SCANS,
    Expression,
    Operator,
    Plan,
    Read,
    reads,
    walk_operators,
)
from laminar.query.plan.protobuf import Message
from laminar.query.plan.windows import window_functions

JOIN_FIELDS: Final[dict[Kind, type[HashJoinExec | NestedLoopJoinExec]]] = {
    Kind.HASH_JOIN: HashJoinExec,
    Kind.NESTED_LOOP_JOIN: NestedLoopJoinExec,
}
NO_COLUMNS: Final = 2**32 - 1
"""The only position in the projection of a join that emits no column."""

_KEEPS_ROWS: Final = {
    Kind.COALESCE_PARTITIONS,
    Kind.PROJECTION,
    Kind.SORT,
    Kind.SORT_PRESERVING_MERGE,
    Kind.WINDOW,
}
_OPTIONAL_FETCH_FIELD: Final = {
    Kind.FILTER: FilterExec.FETCH,
    Kind.HASH_JOIN: HashJoinExec.FETCH,
    Kind.COALESCE_PARTITIONS: CoalescePartitionsExec.FETCH,
    Kind.LOCAL_LIMIT: LocalLimitExec.FETCH,
}
_BOUNDED_WINDOW_MODES: Final = (
    WindowAggExec.LINEAR,
    WindowAggExec.PARTIALLY_SORTED,
    WindowAggExec.SORTED,
)


# -- partitioning --------------------------------------------------------------------------------


def hash_keys(repartition: Operator) -> tuple[Expression, ...]:
    """Return the keys of a repartition; empty if it does not hash."""
    partitioning = repartition.message.message(RepartitionExec.PARTITIONING)
    return tuple(partitioning.message(Partitioning.HASH).repeated(HashRepartition.HASH_EXPR))


def needs_partitioning(operator: Operator) -> bool:
    """Whether ``operator`` relies on rows with equal keys being in one partition."""
    if operator.kind is Kind.AGGREGATE:
        mode = operator.message.integer(AggregateExec.MODE)
        return mode in (AggregateMode.FINAL_PARTITIONED, AggregateMode.SINGLE_PARTITIONED)
    if operator.kind is Kind.WINDOW:
        functions = window_functions(operator)
        return any(function.has(WindowExpr.PARTITION_BY) for function in functions)
    return is_partitioned_join(operator)


# -- order ---------------------------------------------------------------------------------------


class SortExpression(NamedTuple):
    """A decoded sort key."""

    expression: Expression
    is_descending: bool
    nulls_first: bool


def encode_sort_key(expression: Expression, *, is_descending: bool) -> Message:
    """Build a sort key that puts nulls last."""
    return Message.of((SortExpr.EXPR, expression), (SortExpr.ASC, not is_descending))


def decode_sort_key(key: Message) -> SortExpression:
    """Read the expression and the direction of a serialized sort key."""
    return SortExpression(
        key.repeated(SortExpr.EXPR)[0],
        is_descending=not key.integer(SortExpr.ASC),
        nulls_first=bool(key.integer(SortExpr.NULLS_FIRST)),
    )


def declares_order(operator: Operator) -> bool:
    """Whether DataFusion knows the output of ``operator`` to be sorted, whatever the input."""
    if operator.kind in FILE_SCANS:
        config = operator.message.message(FileScanExec.BASE_CONF)
        return config.has(FileScanExecConf.OUTPUT_ORDERING)
    return operator.kind in (Kind.SORT, Kind.GENERATE_SERIES)


def preserves_order(repartition: Operator) -> bool:
    """Whether a repartition merges its sorted inputs."""
    return bool(repartition.message.integer(RepartitionExec.PRESERVE_ORDER))


def needs_order(operator: Operator) -> bool:
    """Whether ``operator`` may rely on an input order that :func:`required_order` cannot state."""
    message = operator.message
    if operator.kind is Kind.AGGREGATE:
        if is_final(operator):
            return False  # partial states can be merged in any order
        functions = aggregate_functions(operator)
        return any(function.has(AggregateExpr.ORDERING_REQ) for function in functions)
    if operator.kind is Kind.WINDOW:
        return message.has(WindowAggExec.LINEAR) or message.has(WindowAggExec.PARTIALLY_SORTED)
    if operator.kind in (Kind.FILTER, Kind.HASH_JOIN):
        return stops_early(operator)
    return operator.kind in (Kind.GLOBAL_LIMIT, Kind.LOCAL_LIMIT)


def required_order(operator: Operator) -> list[Message]:
    """Return the sort keys that a merge or a window requires of its input."""
    if operator.kind is Kind.SORT_PRESERVING_MERGE:
        return sort_keys(operator)
    function = window_functions(operator)[0]
    partition_by = function.repeated(WindowExpr.PARTITION_BY)
    # Any order of the partition keys will do, and that of an existing sort costs nothing.
    existing_keys = {}
    for key in _sort_keys_below(operator):
        expression = decode_sort_key(key).expression
        if expression in partition_by:
            existing_keys[expression] = key
    keys = list(existing_keys.values())
    for expression in partition_by:
        if expression not in existing_keys:
            keys.append(encode_sort_key(expression, is_descending=False))
    return keys + function.messages(WindowExpr.ORDER_BY)


def _sort_keys_below(window: Operator) -> list[Message]:
    """Return the keys of the sort that feeds a chain of windows; empty if no sort does."""
    child = window.inputs[0]
    while isinstance(child, Operator) and child.kind is Kind.WINDOW:
        child = child.inputs[0]
    if isinstance(child, Operator) and child.kind is Kind.SORT:
        return sort_keys(child)
    return []


def sort_keys(operator: Operator) -> list[Message]:
    """Return the keys of a sort or a merge."""
    field = SortExec.EXPR if operator.kind is Kind.SORT else SortPreservingMergeExec.EXPR
    return [key.message(Expr.SORT) for key in operator.message.messages(field)]


# -- limits --------------------------------------------------------------------------------------


def stops_early(operator: Operator) -> bool:
    """Whether ``operator`` is a sort, merge, filter or hash join with a built-in limit."""
    match operator.kind:
        case Kind.SORT:
            return _is_limit(operator.message.integer(SortExec.FETCH))
        case Kind.SORT_PRESERVING_MERGE:
            return _is_limit(operator.message.integer(SortPreservingMergeExec.FETCH))
        case Kind.FILTER:
            return operator.message.has(FilterExec.FETCH)
        case Kind.HASH_JOIN:
            return operator.message.has(HashJoinExec.FETCH)
    return False


def row_limit(operator: Operator) -> int | None:
    """Return after how many rows a filter, join, limit or coalesce stops, with any offset."""
    message = operator.message
    if operator.kind is Kind.GLOBAL_LIMIT:
        fetch = message.integer(GlobalLimitExec.FETCH)
        if not _is_limit(fetch):
            return None
        return message.integer(GlobalLimitExec.SKIP) + fetch
    field = _OPTIONAL_FETCH_FIELD.get(operator.kind)
    if field is None or not message.has(field):
        return None
    return message.integer(field)


def top_k_of(sort: Operator) -> tuple[list[Message], int]:
    """Return the sort keys and the row count of a sort with a limit."""
    return sort_keys(sort), sort.message.integer(SortExec.FETCH)


def has_top_k(plan: Plan) -> bool:
    """Whether a stage has a sort with a limit. All partitions of that sort share a threshold."""
    operators = walk_operators(plan)
    return any(operator.kind is Kind.SORT and stops_early(operator) for operator in operators)


def _is_limit(fetch: int) -> bool:
    # A signed ``fetch`` is -1 without a limit, which becomes unsigned once it has been encoded.
    return 0 <= fetch < 2**63


# -- projections and filters ---------------------------------------------------------------------


def named_outputs(operator: Operator) -> list[tuple[str, Expression]]:
    """Return the name and the expression of each column of a projection.

    For a plain aggregation these are the group keys, which are its first columns. For any
    other operator the result is empty.
    """
    if operator.kind is not Kind.PROJECTION:
        return group_keys(operator) if is_plain_aggregation(operator) else []
    names = operator.message.repeated(ProjectionExec.EXPR_NAME)
    values = operator.message.repeated(ProjectionExec.EXPR)
    return [(name.decode(), value) for name, value in zip(names, values, strict=True)]


def embedded_projection(operator: Operator) -> list[int] | None:
    """Return the positions of the input columns that a filter or a join emits; None for all."""
    if operator.kind is Kind.FILTER:
        return operator.message.packed(FilterExec.PROJECTION)
    if operator.kind not in JOIN_FIELDS:
        return None
    positions = operator.message.packed(JOIN_FIELDS[operator.kind].PROJECTION)
    return [] if positions == [NO_COLUMNS] else positions or None


def filter_condition(operator: Operator) -> Expression:
    """Return the predicate of a filter."""
    return operator.message.repeated(FilterExec.EXPR)[0]


def unnested_positions(unnest: Operator) -> set[int]:
    """The input columns that ``unnest`` expands. It repeats all others."""
    lists = unnest.message.messages(UnnestExec.LIST_TYPE_COLUMNS)
    positions = {unnested.integer(ListUnnest.INDEX_IN_INPUT_SCHEMA) for unnested in lists}
    return positions.union(unnest.message.packed(UnnestExec.STRUCT_TYPE_COLUMNS))


# -- joins ---------------------------------------------------------------------------------------


def join_type(join: Operator) -> JoinType:
    """Return the type of any join. A cross join counts as an inner join."""
    if join.kind in JOIN_FIELDS:
        return JoinType(join.message.integer(JOIN_FIELDS[join.kind].JOIN_TYPE))
    return JoinType.INNER


class JoinCondition(NamedTuple):
    """The condition that a join tests on pairs of rows, apart from its keys."""

    expression: Expression
    sources: Sequence[tuple[int, int]]
    """For each column that the expression refers to, its side and its position in that side."""
    fields: Sequence[Message]
    """The serialized Arrow field of each such column."""


def join_condition(join: Operator) -> JoinCondition | None:
    """Return the condition of any join; None if the join only has keys."""
    if join.kind not in JOIN_FIELDS or not join.message.has(JOIN_FIELDS[join.kind].FILTER):
        return None
    message = join.message.message(JOIN_FIELDS[join.kind].FILTER)
    sources = [
        (source.integer(ColumnIndex.SIDE), source.integer(ColumnIndex.INDEX))
        for source in message.messages(JoinFilter.COLUMN_INDICES)
    ]
    fields = message.message(JoinFilter.SCHEMA).messages(Schema.COLUMNS)
    return JoinCondition(message.repeated(JoinFilter.EXPRESSION)[0], sources, fields)


def nulls_are_equal(join: Operator) -> bool:
    """Whether a null key of a hash join matches another null."""
    return join.kind is Kind.HASH_JOIN and bool(join.message.integer(HashJoinExec.NULL_EQUALITY))


def join_keys(join: Operator, side: int) -> tuple[Expression, ...]:
    """Return the keys of a hash join's ``BUILD_SIDE`` or ``PROBE_SIDE``; none for other joins."""
    if join.kind is not Kind.HASH_JOIN:
        return ()
    field = (JoinOn.LEFT, JoinOn.RIGHT)[side]
    return tuple(pair.repeated(field)[0] for pair in join.message.messages(HashJoinExec.ON))


def is_partitioned_join(operator: Operator) -> bool:
    """Whether ``operator`` joins co-partitioned inputs, instead of sharing one build side."""
    if operator.kind is not Kind.HASH_JOIN:
        return False
    return operator.message.integer(HashJoinExec.PARTITION_MODE) == PartitionMode.PARTITIONED


def is_null_aware(join: Operator) -> bool:
    """Whether ``join`` implements ``NOT IN``, where a null on the probe side affects every row."""
    return join.kind is Kind.HASH_JOIN and bool(join.message.integer(HashJoinExec.NULL_AWARE))


# -- aggregations --------------------------------------------------------------------------------


def aggregate_functions(aggregation: Operator) -> list[Message]:
    """Return the ``PhysicalAggregateExprNode`` of each function that an aggregation computes."""
    expressions = aggregation.message.messages(AggregateExec.AGGR_EXPR)
    return [expression.message(Expr.AGGREGATE_EXPR) for expression in expressions]


def aggregate_name(function: Message) -> str:
    """Return the name of one of :func:`aggregate_functions`, such as ``sum``."""
    return function.text(AggregateExpr.USER_DEFINED_AGGR_FUNCTION)


def call_operands(aggregation: Operator) -> list[Expression]:
    """Return the conditions, arguments and sort keys of an aggregation's functions."""
    values = []
    for condition in aggregation.message.messages(AggregateExec.FILTER_EXPR):
        values += condition.repeated(MaybeFilter.EXPR)
    for function in aggregate_functions(aggregation):
        values += function.repeated(AggregateExpr.EXPR)
        order = map(decode_sort_key, function.messages(AggregateExpr.ORDERING_REQ))
        values += (key.expression for key in order)
    return values


def sole_extreme(aggregation: Operator) -> SortExpression | None:
    """If an aggregation is just one ``min`` or ``max``, return the order that puts it first."""
    message = aggregation.message
    functions = aggregate_functions(aggregation)
    if len(functions) != 1 or not is_plain_aggregation(aggregation) or group_keys(aggregation):
        return None
    if merges_totals(aggregation) or any(message.repeated(AggregateExec.FILTER_EXPR)):
        return None
    [function] = functions
    name = aggregate_name(function)
    if name not in ("min", "max") or function.has(AggregateExpr.FUN_DEFINITION):
        return None
    argument = function.repeated(AggregateExpr.EXPR)[0]
    return SortExpression(argument, is_descending=name == "max", nulls_first=False)


def is_final(aggregation: Operator) -> bool:
    """Whether an aggregation merges the states that a partial one has emitted."""
    mode = aggregation.message.integer(AggregateExec.MODE)
    return mode in (AggregateMode.FINAL, AggregateMode.FINAL_PARTITIONED)


def holds_input(operator: Operator) -> bool:
    """Whether ``operator`` may keep all of its input, and spills what does not fit its memory."""
    if operator.kind is Kind.AGGREGATE:
        return needs_partitioning(operator)
    return operator.kind is Kind.SORT and not stops_early(operator)


def merges_totals(operator: Operator) -> bool:
    """Whether ``operator`` is a final aggregation without group keys."""
    return (
        operator.kind is Kind.AGGREGATE
        and operator.message.integer(AggregateExec.MODE) == AggregateMode.FINAL
        and not operator.message.has(AggregateExec.GROUP_EXPR)
    )


def emits_slices(plan: Plan) -> bool:
    """Whether ``plan`` emits slices of one large batch that holds all groups of an aggregation."""
    if not isinstance(plan, Operator):
        return False
    if plan.kind in (Kind.PROJECTION, Kind.FILTER):
        return emits_slices(plan.inputs[0])
    return plan.kind is Kind.AGGREGATE


def group_keys(aggregation: Operator) -> list[tuple[str, Expression]]:
    """Return the name and the expression of each group key."""
    names = aggregation.message.repeated(AggregateExec.GROUP_EXPR_NAME)
    values = aggregation.message.repeated(AggregateExec.GROUP_EXPR)
    return [(name.decode(), value) for name, value in zip(names, values, strict=True)]


def is_plain_aggregation(operator: Operator) -> bool:
    """Whether ``operator`` is an aggregation with neither grouping sets nor a limit."""
    message = operator.message
    return (
        operator.kind is Kind.AGGREGATE
        and not message.has(AggregateExec.NULL_EXPR)
        and not message.has(AggregateExec.LIMIT)
        and not message.integer(AggregateExec.HAS_GROUPING_SET)
    )


# -- windows -------------------------------------------------------------------------------------


def window_names(window: Operator) -> list[str]:
    """Return the names of the columns that a window appends."""
    return [function.text(WindowExpr.NAME) for function in window_functions(window)]


def window_partition_keys(window: Operator) -> set[Expression]:
    """Return the expressions by which all functions of a window are partitioned."""
    functions = window_functions(window)
    keys = [set(function.repeated(WindowExpr.PARTITION_BY)) for function in functions]
    return set.intersection(*keys)


def buffered_reads(plan: Plan) -> list[Read]:
    """Return the reads whose partitions a window holds whole, outside DataFusion's memory pool."""
    buffered = []
    for operator in walk_operators(plan):
        if operator.kind is not Kind.WINDOW:
            continue
        is_bounded = any(map(operator.message.has, _BOUNDED_WINDOW_MODES))
        gets_all_rows = all(node.kind in _KEEPS_ROWS for node in walk_operators(operator))
        if gets_all_rows and not is_bounded:
            buffered += reads(operator)
    return buffered
