"""Scalar expressions: SQL text with holes for the arguments, so that any function has a form."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import count
from typing import Any, Final, Literal, TypeAlias

import pyarrow as pa

Relation: TypeAlias = Any
"""A :class:`~.relations.Relation`, whose module imports this one."""

COMPARISONS: Final = ("=", "<>", "<", "<=", ">", ">=", "IS DISTINCT FROM", "IS NOT DISTINCT FROM")

_numbers: Final = count()


class Expr:
    """``op`` is an uppercase keyword, a symbol, or a function's name. Equal by ``key``.

    ``template`` is a format string that needs no parentheses around it.
    """

    __slots__ = ("args", "key", "op", "template")

    def __init__(self, op: str, template: str, args: Iterable[Expr] = ()) -> None:
        self.op, self.template, self.args = op, template, tuple(args)
        self.key: str = template.format(*(arg.key for arg in self.args))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Expr) and self.key == other.key

    def __hash__(self) -> int:
        return hash(self.key)

    def __repr__(self) -> str:
        return self.key

    def over(self, args: Iterable[Expr]) -> Expr:
        """This expression with other arguments."""
        return Expr(self.op, self.template, args)

    def walk(self) -> Iterator[Expr]:
        """All nodes, parents first; not those within the relation of a subquery."""
        waiting = [self]
        while waiting:
            yield (node := waiting.pop())
            waiting += reversed(node.args)

    def mapped(self, change: Callable[[Expr], Expr]) -> Expr:
        """Apply ``change`` to every node, children first."""
        return change(self.over([arg.mapped(change) for arg in self.args]) if self.args else self)

    def replaced(self, others: Mapping[Expr, Expr] | Mapping[Column, Column]) -> Expr:
        """Replace the largest subexpressions that are among ``others``."""
        if (other := others.get(self)) is not None:  # type: ignore[call-overload]
            return other
        return self.over([arg.replaced(others) for arg in self.args]) if self.args else self

    def has(self, *ops: str) -> bool:
        """Whether a node has one of these operators."""
        return any(node.op in ops for node in self.walk())

    @property
    def columns(self) -> set[Column]:
        """The columns that it uses, also from within its subqueries."""
        found: set[Column] = set()
        for node in self.walk():
            if isinstance(node, Column):
                found.add(node)
            elif isinstance(node, Subquery):
                found |= node.relation.free
        return found

    @property
    def is_constant(self) -> bool:
        """Whether DataFusion can compute it while it plans."""
        return not self.has("COLUMN", "SUBQUERY", "RANDOM", "UNKNOWN", "unnest", "unnest_outer")


class Column(Expr):
    """A column with a stated type, or with the expression from which its type follows."""

    __slots__ = ("name", "number", "origin")

    def __init__(self, name: str, origin: Expr | pa.DataType) -> None:
        self.name, self.number, self.origin = name, next(_numbers), origin
        super().__init__("COLUMN", f"#{self.number}")

    def renamed(self) -> Column:
        """Another column for the same values."""
        return Column(self.name, self)


class Subquery(Expr):
    """``any`` compares ``args`` with each row of the relation, by ``comparison``."""

    __slots__ = ("comparison", "kind", "relation")

    def __init__(
        self,
        kind: Literal["scalar", "exists", "any"],
        relation: Relation,
        args: Iterable[Expr] = (),
        comparison: str = "=",
    ) -> None:
        self.kind, self.relation, self.comparison = kind, relation, comparison
        super().__init__("SUBQUERY", "", args)
        self.key = f"{kind}{comparison}{self.args}@{id(relation)}"

    def over(self, args: Iterable[Expr]) -> Expr:
        return Subquery(self.kind, self.relation, args, self.comparison)


def defined(value: Expr) -> Expr:
    """The expression behind any columns that only rename it."""
    while isinstance(value, Column) and isinstance(value.origin, Expr):
        value = value.origin
    return value


def leaf(op: str, text: str) -> Expr:
    """An expression without arguments."""
    return Expr(op, escaped(text))


def escaped(text: str) -> str:
    """``text`` as part of a template."""
    return text.replace("{", "{{").replace("}", "}}")


def volatile(value: Expr) -> Expr:
    """A call of a function such as ``random``, as one that equals no other call."""
    return Expr("RANDOM", f"{value.template} /* {next(_numbers)} */", value.args)


def signed(value: Expr) -> Expr:
    """A rank, count or length as BIGINT. DataFusion's are unsigned, which makes sums decimals."""
    return Expr("SIGNED", "CAST({0} AS BIGINT)", [value])


def number(value: int | str) -> Expr:
    """A numeric literal."""
    return leaf("NUMBER", f"({value})" if str(value).startswith("-") else str(value))


def string(value: str) -> Expr:
    """A text literal."""
    return leaf("STRING", "'" + value.replace("'", "''") + "'")


def string_of(literal: Expr) -> str | None:
    """The value, if it is a text literal."""
    return literal.key[1:-1].replace("''", "'") if literal.op == "STRING" else None


def quoted(name: str) -> str:
    """An identifier."""
    return '"' + name.replace('"', '""') + '"'


TRUE: Final = leaf("BOOLEAN", "TRUE")
FALSE: Final = leaf("BOOLEAN", "FALSE")
NULL: Final = leaf("NULL", "NULL")


def holes(args: Iterable[object], separator: str = ", ", start: int = 0) -> str:
    """The part of a template for a list of arguments."""
    return separator.join(f"{{{index}}}" for index, _ in enumerate(args, start))


def call(function: str, *args: Expr) -> Expr:
    """A call of a scalar function."""
    return Expr(function, f"{function}({holes(args)})", args)


def infix(op: str, *args: Expr) -> Expr:
    """An operator between its arguments."""
    return Expr(op, f"({holes(args, f' {op} ')})", args)


def postfix(op: str, arg: Expr) -> Expr:
    """A test such as ``IS NULL``."""
    return Expr(op, f"({{0}} {op})", [arg])


def negated(arg: Expr) -> Expr:
    """``NOT``."""
    return arg.args[0] if arg.op == "NOT" else Expr("NOT", "(NOT {0})", [arg])


def conjuncts(condition: Expr) -> list[Expr]:
    """The conditions that must all hold."""
    if condition.op == "AND":
        return [one for arg in condition.args for one in conjuncts(arg)]
    return [] if condition == TRUE else [condition]


def all_of(conditions: Iterable[Expr]) -> Expr:
    """``AND``."""
    args = [one for condition in conditions for one in conjuncts(condition)]
    return infix("AND", *args) if len(args) > 1 else args[0] if args else TRUE


def same(left: Iterable[Expr], right: Iterable[Expr]) -> Expr:
    """Whether two rows are equal, nulls included."""
    return all_of(infix("IS NOT DISTINCT FROM", *pair) for pair in zip(left, right, strict=True))


def case(*args: Expr) -> Expr:
    """Pairs of a condition and a value; then, optionally, the value otherwise."""
    branches = " ".join(f"WHEN {{{n}}} THEN {{{n + 1}}}" for n in range(0, len(args) - 1, 2))
    otherwise = f" ELSE {{{len(args) - 1}}}" * (len(args) % 2)
    return Expr("CASE", f"(CASE {branches}{otherwise} END)", args)


def cast(arg: Expr, arrow_type: str) -> Expr:
    """A cast to a type as ``arrow_typeof`` spells it."""
    return call("arrow_cast", arg, string(arrow_type))


def compared_rows(op: str, left: Sequence[Expr], right: Sequence[Expr]) -> Expr:
    """A comparison of two rows, field by field."""
    if op in ("=", "<>") or len(left) == 1:
        pairs = [infix(op, *pair) for pair in zip(left, right, strict=True)]
        return infix("AND" if op == "=" else "OR", *pairs) if len(pairs) > 1 else pairs[0]
    rest = all_of([infix("=", left[0], right[0]), compared_rows(op, left[1:], right[1:])])
    return infix("OR", infix(op[0], left[0], right[0]), rest)
