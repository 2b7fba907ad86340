"""The operators of a serialized plan. Only it, ``scans`` and ``leaves`` know their fields."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Any, Final, Literal, NamedTuple, TypeAlias

import pyarrow as pa

from laminar.query.plan.protobuf import Message

STORE: Final = "laminar://files"
"""The object store of all files in a plan. Each process maps it to a folder of its own."""

Expression: TypeAlias = bytes
Distribution: TypeAlias = Literal[
    "hash", "broadcast", "gather", "merge", "spread", "range", "bloom"
]
"""``merge`` is a gather in which the output of each task remains a partition of its own.
``spread`` moves the output of each task to any partition. ``range`` orders the partitions.
``bloom`` is a broadcast of a Bloom filter of the keys."""


class Kind(IntEnum):
    """The allow-list: operators whose partitions may run in different processes."""

    PARQUET_SCAN = 1
    EMPTY = 3
    PROJECTION = 4
    GLOBAL_LIMIT = 6
    LOCAL_LIMIT = 7
    AGGREGATE = 8
    HASH_JOIN = 9
    SORT = 10
    FILTER = 12
    COALESCE_PARTITIONS = 13
    REPARTITION = 14
    WINDOW = 15
    CROSS_JOIN = 16
    UNION = 19
    SORT_PRESERVING_MERGE = 21
    NESTED_LOOP_JOIN = 22
    PLACEHOLDER_ROW = 27
    UNNEST = 30
    COOPERATIVE = 32
    GENERATE_SERIES = 33
    MEMORY_SCAN = 35
    ARROW_SCAN = 38
    SCALAR_SUBQUERIES = 39


class JoinType(IntEnum):
    """The left input is the build side."""

    INNER = 0
    LEFT = 1
    RIGHT = 2
    FULL = 3
    LEFT_SEMI = 4
    LEFT_ANTI = 5
    RIGHT_SEMI = 6
    RIGHT_ANTI = 7
    LEFT_MARK = 8
    RIGHT_MARK = 9


FILE_SCANS: Final = (Kind.PARQUET_SCAN, Kind.ARROW_SCAN)
JOINS: Final = (Kind.HASH_JOIN, Kind.NESTED_LOOP_JOIN, Kind.CROSS_JOIN)

_INPUT_FIELDS: Final[dict[Kind, tuple[int, ...]]] = {
    **dict.fromkeys(Kind, (1,)),
    **dict.fromkeys((*JOINS, Kind.SCALAR_SUBQUERIES), (1, 2)),
    **dict.fromkeys((*FILE_SCANS, Kind.MEMORY_SCAN, Kind.GENERATE_SERIES), ()),
    **dict.fromkeys((Kind.EMPTY, Kind.PLACEHOLDER_ROW), ()),
    Kind.AGGREGATE: (4,),
}
_KEEPS_ROWS: Final = {
    Kind.COALESCE_PARTITIONS,
    Kind.PROJECTION,
    Kind.SORT,
    Kind.SORT_PRESERVING_MERGE,
    Kind.WINDOW,
}
DEPTH_MAX: Final = 28
"""Of a stage. DataFusion decodes 100 levels of messages: two for each operator, and for each level
of its expressions."""
_REVERSIBLE: Final = ("avg", "count", "max", "min", "sum")
"""Window functions whose value does not depend on the order of the rows in the frame."""


class NotDistributableError(Exception):
    """The query must run in one task; the message names the part of it that requires that."""


@dataclass(frozen=True, slots=True)
class Operator:
    """A ``PhysicalPlanNode``; ``message`` has its fields other than the inputs."""

    kind: Kind
    message: Message
    inputs: tuple[Plan, ...] = ()
    partitioned_by: tuple[str, ...] = ()
    """For a scan that takes the place of a hash exchange: the key of its files."""
    table: int | None = None
    """For a scan that needs only some row groups of its table: the table that has just those."""

    def over(self, *inputs: Plan) -> Operator:
        """This operator with other inputs."""
        return replace(self, inputs=inputs)


class SortKey(NamedTuple):
    """A column that rows are sorted by."""

    position: int
    is_descending: bool
    nulls_first: bool


@dataclass(frozen=True, slots=True)
class Exchange:
    """Rows change partition here."""

    input: Plan
    distribution: Distribution
    schema: pa.Schema
    keys: tuple[Expression, ...] = ()
    key_types: tuple[pa.DataType, ...] = ()
    is_optional: bool = False
    """Whether only the join directly above relies on it."""
    order: tuple[SortKey, ...] = ()
    """For ranges."""
    stored_key: tuple[str, ...] = ()
    """The columns of the scan below by which its files are already partitioned in this way."""
    filters: tuple[int, ...] = ()
    """The stages with Bloom filters that its keys must pass."""


@dataclass(frozen=True, slots=True)
class Read:
    """The output of a finished stage: as many of its first columns as ``schema`` has."""

    stage: int
    distribution: Distribution
    schema: pa.Schema
    files: tuple[str, ...] = ()
    """Once the stage has tasks: the file that holds each partition's rows on a worker."""


Plan: TypeAlias = Operator | Exchange | Read


def decode(data: bytes) -> Operator:
    """Parse a plan. Raises :class:`NotDistributableError` for an operator not in :class:`Kind`."""
    [(number, _)] = (node := Message.decode(data)).fields
    if number not in _INPUT_FIELDS:
        raise NotDistributableError(f"operator {number} of DataFusion's PhysicalPlanNode")
    kind, message = Kind(number), node.message(number)
    inputs: list[Plan] = []
    for field in _INPUT_FIELDS[kind]:
        inputs += map(decode, message.repeated(field))
        message = message.replace(field)
    return Operator(kind, message, tuple(inputs))


def encode(plan: Plan, leaf: Callable[[Any], Operator] | None = None) -> bytes:
    """Serialize a plan, with the operator that ``leaf`` gives for each exchange or read."""
    if not isinstance(plan, Operator):
        if leaf is None:
            raise TypeError(f"DataFusion has no operator for {type(plan).__name__}")
        return encode(leaf(plan), leaf)
    fields = _INPUT_FIELDS[plan.kind]
    fields += fields[-1:] * (len(plan.inputs) - len(fields))  # the last one may be repeated
    inputs = zip(fields, (encode(one, leaf) for one in plan.inputs), strict=True)
    return Message.of((plan.kind, Message((*plan.message.fields, *inputs)))).encode()


def walk(plan: Plan, *, across: bool = False) -> Iterator[Plan]:
    """The nodes of one stage, parents first; with ``across``, also those below its exchanges."""
    yield plan
    below = [plan.input] if across and isinstance(plan, Exchange) else getattr(plan, "inputs", ())
    for one in below:
        yield from walk(one, across=across)


def depth(plan: Plan) -> int:
    """The levels of operators in one stage."""
    return 1 + max(map(depth, plan.inputs), default=0) if isinstance(plan, Operator) else 0


def hash_exchanges(plan: Plan) -> list[Exchange]:
    """The exchanges that give a stage its partitioning."""
    return [one for one in walk(plan) if isinstance(one, Exchange) and one.keys]


def contains(plan: Plan, *kinds: Kind) -> bool:
    """Whether an operator of one of these kinds is at or below ``plan``."""
    return any(isinstance(one, Operator) and one.kind in kinds for one in walk(plan, across=True))


def is_random(plan: Plan) -> bool:
    """Whether it may call one of DataFusion's volatile functions."""
    operators = (one for one in walk(plan, across=True) if isinstance(one, Operator))
    return any(re.search(b"random|uuid", one.message.encode()) for one in operators)


# -- reading fields ------------------------------------------------------------------------------


def declares_order(operator: Operator) -> bool:
    """Whether DataFusion knows the output to be sorted, whatever the input."""
    if operator.kind in FILE_SCANS:
        return operator.message.message(1).has(9)
    return operator.kind in (Kind.SORT, Kind.GENERATE_SERIES)


def hash_keys(repartition: Operator) -> tuple[Expression, ...]:
    """The keys of a repartition; none if it does not hash."""
    return tuple(repartition.message.message(5).message(2).repeated(1))


def preserves_order(repartition: Operator) -> bool:
    """Whether a repartition merges its sorted inputs."""
    return bool(repartition.message.integer(6))


def join_type(join: Operator) -> JoinType:
    """A cross join is an inner join."""
    field = {Kind.HASH_JOIN: 4, Kind.NESTED_LOOP_JOIN: 3}.get(join.kind)
    return JoinType(join.message.integer(field) if field else 0)


def join_keys(join: Operator, side: int) -> tuple[Expression, ...]:
    """The keys of an input of a hash join."""
    return tuple(pair.repeated(1 + side)[0] for pair in join.message.messages(3))


def group_keys(operator: Operator) -> list[Expression]:
    """The first output columns of a partial aggregation without grouping sets; otherwise none."""
    message = operator.message
    is_plain = not (message.integer(3) or message.has(8) or message.has(11) or message.integer(12))
    return message.repeated(1) if operator.kind is Kind.AGGREGATE and is_plain else []


def named_outputs(operator: Operator) -> list[tuple[str, Expression]]:
    """The columns of a projection, or the :func:`group_keys` of an aggregation."""
    message = operator.message
    if operator.kind is Kind.PROJECTION:
        return list(zip(map(bytes.decode, message.repeated(3)), message.repeated(2), strict=True))
    pairs = zip(message.repeated(5), group_keys(operator), strict=False)
    return [(name.decode(), key) for name, key in pairs]


def kept_columns(operator: Operator) -> list[int]:
    """The columns of its input or inputs that a filter or hash join emits; none if it emits all."""
    return operator.message.packed(9)


def stops_early(operator: Operator) -> bool:
    """Whether a sort, merge, filter or hash join emits only its first rows."""
    if operator.kind in (Kind.SORT, Kind.SORT_PRESERVING_MERGE):
        return operator.message.integer(3) < 2**63
    return operator.message.has({Kind.FILTER: 11, Kind.HASH_JOIN: 12}.get(operator.kind, 0))


def condition(filter_: Operator) -> Expression:
    """What the rows of a filter pass."""
    return filter_.message.repeated(2)[0]


def rows_taken(operator: Operator) -> int | None:
    """After how many rows a filter, limit or coalescing of partitions stops, if it does."""
    message = operator.message
    if operator.kind is Kind.GLOBAL_LIMIT:
        return message.integer(2) + message.integer(3) if message.integer(3) < 2**63 else None
    fields = {Kind.FILTER: 11, Kind.COALESCE_PARTITIONS: 2, Kind.LOCAL_LIMIT: 2}
    field = fields.get(operator.kind, 0)
    return message.integer(field) if message.has(field) else None


def has_top_k(plan: Plan) -> bool:
    """Whether a sort in this stage has a limit. All its partitions then share a threshold."""
    sorts = (one for one in walk(plan) if isinstance(one, Operator) and one.kind is Kind.SORT)
    return any(map(stops_early, sorts))


def sort_key(key: Message) -> tuple[Expression, bool, bool]:
    """Its value, whether it is descending, and whether nulls come first."""
    return key.repeated(1)[0], not key.integer(2), bool(key.integer(3))


def is_partitioned_join(operator: Operator) -> bool:
    """Whether it joins equal partitions of its inputs, instead of sharing one build side."""
    return operator.kind is Kind.HASH_JOIN and operator.message.integer(6) == 1


def is_null_aware(join: Operator) -> bool:
    """Whether it implements ``NOT IN``, where one null on the probe side changes every row."""
    return join.kind is Kind.HASH_JOIN and bool(join.message.integer(10))


def needs_partitioning(operator: Operator) -> bool:
    """Whether it relies on equal keys being in one partition."""
    if operator.kind is Kind.AGGREGATE:
        return operator.message.integer(3) in (2, 4)  # final and single, partitioned
    if operator.kind is Kind.WINDOW:
        return any(function.has(5) for function in operator.message.messages(2))
    return is_partitioned_join(operator)


def merges_totals(operator: Operator) -> bool:
    """Whether it is a final aggregation without keys."""
    message = operator.message
    return operator.kind is Kind.AGGREGATE and message.integer(3) == 1 and not message.has(1)


def needs_order(operator: Operator) -> bool:
    """Whether it may rely on an order of its input that :func:`required_order` cannot state."""
    message = operator.message
    if operator.kind is Kind.AGGREGATE:
        is_ordered = any(function.message(4).has(5) for function in message.messages(2))
        return is_ordered and message.integer(3) not in (1, 2)  # final ones merge in any order
    if operator.kind is Kind.WINDOW:
        return message.has(7) or message.has(8)  # the input is not, or partially, sorted by key
    if operator.kind in (Kind.FILTER, Kind.HASH_JOIN):
        return stops_early(operator)
    return operator.kind in (Kind.GLOBAL_LIMIT, Kind.LOCAL_LIMIT)


def buffered_reads(plan: Plan) -> list[Read]:
    """The reads whose partitions a window holds whole, outside DataFusion's memory pool."""
    reads = []
    for node in walk(plan):
        if isinstance(node, Operator) and node.kind is Kind.WINDOW:
            is_bounded = any(map(node.message.has, (7, 8, 9)))
            below = list(walk(node))
            kinds = {one.kind for one in below if isinstance(one, Operator)}
            if not is_bounded and kinds <= _KEEPS_ROWS:
                reads += [one for one in below if isinstance(one, Read)]
    return reads


def required_order(operator: Operator) -> list[Message]:
    """The sort keys that a merge or a window requires of its input."""
    if operator.kind is Kind.SORT_PRESERVING_MERGE:
        return [key.message(10) for key in operator.message.messages(2)]
    below, function = operator.inputs[0], operator.message.messages(2)[0]
    while isinstance(below, Operator) and below.kind is Kind.WINDOW:
        below = below.inputs[0]
    existing = []
    if isinstance(below, Operator) and below.kind is Kind.SORT:
        existing = [key.message(10) for key in below.message.messages(2)]
    # Any order of the partition keys will do, and the existing one costs nothing.
    keys = {
        key.repeated(1)[0]: key for key in existing if key.repeated(1)[0] in function.repeated(5)
    }
    others = [Message.of((1, key), (2, True)) for key in function.repeated(5) if key not in keys]
    return [*keys.values(), *others, *function.messages(6)]


def check_window(window: Operator) -> None:
    """Raise :class:`NotDistributableError` if serialization has changed a function's meaning.

    The format has no field for these three properties; only the column's name records them.
    """
    for function in window.message.messages(2):
        name = function.text(8)
        if " FILTER (WHERE " in name:
            raise NotDistributableError("a window function with FILTER")
        if " IGNORE NULLS" in name:
            raise NotDistributableError("a window function with IGNORE NULLS")
        _, is_ordered, order = name.rpartition(" ORDER BY [")
        written = re.findall(r" (ASC|DESC) NULLS ", order)
        planned = ["ASC" if key.integer(2) else "DESC" for key in function.messages(6)]
        if is_ordered and written != planned and function.text(3) not in _REVERSIBLE:
            raise NotDistributableError("a window function that is evaluated in reverse order")


class Column(NamedTuple):
    """A reference to an input column."""

    name: str
    position: int


def as_column(expression: Expression) -> Column | None:
    """The column, if the expression is no more than that."""
    node = Message.decode(expression)
    return Column(node.message(1).text(1), node.message(1).integer(2)) if node.has(1) else None


# -- building operators --------------------------------------------------------------------------


def column(name: str, position: int) -> Expression:
    """Encoded as DataFusion encodes it, without fields that have their default."""
    fields = [field for field in ((1, name), (2, position)) if field[1]]
    return Message.of((1, Message.of(*fields))).encode()


def project(plan: Plan, columns: Iterable[tuple[str, Expression]]) -> Operator:
    """Compute the named expressions."""
    fields = [field for name, value in columns for field in ((2, value), (3, name))]
    return Operator(Kind.PROJECTION, Message.of(*fields), (plan,))


def sort(plan: Plan, keys: Sequence[Message]) -> Operator:
    """Sort each partition. DataFusion skips it if it can prove that the input is sorted."""
    fields = [(2, Message.of((10, key))) for key in keys]
    return Operator(Kind.SORT, Message.of(*fields, (3, -1), (4, True)), (plan,))


def key_on(key: Message, value: Expression) -> Message:
    """A sort key with the same direction, for another value."""
    return key.replace(1, value)


def spillable(plan: Operator, top_k_rows_max: int) -> Operator:
    """A sort with a large limit as a sort and a limit: DataFusion's top-k cannot spill."""
    fetch = plan.message.integer(3)
    if not top_k_rows_max < fetch < 2**32:
        return plan
    whole = replace(plan, message=plan.message.replace(3, -1).replace(5))
    return limit(whole, fetch)


def limit(plan: Plan, rows: int) -> Operator:
    """The first rows of each partition."""
    return Operator(Kind.LOCAL_LIMIT, Message.of((2, rows)), (plan,))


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


def emits_slices(plan: Plan) -> bool:
    """Whether its batches are slices of one that holds all groups of an aggregation."""
    if isinstance(plan, Operator) and plan.kind in (Kind.PROJECTION, Kind.FILTER):
        return emits_slices(plan.inputs[0])
    return isinstance(plan, Operator) and plan.kind is Kind.AGGREGATE


def copied(plan: Plan, columns: int, batch_rows: int) -> Operator:
    """The same rows in new batches: a filter copies batches below half of its own batch size."""
    true = Message.of((2, Message.of((1, True))))
    fields = [(9, position) for position in range(columns)]
    return Operator(Kind.FILTER, Message.of((2, true), *fields, (10, 2 * batch_rows)), (plan,))


def with_shared_build_side(join: Operator) -> Operator:
    """A partitioned hash join as one whose build side has a single partition."""
    return replace(join, message=join.message.replace(6))


def swapped(join: Operator, before: int, after: int) -> Operator:
    """A hash join with the same output and its sides swapped, which have so many columns."""
    message, kind = join.message, join_type(join)
    mirrored = {"LEFT": "RIGHT", "RIGHT": "LEFT"}
    side, _, variant = kind.name.partition("_")
    message = message.replace(4, JoinType[f"{mirrored.get(side, side)}_{variant}".rstrip("_")])
    pairs = (Message.of((1, it.message(2)), (2, it.message(1))) for it in message.messages(3))
    message = message.replace(3, *pairs)
    if message.has(8):
        condition = message.message(8)
        columns = (it.replace(2, 1 - it.integer(2)) for it in condition.messages(2))
        message = message.replace(8, condition.replace(2, *columns))
    if not variant:  # semi, anti and mark joins emit the columns of one side
        moved = {n: n + after if n < before else n - before for n in range(before + after)}
        message = message.replace(9, *(moved.get(n, n) for n in message.packed(9) or moved))
    return Operator(join.kind, message, join.inputs[::-1])


def semi_join(
    join: Operator, build: Plan, probe: Plan, on: Iterable[tuple[Expression, Expression]]
) -> Operator:
    """The rows of ``probe`` that have a key of ``build``, comparing nulls as ``join`` does."""
    pairs = [(3, Message.of((1, left), (2, right))) for left, right in on]
    message = Message.of(*pairs, (4, JoinType.RIGHT_SEMI), (7, join.message.integer(7)))
    return Operator(Kind.HASH_JOIN, message, (build, probe))


def empty(schema: Message) -> Operator:
    """One partition without rows."""
    return Operator(Kind.EMPTY, Message.of((1, schema)))


def schema_probe(plan: Plan) -> Operator:
    """An operator that emits one empty batch with the schema of ``plan``, and reads nothing.

    Plans have no schema in Python. A cross join with an empty side opens the other side, but never
    polls it; a nested loop join without results emits an empty batch.
    """
    if isinstance(plan, Operator) and plan.kind is Kind.SCALAR_SUBQUERIES:
        return plan.over(schema_probe(plan.inputs[0]), *plan.inputs[1:])
    unread = Operator(Kind.CROSS_JOIN, Message(), (empty(Message()), plan))
    return Operator(Kind.NESTED_LOOP_JOIN, Message(), (empty(Message()), unread))
