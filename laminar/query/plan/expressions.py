"""Inspects, builds and rewrites the expressions of a serialized plan.

An expression is passed around as bytes, and parsed one level at a time::

    less = binary("Lt", column("a", 0), column("b", 1))
    Parsed.of(less).operator   # "Lt"
    columns_in(less).names     # {"a", "b"}
"""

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

_VOLATILE_FUNCTIONS: Final = ("random", "rand", "uuid", "input_file_name", "file_row_index")
_OPERAND_FIELDS: Final[dict[Node, tuple[int, ...]]] = {
    **dict.fromkeys(Node, (UnaryExpr.EXPR,)),
    **dict.fromkeys((Node.OTHER, Node.COLUMN, Node.LITERAL), ()),
    Node.BINARY: (BinaryExpr.L, BinaryExpr.R, BinaryExpr.OPERANDS),
    Node.CASE: (Case.EXPR, Case.ELSE_EXPR),
    Node.IN_LIST: (InList.EXPR, InList.LIST),
    Node.FUNCTION: (ScalarUdf.ARGS,),
    Node.LIKE: (LikeExpr.EXPR, LikeExpr.PATTERN),
}
_NUMBER_TYPES: Final = (
    ArrowType.INT8,
    ArrowType.INT16,
    ArrowType.INT32,
    ArrowType.INT64,
    ArrowType.UINT8,
    ArrowType.UINT16,
    ArrowType.UINT32,
    ArrowType.UINT64,
    ArrowType.FLOAT32,
    ArrowType.FLOAT64,
    ArrowType.DECIMAL128,
)
UTC_NAMES: Final = (None, "", "UTC", "+00:00")


class Column(NamedTuple):
    """A reference to an input column."""

    name: str
    position: int


class ColumnUse(NamedTuple):
    """The columns that an expression refers to."""

    names: set[str]
    determines_value: bool
    """Whether the value of the expression follows from these columns alone."""


class Parsed(NamedTuple):
    """The top level of an expression."""

    node: Node
    message: Message
    """The fields of the node; empty for a column, a literal or an unknown kind."""

    @classmethod
    def of(cls, expression: Expression) -> Parsed:
        """Parse ``expression``, leaving its operands encoded."""
        wrapper = Message.decode(expression)
        node = next(filter(wrapper.has, Node), Node.OTHER)
        if node in (Node.OTHER, Node.COLUMN, Node.LITERAL):
            return cls(node, Message())
        return cls(node, wrapper.message(node))

    @property
    def operands(self) -> list[Expression]:
        """The subexpressions in order, except the ``WHEN ... THEN`` branches of a ``CASE``."""
        operands = []
        for field in _OPERAND_FIELDS[self.node]:
            operands += self.message.repeated(field)
        return operands

    @property
    def operator(self) -> str:
        """The operator of a binary expression, such as ``LtEq``; empty for other expressions."""
        if self.node is not Node.BINARY:
            return ""
        return self.message.text(BinaryExpr.OP)

    @property
    def is_negated(self) -> bool:
        """Whether an ``IN`` list is a ``NOT IN``."""
        return bool(self.message.integer(InList.NEGATED))

    @property
    def casts_to_number(self) -> bool:
        """Whether a cast gives an integer, a float or a decimal."""
        target_type = self.message.message(Cast.ARROW_TYPE)
        return any(map(target_type.has, _NUMBER_TYPES))

    @property
    def casts_to_utc(self) -> bool:
        """Whether a cast gives a date, or a timestamp whose clock never goes back."""
        target_type = self.message.message(Cast.ARROW_TYPE)
        if target_type.has(ArrowType.TIMESTAMP):
            zone = target_type.message(ArrowType.TIMESTAMP).text(Timestamp.TIMEZONE)
            return zone in UTC_NAMES
        return target_type.has(ArrowType.DATE32)


def as_column(expression: Expression) -> Column | None:
    """Return the column if ``expression`` is a bare column reference, and otherwise None."""
    wrapper = Message.decode(expression)
    if not wrapper.has(Node.COLUMN):
        return None
    reference = wrapper.message(Node.COLUMN)
    return Column(reference.text(fields.Column.NAME), reference.integer(fields.Column.INDEX))


def columns_in(expression: Expression) -> ColumnUse:
    """Find the columns that ``expression`` refers to, at any depth.

    Every function is assumed to be deterministic, so :func:`substitute_columns` must already have
    replaced the calls of volatile functions and of the user's functions.
    """
    parsed = Parsed.of(expression)
    if parsed.node is Node.COLUMN:
        reference = as_column(expression)
        if reference is not None:
            return ColumnUse({reference.name}, determines_value=True)
    operands = parsed.operands
    if parsed.node is Node.CASE:
        for branch in parsed.message.messages(Case.WHEN_THEN_EXPR):
            operands += branch.repeated(WhenThen.WHEN_EXPR)
            operands += branch.repeated(WhenThen.THEN_EXPR)
    names: set[str] = set()
    determines_value = parsed.node is not Node.OTHER
    for operand in operands:
        use = columns_in(operand)
        names |= use.names
        determines_value = determines_value and use.determines_value
    return ColumnUse(names, determines_value)


def is_constant(expression: Expression) -> bool:
    """Whether ``expression`` has the same value for every row; see :func:`columns_in`."""
    use = columns_in(expression)
    return use.determines_value and not use.names


# -- building ------------------------------------------------------------------------------------


def column(name: str, position: int) -> Expression:
    """Build a column reference with the same bytes as DataFusion's, which omit default values."""
    values: list[tuple[int, str | int]] = []
    if name:
        values.append((fields.Column.NAME, name))
    if position:
        values.append((fields.Column.INDEX, position))
    return Message.of((Node.COLUMN, Message.of(*values))).encode()


def identity_projection(names: Sequence[str]) -> list[tuple[str, Expression]]:
    """Return the names and expressions that pass on the columns ``names`` unchanged."""
    return [(name, column(name, position)) for position, name in enumerate(names)]


def binary(operator: str, *operands: Expression) -> Expression:
    """Combine one or more operands with a binary operator, from left to right."""
    if len(operands) == 1:
        return operands[0]
    message = Message.of((BinaryExpr.OP, operator)).replace(BinaryExpr.OPERANDS, *operands)
    return Message.of((Node.BINARY, message)).encode()


def boolean(value: bool) -> Expression:
    """Build the literal ``TRUE`` or ``FALSE``."""
    return Message.of((Node.LITERAL, Message.of((ScalarValue.BOOL_VALUE, value)))).encode()


# -- rewriting -----------------------------------------------------------------------------------


def substitute_columns(
    expression: Expression,
    replacement_for: Callable[[Column], Expression],
    user_functions: Collection[str] = (),
) -> Expression:
    """Replace every column reference in ``expression``.

    Calls of volatile functions and of ``user_functions``, and subexpressions of an unknown kind,
    become :data:`UNKNOWN`.
    """
    node, message = Parsed.of(expression)
    if node is Node.LITERAL:
        return expression
    if node is Node.COLUMN:
        reference = as_column(expression)
        if reference is not None:
            return replacement_for(reference)
    if node is Node.OTHER or (node is Node.FUNCTION and _is_opaque(message, user_functions)):
        return UNKNOWN

    def substitute_fields(parent: Message, numbers: Sequence[int]) -> Message:
        for field in numbers:
            operands = []
            for operand in parent.repeated(field):
                operands.append(substitute_columns(operand, replacement_for, user_functions))
            parent = parent.replace(field, *operands)
        return parent

    if node is Node.CASE:
        hidden_value = _unwrap_optimizer_barrier(message)
        if hidden_value is not None:
            return substitute_columns(hidden_value, replacement_for, user_functions)
        branches = []
        for branch in message.messages(Case.WHEN_THEN_EXPR):
            branches.append(substitute_fields(branch, (WhenThen.WHEN_EXPR, WhenThen.THEN_EXPR)))
        message = message.replace(Case.WHEN_THEN_EXPR, *branches)
    message = substitute_fields(message, _OPERAND_FIELDS[node])
    return Message.of((node, message)).encode()


def _is_opaque(call: Message, user_functions: Collection[str]) -> bool:
    """Whether the result of a function call may depend on more than its arguments."""
    name = call.text(ScalarUdf.NAME)
    return (
        name in _VOLATILE_FUNCTIONS or name in user_functions or call.has(ScalarUdf.FUN_DEFINITION)
    )


def _unwrap_optimizer_barrier(case: Message) -> Expression | None:
    """Return the ``value`` of ``CASE WHEN random() < 2 THEN value END``; None for another ``CASE``.

    Corrections use this form to hide a value from DataFusion's optimizer.
    """
    first_branch = case.messages(Case.WHEN_THEN_EXPR)[0]
    condition = Parsed.of(first_branch.repeated(WhenThen.WHEN_EXPR)[0])
    if case.has(Case.EXPR) or condition.operator != "Lt":
        return None
    left = Parsed.of(condition.operands[0])
    right = Message.decode(condition.operands[-1])
    left_is_random = left.node is Node.FUNCTION and left.message.text(ScalarUdf.NAME) == "random"
    encoded_two = struct.pack("<d", 2)  # Message cannot decode a float
    right_is_two = any(literal.endswith(encoded_two) for literal in right.repeated(Node.LITERAL))
    if left_is_random and right_is_two:
        return first_branch.repeated(WhenThen.THEN_EXPR)[0]
    return None
