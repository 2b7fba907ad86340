"""The expressions of a serialized plan: their kinds, their operands and their columns."""

from __future__ import annotations

import struct
from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from laminar.query.plan import fields
from laminar.query.plan.fields import (
    ArrowType,
    BinaryExpr,
    Case,
    Cast,
    InList,
    LikeExpr,
    Node,
    ScalarUdf,
    ScalarValue,
    Timestamp,
    UnaryExpr,
    WhenThen,
)
from laminar.query.plan.operators import Expression
from laminar.query.plan.protobuf import Message

UNKNOWN: Final[Expression] = b""
"""Stands for an expression whose value does not follow from the columns of one row."""

_VOLATILE: Final = ("random", "rand", "uuid", "input_file_name", "file_row_index")
_OPERANDS: Final[dict[Node, tuple[int, ...]]] = {
    **dict.fromkeys(Node, (UnaryExpr.EXPR,)),
    **dict.fromkeys((Node.OTHER, Node.COLUMN, Node.LITERAL), ()),
    Node.BINARY: (BinaryExpr.L, BinaryExpr.R, BinaryExpr.OPERANDS),
    Node.CASE: (Case.EXPR, Case.ELSE_EXPR),
    Node.IN_LIST: (InList.EXPR, InList.LIST),
    Node.FUNCTION: (ScalarUdf.ARGS,),
    Node.LIKE: (LikeExpr.EXPR, LikeExpr.PATTERN),
}
_NUMBER_TYPES: Final = (
    *(ArrowType.INT8, ArrowType.INT16, ArrowType.INT32, ArrowType.INT64),
    *(ArrowType.UINT8, ArrowType.UINT16, ArrowType.UINT32, ArrowType.UINT64),
    *(ArrowType.FLOAT32, ArrowType.FLOAT64, ArrowType.DECIMAL128),
)
UTC_NAMES: Final = (None, "", "UTC", "+00:00")


class Column(NamedTuple):
    """A reference to an input column."""

    name: str
    position: int


def as_column(expression: Expression) -> Column | None:
    """The column, if the expression is no more than that."""
    node = Message.decode(expression)
    if not node.has(Node.COLUMN):
        return None
    found = node.message(Node.COLUMN)
    return Column(found.text(fields.Column.NAME), found.integer(fields.Column.INDEX))


def column(name: str, position: int) -> Expression:
    """Encoded as DataFusion encodes it, without fields that have their default."""
    values = ((fields.Column.NAME, name), (fields.Column.INDEX, position))
    return Message.of((Node.COLUMN, Message.of(*(it for it in values if it[1])))).encode()


class Parsed(NamedTuple):
    """The top level of an expression."""

    node: Node
    message: Message

    @classmethod
    def of(cls, expression: Expression) -> Parsed:
        """A literal's message is left empty."""
        outer = Message.decode(expression)
        node = next((it for it in Node if outer.has(it)), Node.OTHER)
        return cls(node, outer.message(node) if node > Node.LITERAL else Message())

    @property
    def operands(self) -> list[Expression]:
        """In order; without the branches of a ``CASE``."""
        return [it for field in _OPERANDS[self.node] for it in self.message.repeated(field)]

    @property
    def operator(self) -> str:
        """That of a binary expression, such as ``LtEq``."""
        return self.message.text(BinaryExpr.OP) if self.node is Node.BINARY else ""

    @property
    def is_negated(self) -> bool:
        """Whether it is ``NOT IN``."""
        return bool(self.message.integer(InList.NEGATED))

    @property
    def casts_to_number(self) -> bool:
        """For a cast."""
        return any(map(self.message.message(Cast.ARROW_TYPE).has, _NUMBER_TYPES))

    @property
    def casts_to_utc(self) -> bool:
        """For a cast: whether it gives a date, or a timestamp whose clock never goes back."""
        kind = self.message.message(Cast.ARROW_TYPE)
        zone = kind.message(ArrowType.TIMESTAMP).text(Timestamp.TIMEZONE)
        return kind.has(ArrowType.DATE32) or (kind.has(ArrowType.TIMESTAMP) and zone in UTC_NAMES)


def substituted(
    expression: Expression,
    value_of: Callable[[Column], Expression],
    functions: Collection[str] = (),
) -> Expression:
    """``expression`` with other values for its columns. The user's ``functions`` become unknown."""
    node, message = Parsed.of(expression)
    if node is Node.LITERAL:
        return expression
    if node is Node.COLUMN and (found := as_column(expression)):
        return value_of(found)
    if node is Node.OTHER or (node is Node.FUNCTION and _is_opaque(message, functions)):
        return UNKNOWN
    if node is Node.CASE and (hidden := _behind_barrier(message)) is not None:
        return substituted(hidden, value_of, functions)

    def with_operands(owner: Message, numbers: Sequence[int]) -> Message:
        for field in numbers:
            values = (substituted(it, value_of, functions) for it in owner.repeated(field))
            owner = owner.replace(field, *values)
        return owner

    if node is Node.CASE:
        sides = (WhenThen.WHEN_EXPR, WhenThen.THEN_EXPR)
        branches = (with_operands(it, sides) for it in message.messages(Case.WHEN_THEN_EXPR))
        message = message.replace(Case.WHEN_THEN_EXPR, *branches)
    return Message.of((node, with_operands(message, _OPERANDS[node]))).encode()


def columns_in(expression: Expression) -> tuple[set[str], bool]:
    """The columns that it refers to, and whether they decide its value."""
    parsed = Parsed.of(expression)
    if parsed.node is Node.COLUMN and (found := as_column(expression)):
        return {found.name}, True
    branches = parsed.message.messages(Case.WHEN_THEN_EXPR) if parsed.node is Node.CASE else []
    operands = (*parsed.operands, *(it for branch in branches for _, it in branch.fields))
    below = [columns_in(it) for it in operands if isinstance(it, bytes)]
    is_known = parsed.node is not Node.OTHER and all(known for _, known in below)
    return {name for names, _ in below for name in names}, is_known


def binary(operator: str, *operands: Expression) -> Expression:
    """With more than two operands, the operator is applied from the left."""
    if len(operands) == 1:
        return operands[0]
    chained = [(BinaryExpr.OPERANDS, operand) for operand in operands]
    return Message.of((Node.BINARY, Message.of((BinaryExpr.OP, operator), *chained))).encode()


def boolean(value: bool) -> Expression:
    """A literal."""
    return Message.of((Node.LITERAL, Message.of((ScalarValue.BOOL_VALUE, value)))).encode()


def _is_opaque(function: Message, functions: Collection[str]) -> bool:
    name = function.text(ScalarUdf.NAME)
    return name in _VOLATILE or name in functions or function.has(ScalarUdf.FUN_DEFINITION)


def _behind_barrier(case: Message) -> Expression | None:
    """The value of ``CASE WHEN random() < 2 THEN value END``, which corrections hide values in."""
    first, *_ = case.messages(Case.WHEN_THEN_EXPR)
    test = Parsed.of(first.repeated(WhenThen.WHEN_EXPR)[0])
    if case.has(Case.EXPR) or test.operator != "Lt":
        return None
    left, right = Parsed.of(test.operands[0]), Message.decode(test.operands[-1])
    is_random = left.node is Node.FUNCTION and left.message.text(ScalarUdf.NAME) == "random"
    is_two = any(value.endswith(struct.pack("<d", 2)) for value in right.repeated(Node.LITERAL))
    return first.repeated(WhenThen.THEN_EXPR)[0] if is_random and is_two else None
