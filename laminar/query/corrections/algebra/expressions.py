"""Scalar expressions of the algebra, and the functions that build them.

An expression is a template of SQL text with a hole for each argument. One class can therefore
represent every function and operator of DataFusion. If ``price`` is column number 7::

    doubled = infix("*", price, number(2))
    doubled.op        # "*"
    doubled.template  # "({0} * {1})"
    doubled.key       # "(#7 * 2)"
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import count
from operator import is_
from typing import Any, Final, Literal, TypeAlias

import pyarrow as pa

Relation: TypeAlias = Any
"""Stands for :class:`~.relations.Relation`, which cannot be imported here without a cycle."""

COMPARISONS: Final = ("=", "<>", "<", "<=", ">", ">=", "IS DISTINCT FROM", "IS NOT DISTINCT FROM")

MEMBERSHIP_FUNCTIONS: Final = ("array_has", "array_contains", "list_has", "list_contains")
LIST_SEARCHES: Final = (
    *("array_has_all", "list_has_all", "@>", "<@"),
    *("array_has_any", "list_has_any", "arrays_overlap"),
)
"""The operators that search a list for the items of another."""
SEARCHES: Final = LIST_SEARCHES + tuple(
    f"{prefix}_{name}"
    for prefix in ("array", "list")
    for name in (
        *("position", "positions", "indexof", "intersect", "except", "union"),
        *("remove", "remove_n", "remove_all", "replace", "replace_n", "replace_all"),
    )
)
"""The operators, beside those of :func:`value_and_list`, that match their first two operands."""

_unique_numbers: Final = count()


class Expr:
    """A node of an expression tree. Two expressions are equal if their ``key`` is equal."""

    __slots__ = ("args", "key", "op", "template")

    def __init__(self, op: str, template: str, args: Iterable[Expr] = ()) -> None:
        self.op = op
        """The label that rules match: an uppercase keyword, a symbol, or a function's name."""
        self.template = template
        """A format string for the node's SQL, which must need no parentheses around it."""
        self.args = tuple(args)
        self.key: str = template.format(*(arg.key for arg in self.args))
        """The text of the whole tree, with columns as numbers. A constant's key is valid SQL."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Expr) and self.key == other.key

    def __hash__(self) -> int:
        return hash(self.key)

    def __repr__(self) -> str:
        return self.key

    def with_args(self, args: Iterable[Expr]) -> Expr:
        """Return a copy of this node with other arguments."""
        return Expr(self.op, self.template, args)

    def walk(self) -> Iterator[Expr]:
        """Yield all nodes, parents first, without entering the relation of a subquery."""
        stack = [self]
        while stack:
            node = stack.pop()
            yield node
            stack += reversed(node.args)

    def mapped(self, change: Callable[[Expr], Expr]) -> Expr:
        """Rebuild the tree by applying ``change`` to every node, children first."""
        if not self.args:
            return change(self)
        args = [arg.mapped(change) for arg in self.args]
        return change(self if all(map(is_, args, self.args)) else self.with_args(args))

    def replaced(self, replacements: Mapping[Expr, Expr] | Mapping[Column, Column]) -> Expr:
        """Substitute the largest subexpressions that are keys of ``replacements``."""
        replacement: Expr | None = replacements.get(self)  # type: ignore[call-overload]
        if replacement is not None:
            return replacement
        if not self.args:
            return self
        return self.with_args([arg.replaced(replacements) for arg in self.args])

    def has(self, *ops: str) -> bool:
        """Whether any node of the tree has one of the operators ``ops``."""
        return any(node.op in ops for node in self.walk())

    @property
    def columns(self) -> set[Column]:
        """The columns that the expression reads, including its subqueries' outer references."""
        columns: set[Column] = set()
        for node in self.walk():
            if isinstance(node, Column):
                columns.add(node)
            elif isinstance(node, Subquery):
                columns |= node.relation.outer_references
        return columns

    @property
    def is_constant(self) -> bool:
        """Whether DataFusion can evaluate the expression while it plans the query."""
        return not self.has("COLUMN", "SUBQUERY", "RANDOM", "UNKNOWN", "unnest", "unnest_outer")


class Column(Expr):
    """A column of a relation, identified by a unique number."""

    __slots__ = ("name", "number", "origin")

    def __init__(self, name: str, origin: Expr | pa.DataType) -> None:
        self.name = name
        """A label for the generated SQL and for messages, which need not be unique."""
        self.number = next(_unique_numbers)
        self.origin = origin
        """The column's type, or the expression from which the type follows."""
        super().__init__("COLUMN", f"#{self.number}")

    def renamed(self) -> Column:
        """Create another column for the same values."""
        return Column(self.name, self)


class Subquery(Expr):
    """A subquery within an expression, of one of three kinds.

    - ``scalar`` is ``(SELECT …)``.
    - ``exists`` is ``EXISTS (SELECT …)``.
    - ``any`` is ``args <comparison> ANY (SELECT …)``, which also expresses ``IN`` and ``ALL``.
    """

    __slots__ = ("comparison", "kind", "relation")

    def __init__(
        self,
        kind: Literal["scalar", "exists", "any"],
        relation: Relation,
        args: Iterable[Expr] = (),
        comparison: str = "=",
    ) -> None:
        self.kind = kind
        self.relation = relation
        self.comparison = comparison
        super().__init__("SUBQUERY", "", args)
        self.key = f"{kind}{comparison}{self.args}@{id(relation)}"

    def with_args(self, args: Iterable[Expr]) -> Expr:
        return Subquery(self.kind, self.relation, args, self.comparison)


def definition_of(value: Expr) -> Expr:
    """Follow a column back, through any renames, to the expression that defines it."""
    while isinstance(value, Column) and isinstance(value.origin, Expr):
        value = value.origin
    return value


def lineage(value: Expr) -> list[Expr]:
    """Return ``value`` and all expressions that it is computed from, in no particular order.

    In ``SELECT b * 2 FROM (SELECT -a AS b FROM t)``, the lineage of ``b * 2`` also has ``b``,
    ``2``, ``-a`` and ``a``.
    """
    seen = {value}
    pending = [value]
    while pending:
        node = pending.pop()
        sources = list(node.args)
        if isinstance(node, Column) and isinstance(node.origin, Expr):
            sources.append(node.origin)
        elif isinstance(node, Subquery) and node.kind == "scalar":
            sources += node.relation.columns
        unseen = set(sources) - seen
        pending += unseen
        seen |= unseen
    return list(seen)


def lineage_columns(value: Expr) -> set[Column]:
    """Return the columns in the lineage of ``value``."""
    return {node for node in lineage(value) if isinstance(node, Column)}


def is_source_column(node: Expr) -> bool:
    """Whether ``node`` is a column that no expression of the query defines, such as a table's."""
    return isinstance(node, Column) and not isinstance(node.origin, Expr)


def columns_in(values: Iterable[Expr]) -> set[Column]:
    """Return the columns that any of ``values`` reads."""
    return {column for value in values for column in value.columns}


# --- SQL text ---


def escaped(text: str) -> str:
    """Escape the braces in ``text``, so that it can be part of a template."""
    return text.replace("{", "{{").replace("}", "}}")


def quoted(name: str) -> str:
    """Quote ``name`` as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def hole(index: int) -> str:
    """Return the placeholder for an argument in a template, such as ``{2}``."""
    return f"{{{index}}}"


def holes(args: Iterable[object], separator: str = ", ", start: int = 0) -> str:
    """Return a placeholder for each argument, such as ``{0}, {1}``, counted from ``start``."""
    return separator.join(hole(index) for index, _ in enumerate(args, start))


# --- Literals ---


def leaf(op: str, text: str) -> Expr:
    """Build an expression without arguments from its SQL text."""
    return Expr(op, escaped(text))


TRUE: Final = leaf("BOOLEAN", "TRUE")
FALSE: Final = leaf("BOOLEAN", "FALSE")
NULL: Final = leaf("NULL", "NULL")


def number(value: int | str) -> Expr:
    """Build a numeric literal, in parentheses if it is negative."""
    text = str(value)
    if text.startswith("-"):
        text = f"({text})"
    return leaf("NUMBER", text)


def string(value: str) -> Expr:
    """Build a string literal."""
    return leaf("STRING", "'" + value.replace("'", "''") + "'")


def string_of(literal: Expr) -> str | None:
    """Return the value of a string literal, or None for any other expression."""
    if literal.op != "STRING":
        return None
    return literal.key[1:-1].replace("''", "'")


# --- Functions and operators ---


def call(function: str, *args: Expr) -> Expr:
    """Build a call of a scalar function."""
    return Expr(function, f"{function}({holes(args)})", args)


def infix(op: str, *args: Expr) -> Expr:
    """Join the arguments with an operator, as in ``a + b + c``."""
    operands = holes(args, separator=f" {op} ")
    return Expr(op, f"({operands})", args)


def postfix(op: str, arg: Expr) -> Expr:
    """Build a test such as ``arg IS NULL``."""
    return Expr(op, f"({hole(0)} {op})", [arg])


def case(*args: Expr) -> Expr:
    """Build ``CASE`` from alternating conditions and results; an odd last argument is ``ELSE``."""
    last = len(args) - 1
    branches = []
    for index in range(0, last, 2):
        branches.append(f"WHEN {hole(index)} THEN {hole(index + 1)}")
    clauses = " ".join(branches)
    if len(args) % 2 == 1:
        clauses += f" ELSE {hole(last)}"
    return Expr("CASE", f"(CASE {clauses} END)", args)


def case_results(node: Expr) -> tuple[Expr, ...]:
    """The operands of ``CASE`` that follow ``THEN`` or ``ELSE``."""
    has_else = len(node.args) % 2 == 1
    return (*node.args[1::2], node.args[-1]) if has_else else node.args[1::2]


def cast(arg: Expr, arrow_type: str) -> Expr:
    """Build a cast to a type that is spelled as ``arrow_typeof`` does, such as ``Int64``."""
    return call("arrow_cast", arg, string(arrow_type))


def implicit_cast(arg: Expr, arrow_type: str) -> Expr:
    """Build a cast to a time whose unit, as that of a plain TIMESTAMP, a later rule may widen."""
    return Expr("CAST", f"(arrow_cast({{0}}, {escaped(string(arrow_type).key)}))", [arg])


def signed(value: Expr) -> Expr:
    """Cast a rank, count or length to BIGINT.

    DataFusion returns these values unsigned, so adding a signed integer would give a decimal.
    """
    return Expr("SIGNED", "CAST({0} AS BIGINT)", [value])


def volatile(value: Expr) -> Expr:
    """Mark a call of a function such as ``random``, so that it equals no other call."""
    return Expr("RANDOM", f"{value.template} /* {next(_unique_numbers)} */", value.args)


# --- Conditions ---


def negated(arg: Expr) -> Expr:
    """Build ``NOT arg``, and cancel a double negation."""
    if arg.op == "NOT":
        return arg.args[0]
    return Expr("NOT", "(NOT {0})", [arg])


def value_and_list(node: Expr) -> tuple[Expr, Expr] | None:
    """Return the operands of ``ANY``, ``ALL`` or ``array_has``; None for any other node."""
    if node.op not in ("ANYOP", "ALLOP", *MEMBERSHIP_FUNCTIONS) or len(node.args) != 2:
        return None
    first, second = node.args
    return (second, first) if node.op in MEMBERSHIP_FUNCTIONS else (first, second)


def chain(op: str, operands: Sequence[Expr]) -> Expr:
    """Join one or more operands with ``op``. A single operand is returned as it is."""
    if len(operands) > 1:
        return infix(op, *operands)
    return operands[0]


def conjuncts(condition: Expr) -> list[Expr]:
    """Split a condition at each ``AND``, and drop the parts that are ``TRUE``."""
    if condition.op == "AND":
        parts = []
        for arg in condition.args:
            parts += conjuncts(arg)
        return parts
    if condition == TRUE:
        return []
    return [condition]


def all_of(conditions: Iterable[Expr]) -> Expr:
    """Join conditions into one flat ``AND``, which is ``TRUE`` if there are none."""
    parts = []
    for condition in conditions:
        parts += conjuncts(condition)
    if not parts:
        return TRUE
    return chain("AND", parts)


def unless_null(operands: Iterable[Expr], result: Expr) -> Expr:
    """Build a ``CASE`` that is null if any of ``operands`` is, and otherwise ``result``."""
    return case(all_of(postfix("IS NOT NULL", operand) for operand in operands), result)


def null_safe_equal(left: Iterable[Expr], right: Iterable[Expr]) -> Expr:
    """Build the null-safe equality of two rows, in which a null equals a null."""
    pairs = zip(left, right, strict=True)
    return all_of(infix("IS NOT DISTINCT FROM", *pair) for pair in pairs)


def compared_rows(op: str, left: Sequence[Expr], right: Sequence[Expr]) -> Expr:
    """Expand a comparison of two rows into comparisons of their fields.

    ::

        (a, b) =  (x, y)   is   a = x AND b = y
        (a, b) <> (x, y)   is   a <> x OR b <> y
        (a, b) <= (x, y)   is   a < x OR (a = x AND b <= y)
    """
    if op in ("=", "<>") or len(left) == 1:
        comparisons = [infix(op, *pair) for pair in zip(left, right, strict=True)]
        return chain("AND" if op == "=" else "OR", comparisons)
    strict_op = op[0]  # "<" for "<=", and ">" for ">="
    first_decides = infix(strict_op, left[0], right[0])
    first_ties = infix("=", left[0], right[0])
    rest_decides = all_of([first_ties, compared_rows(op, left[1:], right[1:])])
    return infix("OR", first_decides, rest_decides)
