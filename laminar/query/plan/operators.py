"""A plan as a tree of DataFusion's serialized operators and Laminar's exchanges."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, NamedTuple, TypeAlias

import pyarrow as pa

from laminar.query.plan.fields import (
    AggregateExec,
    JoinExec,
    Kind,
    ScalarSubqueryExec,
    UnaryExec,
    UnionExec,
)
from laminar.query.plan.protobuf import Message

STORE: Final = "laminar://files"
"""The object store of all files in a plan. Each process maps it to a folder of its own."""

Expression: TypeAlias = bytes
Distribution: TypeAlias = Literal[
    "hash", "broadcast", "gather", "merge", "spread", "range", "bloom", "sample"
]
"""``merge`` is a gather in which the output of each task remains a partition of its own.
``spread`` moves the output of each task to any partition. ``range`` orders the partitions.
``bloom`` is a broadcast of a Bloom filter of the keys. ``sample`` keeps no rows."""


FILE_SCANS: Final = (Kind.PARQUET_SCAN, Kind.ARROW_SCAN)
JOINS: Final = (Kind.HASH_JOIN, Kind.NESTED_LOOP_JOIN, Kind.CROSS_JOIN)

_INPUT_FIELDS: Final[dict[Kind, tuple[int, ...]]] = {
    **dict.fromkeys(Kind, (UnaryExec.INPUT,)),
    **dict.fromkeys(JOINS, (JoinExec.LEFT, JoinExec.RIGHT)),
    **dict.fromkeys((*FILE_SCANS, Kind.MEMORY_SCAN, Kind.GENERATE_SERIES), ()),
    **dict.fromkeys((Kind.EMPTY, Kind.PLACEHOLDER_ROW), ()),
    Kind.AGGREGATE: (AggregateExec.INPUT,),
    Kind.UNION: (UnionExec.INPUTS,),
    Kind.SCALAR_SUBQUERIES: (ScalarSubqueryExec.INPUT, ScalarSubqueryExec.SUBQUERIES),
}
DEPTH_MAX: Final = 28
"""Of a stage. DataFusion decodes 100 levels of messages: two for each operator, and for each level
of its expressions."""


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
