"""What a serialized operator does, and what it requires of its input."""

from __future__ import annotations

import re
from typing import Final

from laminar.query.plan.fields import (
    AggregateExec,
    AggregateExpr,
    AggregateMode,
    CoalescePartitionsExec,
    Expr,
    FileScanExec,
    FileScanExecConf,
    FilterExec,
    GlobalLimitExec,
    HashJoinExec,
    HashRepartition,
    JoinOn,
    JoinType,
    Kind,
    LocalLimitExec,
    NestedLoopJoinExec,
    Partitioning,
    PartitionMode,
    ProjectionExec,
    RepartitionExec,
    SortExec,
    SortExpr,
    SortPreservingMergeExec,
    WindowAggExec,
    WindowExpr,
)
from laminar.query.plan.operators import (
    FILE_SCANS,
    Expression,
    NotDistributableError,
    Operator,
    Plan,
    Read,
    walk,
)
from laminar.query.plan.protobuf import Message

_KEEPS_ROWS: Final = {
    Kind.COALESCE_PARTITIONS,
    Kind.PROJECTION,
    Kind.SORT,
    Kind.SORT_PRESERVING_MERGE,
    Kind.WINDOW,
}
_REVERSIBLE: Final = ("avg", "count", "max", "min", "sum")
"""Window functions whose value does not depend on the order of the rows in the frame."""
_NEGATIVE: Final = 2**63
"""A signed ``fetch`` is -1 without a limit, and integers are read as unsigned."""


def declares_order(operator: Operator) -> bool:
    """Whether DataFusion knows the output to be sorted, whatever the input."""
    if operator.kind in FILE_SCANS:
        config = operator.message.message(FileScanExec.BASE_CONF)
        return config.has(FileScanExecConf.OUTPUT_ORDERING)
    return operator.kind in (Kind.SORT, Kind.GENERATE_SERIES)


def hash_keys(repartition: Operator) -> tuple[Expression, ...]:
    """The keys of a repartition; none if it does not hash."""
    partitioning = repartition.message.message(RepartitionExec.PARTITIONING)
    return tuple(partitioning.message(Partitioning.HASH).repeated(HashRepartition.HASH_EXPR))


def preserves_order(repartition: Operator) -> bool:
    """Whether a repartition merges its sorted inputs."""
    return bool(repartition.message.integer(RepartitionExec.PRESERVE_ORDER))


def join_type(join: Operator) -> JoinType:
    """A cross join is an inner join."""
    if join.kind is Kind.HASH_JOIN:
        return JoinType(join.message.integer(HashJoinExec.JOIN_TYPE))
    if join.kind is Kind.NESTED_LOOP_JOIN:
        return JoinType(join.message.integer(NestedLoopJoinExec.JOIN_TYPE))
    return JoinType.INNER


def join_keys(join: Operator, side: int) -> tuple[Expression, ...]:
    """The keys of an input of a hash join."""
    field = (JoinOn.LEFT, JoinOn.RIGHT)[side]
    return tuple(pair.repeated(field)[0] for pair in join.message.messages(HashJoinExec.ON))


def group_keys(operator: Operator) -> list[Expression]:
    """The first output columns of a partial aggregation without grouping sets; otherwise none."""
    message = operator.message
    is_plain = (
        operator.kind is Kind.AGGREGATE
        and message.integer(AggregateExec.MODE) == AggregateMode.PARTIAL
        and not message.has(AggregateExec.NULL_EXPR)
        and not message.has(AggregateExec.LIMIT)
        and not message.integer(AggregateExec.HAS_GROUPING_SET)
    )
    return message.repeated(AggregateExec.GROUP_EXPR) if is_plain else []


def named_outputs(operator: Operator) -> list[tuple[str, Expression]]:
    """The columns of a projection, or the :func:`group_keys` of an aggregation."""
    message = operator.message
    if operator.kind is Kind.PROJECTION:
        names = map(bytes.decode, message.repeated(ProjectionExec.EXPR_NAME))
        return list(zip(names, message.repeated(ProjectionExec.EXPR), strict=True))
    pairs = zip(message.repeated(AggregateExec.GROUP_EXPR_NAME), group_keys(operator), strict=False)
    return [(name.decode(), key) for name, key in pairs]


def kept_columns(operator: Operator) -> list[int]:
    """The columns of its input or inputs that a filter or hash join emits; none if it emits all."""
    is_filter = operator.kind is Kind.FILTER
    return operator.message.packed(FilterExec.PROJECTION if is_filter else HashJoinExec.PROJECTION)


def stops_early(operator: Operator) -> bool:
    """Whether a sort, merge, filter or hash join emits only its first rows."""
    match operator.kind:
        case Kind.SORT:
            return operator.message.integer(SortExec.FETCH) < _NEGATIVE
        case Kind.SORT_PRESERVING_MERGE:
            return operator.message.integer(SortPreservingMergeExec.FETCH) < _NEGATIVE
        case Kind.FILTER:
            return operator.message.has(FilterExec.FETCH)
        case Kind.HASH_JOIN:
            return operator.message.has(HashJoinExec.FETCH)
    return False


def condition(filter_: Operator) -> Expression:
    """What the rows of a filter pass."""
    return filter_.message.repeated(FilterExec.EXPR)[0]


def rows_taken(operator: Operator) -> int | None:
    """After how many rows a filter, limit or coalescing of partitions stops, if it does."""
    message = operator.message
    if operator.kind is Kind.GLOBAL_LIMIT:
        fetch = message.integer(GlobalLimitExec.FETCH)
        return message.integer(GlobalLimitExec.SKIP) + fetch if fetch < _NEGATIVE else None
    field = {
        Kind.FILTER: FilterExec.FETCH,
        Kind.COALESCE_PARTITIONS: CoalescePartitionsExec.FETCH,
        Kind.LOCAL_LIMIT: LocalLimitExec.FETCH,
    }.get(operator.kind)
    return message.integer(field) if field and message.has(field) else None


def has_top_k(plan: Plan) -> bool:
    """Whether a sort in this stage has a limit. All its partitions then share a threshold."""
    sorts = (one for one in walk(plan) if isinstance(one, Operator) and one.kind is Kind.SORT)
    return any(map(stops_early, sorts))


def sort_key(key: Message) -> tuple[Expression, bool, bool]:
    """Its value, whether it is descending, and whether nulls come first."""
    return (
        _sorted_value(key),
        not key.integer(SortExpr.ASC),
        bool(key.integer(SortExpr.NULLS_FIRST)),
    )


def is_partitioned_join(operator: Operator) -> bool:
    """Whether it joins equal partitions of its inputs, instead of sharing one build side."""
    mode = operator.message.integer(HashJoinExec.PARTITION_MODE)
    return operator.kind is Kind.HASH_JOIN and mode == PartitionMode.PARTITIONED


def is_null_aware(join: Operator) -> bool:
    """Whether it implements ``NOT IN``, where one null on the probe side changes every row."""
    return join.kind is Kind.HASH_JOIN and bool(join.message.integer(HashJoinExec.NULL_AWARE))


def needs_partitioning(operator: Operator) -> bool:
    """Whether it relies on equal keys being in one partition."""
    if operator.kind is Kind.AGGREGATE:
        mode = operator.message.integer(AggregateExec.MODE)
        return mode in (AggregateMode.FINAL_PARTITIONED, AggregateMode.SINGLE_PARTITIONED)
    if operator.kind is Kind.WINDOW:
        return any(it.has(WindowExpr.PARTITION_BY) for it in _window_functions(operator))
    return is_partitioned_join(operator)


def merges_totals(operator: Operator) -> bool:
    """Whether it is a final aggregation without keys."""
    return (
        operator.kind is Kind.AGGREGATE
        and operator.message.integer(AggregateExec.MODE) == AggregateMode.FINAL
        and not operator.message.has(AggregateExec.GROUP_EXPR)
    )


def aggregate_functions(aggregation: Operator) -> list[Message]:
    """Each is a ``PhysicalAggregateExprNode``."""
    expressions = aggregation.message.messages(AggregateExec.AGGR_EXPR)
    return [it.message(Expr.AGGREGATE_EXPR) for it in expressions]


def needs_order(operator: Operator) -> bool:
    """Whether it may rely on an order of its input that :func:`required_order` cannot state."""
    message = operator.message
    if operator.kind is Kind.AGGREGATE:
        is_ordered = any(it.has(AggregateExpr.ORDERING_REQ) for it in aggregate_functions(operator))
        merges_any_order = (AggregateMode.FINAL, AggregateMode.FINAL_PARTITIONED)
        return is_ordered and message.integer(AggregateExec.MODE) not in merges_any_order
    if operator.kind is Kind.WINDOW:
        return message.has(WindowAggExec.LINEAR) or message.has(WindowAggExec.PARTIALLY_SORTED)
    if operator.kind in (Kind.FILTER, Kind.HASH_JOIN):
        return stops_early(operator)
    return operator.kind in (Kind.GLOBAL_LIMIT, Kind.LOCAL_LIMIT)


def buffered_reads(plan: Plan) -> list[Read]:
    """The reads whose partitions a window holds whole, outside DataFusion's memory pool."""
    bounded = (WindowAggExec.LINEAR, WindowAggExec.PARTIALLY_SORTED, WindowAggExec.SORTED)
    reads = []
    for node in walk(plan):
        if isinstance(node, Operator) and node.kind is Kind.WINDOW:
            below = list(walk(node))
            kinds = {one.kind for one in below if isinstance(one, Operator)}
            if not any(map(node.message.has, bounded)) and kinds <= _KEEPS_ROWS:
                reads += [one for one in below if isinstance(one, Read)]
    return reads


def required_order(operator: Operator) -> list[Message]:
    """The sort keys that a merge or a window requires of its input."""
    if operator.kind is Kind.SORT_PRESERVING_MERGE:
        return _sort_keys(operator.message, SortPreservingMergeExec.EXPR)
    below, function = operator.inputs[0], _window_functions(operator)[0]
    while isinstance(below, Operator) and below.kind is Kind.WINDOW:
        below = below.inputs[0]
    existing = []
    if isinstance(below, Operator) and below.kind is Kind.SORT:
        existing = _sort_keys(below.message, SortExec.EXPR)
    # Any order of the partition keys will do, and the existing one costs nothing.
    values = function.repeated(WindowExpr.PARTITION_BY)
    keys = {_sorted_value(key): key for key in existing if _sorted_value(key) in values}
    others = [
        Message.of((SortExpr.EXPR, it), (SortExpr.ASC, True)) for it in values if it not in keys
    ]
    return [*keys.values(), *others, *function.messages(WindowExpr.ORDER_BY)]


def check_window(window: Operator) -> None:
    """Raise :class:`NotDistributableError` if serialization has changed a function's meaning.

    It does not keep these three properties; only the column's name records them.
    """
    for function in _window_functions(window):
        name = function.text(WindowExpr.NAME)
        if " FILTER (WHERE " in name:
            raise NotDistributableError("a window function with FILTER")
        if " IGNORE NULLS" in name:
            raise NotDistributableError("a window function with IGNORE NULLS")
        _, is_ordered, order = name.rpartition(" ORDER BY [")
        written = re.findall(r" (ASC|DESC) NULLS ", order)
        keys = function.messages(WindowExpr.ORDER_BY)
        planned = ["ASC" if key.integer(SortExpr.ASC) else "DESC" for key in keys]
        aggregate = function.text(WindowExpr.USER_DEFINED_AGGR_FUNCTION)
        if is_ordered and written != planned and aggregate not in _REVERSIBLE:
            raise NotDistributableError("a window function that is evaluated in reverse order")


def emits_slices(plan: Plan) -> bool:
    """Whether its batches are slices of one that holds all groups of an aggregation."""
    if isinstance(plan, Operator) and plan.kind in (Kind.PROJECTION, Kind.FILTER):
        return emits_slices(plan.inputs[0])
    return isinstance(plan, Operator) and plan.kind is Kind.AGGREGATE


def _window_functions(window: Operator) -> list[Message]:
    return window.message.messages(WindowAggExec.WINDOW_EXPR)


def _sort_keys(message: Message, field: int) -> list[Message]:
    return [key.message(Expr.SORT) for key in message.messages(field)]


def _sorted_value(key: Message) -> Expression:
    return key.repeated(SortExpr.EXPR)[0]
