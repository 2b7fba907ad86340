"""Inspects, builds and rewrites the expressions of a serialized plan.

An expression is passed around as bytes, and parsed one level at a time::

    less = binary("Lt", column("a", 0), column("b", 1))
    Parsed.of(less).operator   # "Lt"
    columns_in(less).names     # {"a", "b"}
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.query.plan import fields
from laminar.query.plan.fields import (
    BinaryExpr,
    Case,
    Cast,
    Expr,
    InList,
    LikeExpr,
    Node,
    ScalarSubqueryExpr,
    ScalarUdf,
    ScalarValue,
    UnaryExpr,
    WhenThen,
)
from laminar.query.plan.literals import decode_type
from laminar.query.plan.operators import Expression
from laminar.query.plan.protobuf import Message

UNKNOWN: Final[Expression] = b""
"""Stands for an expression whose value does not follow from the columns of one row."""

MIRRORED: Final = {"Eq": "Eq", "Lt": "Gt", "LtEq": "GtEq", "Gt": "Lt", "GtEq": "LtEq"}
"""The comparison that gives the same result with swapped operands."""

_LITERAL_TAG: Final = Message.of((Node.LITERAL, b"")).encode()[:1]
_NODES: Final = {node.value: node for node in Node}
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
UTC_NAMES: Final = (None, "", "UTC", "+00:00")


class Column(NamedTuple):
    """A reference to an input column."""

    name: str
    position: int


class ColumnUse(NamedTuple):
    """The columns that an expression refers to."""

    columns: frozenset[Column]
    determines_value: bool
    """Whether the value of the expression follows from these columns alone."""

    @property
    def names(self) -> set[str]:
        """The names of the columns."""
        return {reference.name for reference in self.columns}


class Parsed(NamedTuple):
    """The top level of an expression."""

    node: Node
    message: Message
    """The fields of the node; empty for a column, a literal or an unknown kind."""

    @classmethod
    @lru_cache(maxsize=1024)
    def of(cls, expression: Expression) -> Parsed:
        """Parse ``expression``, leaving its operands encoded."""
        wrapper = Message.decode(expression)
        nodes = (_NODES[number] for number, _ in wrapper.fields if number in _NODES)
        node = next(nodes, Node.OTHER)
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
        """Whether an ``IN`` list is a ``NOT IN``, or a ``LIKE`` is a ``NOT LIKE``."""
        field = LikeExpr.NEGATED if self.node is Node.LIKE else InList.NEGATED
        return bool(self.message.integer(field))

    @property
    def function_name(self) -> str:
        """The name of the function that is called; empty for other expressions."""
        return self.message.text(ScalarUdf.NAME) if self.node is Node.FUNCTION else ""

    @property
    def children(self) -> list[Expression]:
        """The subexpressions other than literals, including the branches of a ``CASE``."""
        children = self.operands
        if self.node is Node.CASE:
            for branch in self.message.messages(Case.WHEN_THEN_EXPR):
                children += branch.repeated(WhenThen.WHEN_EXPR)
                children += branch.repeated(WhenThen.THEN_EXPR)
        return [child for child in children if not child.startswith(_LITERAL_TAG)]

    @property
    def target_type(self) -> pa.DataType:
        """The type that a cast gives."""
        return decode_type(self.message.message(Cast.ARROW_TYPE))


@lru_cache(maxsize=1024)
def as_column(expression: Expression) -> Column | None:
    """Return the column if ``expression`` is a bare column reference, and otherwise None."""
    wrapper = Message.decode(expression)
    if not wrapper.has(Node.COLUMN):
        return None
    reference = wrapper.message(Node.COLUMN)
    return Column(reference.text(fields.Column.NAME), reference.integer(fields.Column.INDEX))


@lru_cache(maxsize=1024)
def columns_in(expression: Expression) -> ColumnUse:
    """Find the columns that ``expression`` refers to, at any depth.

    Every function is assumed to be deterministic, so :func:`substitute_columns` must already have
    replaced the calls of volatile functions and of the user's functions.
    """
    if (reference := as_column(expression)) is not None:
        return ColumnUse(frozenset([reference]), determines_value=True)
    parsed = Parsed.of(expression)
    columns: frozenset[Column] = frozenset()
    determines_value = parsed.node is not Node.OTHER
    for child in parsed.children:
        use = columns_in(child)
        columns |= use.columns
        determines_value = determines_value and use.determines_value
    return ColumnUse(columns, determines_value)


def conjuncts(condition: Expression) -> list[Expression]:
    """Split a condition at each ``AND``."""
    parsed = Parsed.of(condition)
    if parsed.operator != "And":
        return [condition]
    return [part for operand in parsed.operands for part in conjuncts(operand)]


def as_subquery(expression: Expression) -> int | None:
    """Return the position of the scalar subquery whose value ``expression`` is, or None."""
    wrapper = Message.decode(expression)
    if not wrapper.has(Expr.SCALAR_SUBQUERY):
        return None
    return wrapper.message(Expr.SCALAR_SUBQUERY).integer(ScalarSubqueryExpr.INDEX)


def subqueries_in(expression: Expression) -> set[int]:
    """Return the positions of the scalar subqueries that ``expression`` uses."""
    if (position := as_subquery(expression)) is not None:
        return {position}
    return set().union(*map(subqueries_in, Parsed.of(expression).children))


def is_constant(expression: Expression) -> bool:
    """Whether ``expression`` has the same value for every row; see :func:`columns_in`."""
    use = columns_in(expression)
    return use.determines_value and not use.names


# -- building ------------------------------------------------------------------------------------


@lru_cache(maxsize=4096)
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


def in_list(value: Expression, items: Sequence[Expression]) -> Expression:
    """Build ``value IN (items)``."""
    message = Message.of((InList.EXPR, value)).replace(InList.LIST, *items)
    return Message.of((Node.IN_LIST, message)).encode()


def is_null(value: Expression) -> Expression:
    """Build ``value IS NULL``."""
    return Message.of((Node.IS_NULL, Message.of((UnaryExpr.EXPR, value)))).encode()


def without_statistics(condition: Expression) -> Expression:
    """Build ``CASE WHEN condition THEN TRUE END``, by which DataFusion does not prune."""
    return when(condition, boolean(True))


def when(condition: Expression, value: Expression, *otherwise: Expression) -> Expression:
    """Build ``CASE WHEN condition THEN value [ELSE otherwise] END``."""
    branch = Message.of((WhenThen.WHEN_EXPR, condition), (WhenThen.THEN_EXPR, value))
    case = Message.of((Case.WHEN_THEN_EXPR, branch)).replace(Case.ELSE_EXPR, *otherwise)
    return Message.of((Node.CASE, case)).encode()


def cast(value: Expression, arrow_type: Message) -> Expression:
    """Build a cast to a serialized type."""
    message = Message.of((UnaryExpr.EXPR, value), (Cast.ARROW_TYPE, arrow_type))
    return Message.of((Node.CAST, message)).encode()


def call(name: str, arrow_type: Message, *arguments: Expression) -> Expression:
    """Build a call of a function in the session, whose result has a serialized type."""
    result = (ScalarUdf.RETURN_TYPE, arrow_type), (ScalarUdf.NULLABLE, True)
    message = Message.of((ScalarUdf.NAME, name), *result).replace(ScalarUdf.ARGS, *arguments)
    return Message.of((Node.FUNCTION, message)).encode()


def boolean(value: bool) -> Expression:
    """Build the literal ``TRUE`` or ``FALSE``."""
    return Message.of((Node.LITERAL, Message.of((ScalarValue.BOOL_VALUE, value)))).encode()


# -- rewriting -----------------------------------------------------------------------------------


def substitute_columns(
    expression: Expression,
    replacement_for: Callable[[Column], Expression],
    user_functions: Collection[str] = (),
    subqueries: Mapping[int, Expression] | None = None,
) -> Expression:
    """Replace every column reference in ``expression``, and the given scalar ``subqueries``.

    Calls of volatile functions and of ``user_functions``, and subexpressions of an unknown kind,
    become :data:`UNKNOWN`.
    """
    if (reference := as_column(expression)) is not None:
        return replacement_for(reference)
    node, message = Parsed.of(expression)
    if node is Node.LITERAL:
        return expression
    if subqueries and (position := as_subquery(expression)) is not None:
        return subqueries.get(position, UNKNOWN)
    if node is Node.OTHER or (node is Node.FUNCTION and _is_opaque(message, user_functions)):
        return UNKNOWN

    def substitute(operand: Expression) -> Expression:
        return substitute_columns(operand, replacement_for, user_functions, subqueries)

    def substitute_fields(parent: Message, numbers: Sequence[int]) -> Message:
        for field in numbers:
            parent = parent.replace(field, *map(substitute, parent.repeated(field)))
        return parent

    if node is Node.CASE:
        hidden_value = _unwrap_optimizer_barrier(message)
        if hidden_value is not None:
            return substitute(hidden_value)
        branches = []
        for branch in message.messages(Case.WHEN_THEN_EXPR):
            branches.append(substitute_fields(branch, (WhenThen.WHEN_EXPR, WhenThen.THEN_EXPR)))
        message = message.replace(Case.WHEN_THEN_EXPR, *branches)
    message = substitute_fields(message, _OPERAND_FIELDS[node])
    return Message.of((node, message)).encode()


def same_column(reference: Column) -> Expression:
    """The replacement with which :func:`substitute_columns` only marks what is unknown."""
    return column(reference.name, reference.position)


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
    encoded_two = struct.pack("<d", 2)  # Message cannot decode a float
    right_is_two = any(literal.endswith(encoded_two) for literal in right.repeated(Node.LITERAL))
    if left.function_name == "random" and right_is_two:
        return first_branch.repeated(WhenThen.THEN_EXPR)[0]
    return None
