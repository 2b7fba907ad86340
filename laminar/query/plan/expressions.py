"""The expressions of a serialized plan: their kinds, their operands and their columns."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from laminar.query.plan.operators import Column, Expression, as_column
from laminar.query.plan.protobuf import Message

UNKNOWN: Final[Expression] = b""
"""Stands for an expression whose value does not follow from the columns of one row."""

_VOLATILE: Final = ("random", "rand", "uuid", "input_file_name", "file_row_index")


class Node(IntEnum):
    """The fields of a ``PhysicalExprNode`` that are understood."""

    OTHER = 0
    COLUMN = 1
    LITERAL = 2
    BINARY = 3
    IS_NULL = 5
    IS_NOT_NULL = 6
    NOT = 7
    CASE = 8
    CAST = 9
    NEGATIVE = 11
    IN_LIST = 12
    TRY_CAST = 14
    FUNCTION = 16
    LIKE = 18


_OPERANDS: Final[dict[Node, tuple[int, ...]]] = {
    **dict.fromkeys(Node, (1,)),
    **dict.fromkeys((Node.OTHER, Node.COLUMN, Node.LITERAL), ()),
    Node.BINARY: (1, 2, 4),
    Node.CASE: (1, 3),
    Node.IN_LIST: (1, 2),
    Node.FUNCTION: (2,),
    Node.LIKE: (3, 4),
}
_OPERATOR, _CHAINED_OPERANDS = 3, 4
_IS_NEGATED, _BRANCHES, _TARGET_TYPE = 3, 2, 2
_FUNCTION_NAME, _FUNCTION_DEFINITION = 1, 3
_BOOLEAN_VALUE: Final = 1

_NUMBER_TYPES: Final = (*range(3, 11), 12, 13, 24)
_DATE_TYPE, _TIMESTAMP_TYPE, _TIME_ZONE = 17, 20, 2
UTC_NAMES: Final = (None, "", "UTC", "+00:00")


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
        return self.message.text(_OPERATOR) if self.node is Node.BINARY else ""

    @property
    def is_negated(self) -> bool:
        """Whether it is ``NOT IN``."""
        return bool(self.message.integer(_IS_NEGATED))

    @property
    def casts_to_number(self) -> bool:
        """For a cast."""
        return any(map(self.message.message(_TARGET_TYPE).has, _NUMBER_TYPES))

    @property
    def casts_to_utc(self) -> bool:
        """For a cast: whether it gives a date, or a timestamp whose clock never goes back."""
        kind = self.message.message(_TARGET_TYPE)
        zone = kind.message(_TIMESTAMP_TYPE).text(_TIME_ZONE)
        return kind.has(_DATE_TYPE) or (kind.has(_TIMESTAMP_TYPE) and zone in UTC_NAMES)


def substituted(
    expression: Expression,
    value_of: Callable[[Column], Expression],
    functions: Collection[str] = (),
) -> Expression:
    """``expression`` with other values for its columns. The user's ``functions`` become unknown."""
    node, message = Parsed.of(expression)
    if node is Node.LITERAL:
        return expression
    if node is Node.COLUMN and (column := as_column(expression)):
        return value_of(column)
    if node is Node.OTHER or (node is Node.FUNCTION and _is_opaque(message, functions)):
        return UNKNOWN

    def with_operands(owner: Message, fields: Sequence[int]) -> Message:
        for field in fields:
            values = (substituted(it, value_of, functions) for it in owner.repeated(field))
            owner = owner.replace(field, *values)
        return owner

    if node is Node.CASE:
        branches = (with_operands(it, (1, 2)) for it in message.messages(_BRANCHES))
        message = message.replace(_BRANCHES, *branches)
    return Message.of((node, with_operands(message, _OPERANDS[node]))).encode()


def columns_in(expression: Expression) -> tuple[set[str], bool]:
    """The columns that it refers to, and whether they decide its value."""
    parsed = Parsed.of(expression)
    if parsed.node is Node.COLUMN and (column := as_column(expression)):
        return {column.name}, True
    branches = parsed.message.messages(_BRANCHES) if parsed.node is Node.CASE else []
    operands = (*parsed.operands, *(it for branch in branches for _, it in branch.fields))
    found = [columns_in(it) for it in operands if isinstance(it, bytes)]
    is_known = parsed.node is not Node.OTHER and all(known for _, known in found)
    return {name for names, _ in found for name in names}, is_known


def binary(operator: str, *operands: Expression) -> Expression:
    """With more than two operands, the operator is applied from the left."""
    if len(operands) == 1:
        return operands[0]
    fields = [(_CHAINED_OPERANDS, operand) for operand in operands]
    return Message.of((Node.BINARY, Message.of((_OPERATOR, operator), *fields))).encode()


def boolean(value: bool) -> Expression:
    """A literal."""
    return Message.of((Node.LITERAL, Message.of((_BOOLEAN_VALUE, value)))).encode()


def _is_opaque(function: Message, functions: Collection[str]) -> bool:
    name = function.text(_FUNCTION_NAME)
    return name in _VOLATILE or name in functions or function.has(_FUNCTION_DEFINITION)
