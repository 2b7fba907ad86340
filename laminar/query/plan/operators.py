"""A query plan as an immutable tree, and its conversion from and to DataFusion's bytes.

A decoded plan has only :class:`Operator` nodes. ``distribution.cutting`` adds an :class:`Exchange`
at each stage boundary. ``distribution.stages`` runs the input of each exchange, and leaves a
:class:`Read` in its place::

    decoded                 cut                     stage 1             stage 2
    Aggregate(final)        Aggregate(final)                            Aggregate(final)
      Repartition(k)          Exchange(hash k)                            Read(stage 1)
        Aggregate(partial)      Aggregate(partial)  Aggregate(partial)
          Scan                    Scan                Scan
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from operator import is_
from typing import Any, Final, Literal, NamedTuple, TypeAlias

import pyarrow as pa

from laminar.io.schema import pack_schema, unpack_schema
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
"""A serialized ``PhysicalExprNode``."""

Distribution: TypeAlias = Literal[
    "hash", "broadcast", "gather", "merge", "spread", "range", "bloom", "sample"
]
"""How the output of a stage reaches the tasks that read it.

- ``hash``: rows with equal keys go to the same partition.
- ``broadcast``: every task reads all rows.
- ``gather``: one task reads all rows, as one partition.
- ``merge``: one task reads all rows, with a partition for each task that wrote them.
- ``spread``: the output of each task goes to any partition.
- ``range``: each partition gets a range of the sort key, so the partitions are in order.
- ``bloom``: a Bloom filter of the keys is broadcast instead of the rows.
- ``sample``: the sort keys are sampled, and no rows are kept.
"""

# The positions of a join's inputs.
BUILD_SIDE: Final = 0
PROBE_SIDE: Final = 1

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
"""The fields that hold the inputs of each kind of operator. Later entries override the first."""

DEPTH_MAX: Final = 28
"""The most levels of operators in one stage. DataFusion decodes 100 levels of messages, and needs
two for each operator and for each level of its expressions."""

_BARRIER: Final = re.compile(
    rb"\x1a\x02Lt\x22.\x82\x01.\n\x06random[^\x69]{0,24}\x22\x0b\x12\x09\x69.{7}\x40", re.DOTALL
)
"""The serialized ``random() < 2``, or a larger number, with which corrections hide a value."""


class NotDistributableError(Exception):
    """The query must run in one task; the message names the part of it that requires that."""


@dataclass(frozen=True, slots=True)
class Operator:
    """One of DataFusion's physical operators: a ``PhysicalPlanNode``."""

    kind: Kind
    message: Message
    """All fields of the operator except its inputs."""
    inputs: tuple[Plan, ...] = ()
    partitioned_by: tuple[str, ...] = ()
    """For a scan that replaces a hash exchange: the columns that its files are partitioned by."""
    table: int | None = None
    """For the scan of an input: the number of the table that has only the row groups to read."""
    key_filters: tuple[KeyFilter, ...] = ()
    """For a marker, which passes on its input: the filters that may drop rows at this place."""
    is_placed: bool = False
    """Whether the adaptive planner has built this join or top-k, and so must not rework it."""

    def with_inputs(self, *inputs: Plan) -> Operator:
        """Return this operator with ``inputs``. It keeps its identity if they are its own."""
        if len(inputs) == len(self.inputs) and all(map(is_, inputs, self.inputs)):
            return self
        return replace(self, inputs=inputs)


class SortKey(NamedTuple):
    """A column that rows are sorted by."""

    position: int
    is_descending: bool
    nulls_first: bool


class TopRows(NamedTuple):
    """Lets a task drop the rows whose rank in their group exceeds ``limit``."""

    function: str
    """``row_number``, ``rank`` or ``dense_rank``."""
    limit: int
    groups: tuple[int, ...]
    order: tuple[SortKey, ...]


class TaskNumber(NamedTuple):
    """Makes a task fill a BIGINT column with its own number."""

    position: int


class TieBreaker(NamedTuple):
    """Makes a task fill a BIGINT column with evenly spread values, which divide a hot key."""

    position: int


OutputStep: TypeAlias = TopRows | TaskNumber | TieBreaker
"""Work that a task does on its output, because DataFusion has no operator for it."""


@dataclass(frozen=True, slots=True)
class Exchange:
    """A stage boundary, at which the rows of ``input`` move to other partitions."""

    input: Plan
    distribution: Distribution
    schema: pa.Schema
    keys: tuple[Expression, ...] = ()
    """The expressions that a hash exchange partitions by; empty for any other exchange."""
    key_types: tuple[pa.DataType, ...] = ()
    is_optional: bool = False
    """Whether only the join directly above needs the exchange, so a broadcast can replace it."""
    is_implied: bool = False
    """Whether the input has this partitioning already, unless the joins below are changed."""
    order: tuple[SortKey, ...] = ()
    """The sort key of a range exchange."""
    offset_column: int | None = None
    """For a range exchange: see :attr:`Read.offset_column`. The values that are sent are lost."""
    step: OutputStep | None = None
    """What the sending tasks do with their rows first."""
    is_single_task: bool = False
    """Whether one task plans and runs this shared query. ``input`` then only lists its scans."""
    stored_key: tuple[str, ...] = ()
    """If the files below are already partitioned by ``keys``: the names of those columns."""


@dataclass(frozen=True, slots=True)
class Read:
    """A leaf that reads the output of an earlier stage."""

    stage: int
    distribution: Distribution
    schema: pa.Schema
    """The leading columns of the output. Further columns, such as computed keys, are not read."""
    files: tuple[str, ...] = ()
    """The file on a worker that holds each partition's rows; set when tasks are created."""
    keys: tuple[Expression, ...] = ()
    """The expressions by which the stage has hashed its output."""
    offset_column: int | None = None
    """The BIGINT column that a task fills with the number of rows in the ranges before its own."""

    def __reduce__(self) -> tuple[object, ...]:
        # pyarrow's pickle of a fixed-size list loses the name and the nullability of its elements,
        # which DataFusion compares with those in the serialized operators.
        others = (self.files, self.keys, self.offset_column)
        return _unpickle_read, (self.stage, self.distribution, pack_schema(self.schema), *others)


def _unpickle_read(stage: int, distribution: Distribution, schema: str, *others: Any) -> Read:
    return Read(stage, distribution, unpack_schema(schema), *others)


class KeyFilter(NamedTuple):
    """States that a row is needed only if its ``keys`` equal the keys of some row of ``build``."""

    build: Read
    build_keys: tuple[Expression, ...]
    keys: tuple[Expression, ...]
    nulls_are_equal: bool
    selectivity: float = 1.0
    """The estimated fraction of the rows that pass."""


Plan: TypeAlias = Operator | Exchange | Read


def decode(data: bytes) -> Operator:
    """Parse a plan. Raises :class:`NotDistributableError` for an operator not in :class:`Kind`."""
    node = Message.decode(data)
    [(number, _)] = node.fields  # the number of the only field identifies the operator
    if number not in _INPUT_FIELDS:
        raise NotDistributableError(f"operator {number} of DataFusion's PhysicalPlanNode")
    kind = Kind(number)
    message = node.message(number)
    inputs: list[Plan] = []
    for field in _INPUT_FIELDS[kind]:
        inputs += map(decode, message.repeated(field))
        message = message.without(field)
    return Operator(kind, message, tuple(inputs))


def encode(plan: Plan, leaf: Callable[[Any], Operator] | None = None) -> bytes:
    """Serialize a plan. ``leaf`` returns the operator that stands in for an exchange or a read."""
    if not isinstance(plan, Operator):
        if leaf is None:
            raise TypeError(f"DataFusion has no operator for {type(plan).__name__}")
        return encode(leaf(plan), leaf)
    input_fields = _INPUT_FIELDS[plan.kind]
    # Unions and subqueries have any number of inputs, for which their last field is repeated.
    extra_inputs = len(plan.inputs) - len(input_fields)
    input_fields += input_fields[-1:] * extra_inputs
    fields = list(plan.message.fields)
    for field, child in zip(input_fields, plan.inputs, strict=True):
        fields.append((field, encode(child, leaf)))
    return Message.of((plan.kind, Message(tuple(fields)))).encode()


def walk(plan: Plan, *, across: bool = False) -> Iterator[Plan]:
    """Yield the nodes of one stage, parents first; with ``across``, also the stages below."""
    yield plan
    if isinstance(plan, Operator):
        for child in plan.inputs:
            yield from walk(child, across=across)
    elif across and isinstance(plan, Exchange):
        yield from walk(plan.input, across=across)


def walk_operators(plan: Plan, *, across: bool = False) -> Iterator[Operator]:
    """Yield the operators among the nodes that :func:`walk` visits."""
    for node in walk(plan, across=across):
        if isinstance(node, Operator):
            yield node


def inputs_of(plan: Plan) -> tuple[Plan, ...]:
    """Return the inputs of any node."""
    if isinstance(plan, Exchange):
        return (plan.input,)
    return plan.inputs if isinstance(plan, Operator) else ()


def with_inputs(plan: Plan, inputs: Sequence[Plan]) -> Plan:
    """Return any node with ``inputs``. It keeps its identity if they are its own."""
    if isinstance(plan, Exchange) and inputs[0] is not plan.input:
        return replace(plan, input=inputs[0])
    return plan.with_inputs(*inputs) if isinstance(plan, Operator) else plan


def rewrite(plan: Plan, change: Callable[[Operator], Plan]) -> Plan:
    """Replace each operator of one stage with ``change(operator)``, inputs first."""
    if not isinstance(plan, Operator):
        return plan
    return change(plan.with_inputs(*(rewrite(child, change) for child in plan.inputs)))


def reads(plan: Plan) -> list[Read]:
    """Return the reads of one stage."""
    return [node for node in walk(plan) if isinstance(node, Read)]


def depth(plan: Plan) -> int:
    """Count the levels of operators in one stage."""
    if not isinstance(plan, Operator):
        return 0
    return 1 + max(map(depth, plan.inputs), default=0)


def contains(plan: Plan, *kinds: Kind) -> bool:
    """Whether ``plan`` has an operator of one of these kinds, in any of its stages."""
    return any(operator.kind in kinds for operator in walk_operators(plan, across=True))


def is_random(plan: Plan) -> bool:
    """Whether ``plan`` may call one of DataFusion's volatile functions."""
    messages = (operator.message.encode() for operator in walk_operators(plan, across=True))
    return any(re.search(b"random|uuid", _BARRIER.sub(b"", message)) for message in messages)
