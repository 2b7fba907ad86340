"""Relational operators. A relation that is read twice is one object with two parents."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Final, Literal, NamedTuple, Self, TypeAlias, TypeVar

from laminar.query.corrections.algebra.expressions import (
    TRUE,
    Column,
    Expr,
    Subquery,
    all_of,
    call,
    escaped,
    holes,
    number,
)

Change: TypeAlias = Callable[[Expr], Expr]
JoinKind: TypeAlias = Literal["inner", "left", "right", "full", "semi", "anti"]
R = TypeVar("R", bound="Relation")

SUMS: Final = ("sum", "avg", "mean")
IDEMPOTENT: Final = ("min", "max", "bool_and", "bool_or", "bit_and", "bit_or")
"""The aggregates whose result a repeated value does not change."""
_COUNTS: Final = ("count", "approx_distinct", "regr_count")
_RANGE_OF_PEERS: Final = re.compile(r"RANGE( (BETWEEN|AND) (UNBOUNDED \w+|CURRENT ROW)){2}")


class Key(NamedTuple):
    """A sort key."""

    value: Expr
    descending: bool = False
    nulls_first: bool = False

    @property
    def direction(self) -> str:
        """As SQL."""
        order = "DESC" if self.descending else "ASC"
        return f"{order} NULLS {'FIRST' if self.nulls_first else 'LAST'}"


@dataclass(frozen=True, slots=True)
class Call:
    """An aggregate; or, with a ``frame``, a window function, whose ``order`` is the window's."""

    name: str
    args: tuple[Expr, ...] = ()
    distinct: bool = False
    condition: Expr = TRUE
    order: tuple[Key, ...] = ()
    within_group: bool = False
    ignore_nulls: bool = False
    partition: tuple[Expr, ...] = ()
    frame: str | None = None
    conversion: str = "{0}"
    """A template around its only argument, which is applied after the rows are moved and sorted."""

    def mapped(self, change: Change) -> Call:
        """Apply ``change`` to each of its expressions."""
        return replace(
            self,
            args=tuple(map(change, self.args)),
            condition=self.condition if self.condition == TRUE else change(self.condition),
            order=tuple(key._replace(value=change(key.value)) for key in self.order),
            partition=tuple(map(change, self.partition)),
        )

    def or_empty(self, result: Expr) -> Expr:
        """``result``, which is null for a group without rows, with the value for no rows."""
        return call("coalesce", result, number(0)) if self.name in _COUNTS else result

    @property
    def has_range_offset(self) -> bool:
        """Whether the frame has a bound such as ``RANGE 5 PRECEDING``."""
        frame = self.frame or ""
        return frame.startswith("RANGE") and not _RANGE_OF_PEERS.fullmatch(frame)

    @property
    def expression(self) -> Expr:
        """As SQL."""
        keys = [key.value for key in self.order]
        args = [self.condition, *self.args, *keys, *self.partition]
        numbered = enumerate(self.order, 1 + len(self.args))
        order = ", ".join(f"{{{index}}} {key.direction}" for index, key in numbered)
        order = f" ORDER BY {order}" * bool(order)
        text = f"{escaped(self.name)}({'DISTINCT ' * self.distinct}"
        text += self.conversion.format(holes(self.args, start=1)) or "*" * (self.name == "count")
        if self.within_group:
            text += f") WITHIN GROUP ({order})"
        else:
            text += f"{order * (self.frame is None)})"
        text += " FILTER (WHERE {0})" * (self.condition != TRUE)
        text += " IGNORE NULLS" * self.ignore_nulls
        if self.frame is not None:
            partition = holes(self.partition, start=len(args) - len(self.partition))
            partition = f"PARTITION BY {partition}" * bool(partition)
            text += f" OVER ({partition}{order} {escaped(self.frame)})"
        return Expr(self.name, text, args)

    def named(self) -> tuple[Column, Call]:
        """With a new column for its result."""
        plain = self if self.frame is None else replace(self, order=(), partition=(), frame="")
        return Column(self.name, plain.expression), self


Calls: TypeAlias = tuple[tuple[Column, Call], ...]
Compute: TypeAlias = Callable[[Call], Expr]
"""Adds a call to an operator, and gives its column."""


class Relation:
    """A multiset of rows."""

    @property
    def inputs(self) -> tuple[Relation, ...]:
        """Not those of subqueries."""
        return ()

    @property
    def columns(self) -> tuple[Column, ...]:
        """Its output."""
        return self.inputs[0].columns

    @property
    def expressions(self) -> list[Expr]:
        """What it computes from the columns of its inputs."""
        return []

    def over(self, *inputs: Relation) -> Self:
        """This operator with other inputs."""
        return replace(self, input=inputs[0]) if inputs else self  # type: ignore[type-var]

    def mapped(self, change: Change) -> Self:
        """Apply ``change`` to each of its expressions."""
        return self

    @cached_property
    def free(self) -> frozenset[Column]:
        """The columns of enclosing queries that it uses."""
        used = {column for value in self.expressions for column in value.columns}
        used = used.union(*(one.free for one in self.inputs))
        return frozenset(used.difference(*(one.columns for one in self.inputs)))

    @cached_property
    def below(self) -> tuple[Relation, ...]:
        """Its inputs, and the relations of its subqueries."""
        nodes = (node for value in self.expressions for node in value.walk())
        subqueries = dict.fromkeys(node.relation for node in nodes if isinstance(node, Subquery))
        return (*self.inputs, *subqueries)


@dataclass(frozen=True, eq=False)
class Source(Relation):
    """Something that ``FROM`` can name; ``fields`` has the text of each column there."""

    text: str
    fields: tuple[tuple[Column, str], ...]
    is_work_table: bool = False

    @cached_property
    def columns(self) -> tuple[Column, ...]:
        return tuple(column for column, _ in self.fields)


@dataclass(frozen=True, eq=False)
class Unary(Relation):
    """An operator with one input."""

    input: Relation

    @property
    def inputs(self) -> tuple[Relation, ...]:
        return (self.input,)


@dataclass(frozen=True, eq=False)
class Project(Unary):
    """Its items may contain ``unnest``."""

    items: tuple[tuple[Column, Expr], ...]

    @cached_property
    def columns(self) -> tuple[Column, ...]:
        return tuple(column for column, _ in self.items)

    @property
    def expressions(self) -> list[Expr]:
        return [value for _, value in self.items]

    @property
    def only_renames(self) -> bool:
        """Whether it computes nothing."""
        return all(isinstance(value, Column) for value in self.expressions)

    @property
    def unnests(self) -> bool:
        """Whether it can change the number of rows."""
        return any(value.has("unnest", "unnest_outer") for value in self.expressions)

    def mapped(self, change: Change) -> Self:
        return replace(self, items=tuple((column, change(value)) for column, value in self.items))


@dataclass(frozen=True, eq=False)
class Stored(Project):
    """A projection whose rows are computed once, and kept for all operators that read them."""


@dataclass(frozen=True, eq=False)
class Filter(Unary):
    """``WHERE``, ``HAVING`` and ``QUALIFY``."""

    condition: Expr

    @property
    def expressions(self) -> list[Expr]:
        return [self.condition]

    def mapped(self, change: Change) -> Self:
        return replace(self, condition=change(self.condition))


@dataclass(frozen=True, eq=False)
class Computing(Unary):
    """The expressions of its calls are constants, or columns of its input."""

    calls: Calls

    @property
    def expressions(self) -> list[Expr]:
        return [one.expression for _, one in self.calls]

    def mapped(self, change: Change) -> Self:
        return replace(self, calls=tuple((out, one.mapped(change)) for out, one in self.calls))


@dataclass(frozen=True, eq=False)
class Aggregate(Computing):
    """The keys keep their columns. ``sets`` is empty, or the grouping sets."""

    keys: tuple[Column, ...] = ()
    sets: tuple[tuple[Column, ...], ...] = ()

    @cached_property
    def columns(self) -> tuple[Column, ...]:
        return (*self.keys, *(out for out, _ in self.calls))

    @property
    def expressions(self) -> list[Expr]:
        return [*self.keys, *super().expressions]


@dataclass(frozen=True, eq=False)
class Window(Computing):
    """Appends a column for each call."""

    @cached_property
    def columns(self) -> tuple[Column, ...]:
        return (*self.input.columns, *(out for out, _ in self.calls))


@dataclass(frozen=True, eq=False)
class Sort(Unary):
    """``ORDER BY``, ``LIMIT`` and ``OFFSET``; the keys are columns of its input."""

    keys: tuple[Key, ...] = ()
    limit: int | None = None
    offset: int = 0

    @property
    def expressions(self) -> list[Expr]:
        return [key.value for key in self.keys]

    @property
    def drops_rows(self) -> bool:
        """Whether it has a limit or an offset."""
        return self.limit is not None or self.offset > 0


@dataclass(frozen=True, eq=False)
class Join(Relation):
    """``right`` may use the columns of ``left``, as with ``LATERAL``."""

    kind: JoinKind
    left: Relation
    right: Relation
    condition: Expr = TRUE

    @property
    def inputs(self) -> tuple[Relation, ...]:
        return self.left, self.right

    @cached_property
    def columns(self) -> tuple[Column, ...]:
        return self.left.columns + self.right.columns * (self.kind not in ("semi", "anti"))

    @property
    def expressions(self) -> list[Expr]:
        return [self.condition]

    def over(self, *inputs: Relation) -> Self:
        return replace(self, left=inputs[0], right=inputs[1])

    def mapped(self, change: Change) -> Self:
        return replace(self, condition=change(self.condition))


@dataclass(frozen=True, eq=False)
class Union(Relation):
    """``UNION ALL`` by position; or a recursive CTE, whose last branch reads ``work_table``."""

    branches: tuple[Relation, ...]
    outputs: tuple[Column, ...]
    work_table: Source | None = None
    distinct: bool = False
    """Only for a recursive CTE."""

    @property
    def inputs(self) -> tuple[Relation, ...]:
        return self.branches

    @property
    def columns(self) -> tuple[Column, ...]:
        return self.outputs

    @property
    def expressions(self) -> list[Expr]:
        return [column for branch in self.branches for column in branch.columns]

    def over(self, *inputs: Relation) -> Self:
        return replace(self, branches=inputs)


ONE_ROW: Final = Source("", ())


def kept(columns: Iterable[Column]) -> tuple[tuple[Column, Expr], ...]:
    """The items of a projection that passes these columns on."""
    return tuple((column, column) for column in columns)


def selected(rows: Relation, columns: Sequence[Column]) -> Relation:
    """Only these columns."""
    return rows if rows.columns == tuple(columns) else Project(rows, kept(columns))


def renamed(rows: Relation, values: Iterable[Expr] | None = None) -> Project:
    """New columns for ``values``, or for all columns, so that a relation can meet itself."""
    chosen = rows.columns if values is None else values
    return Project(rows, tuple((column_for(value), value) for value in chosen))


def column_for(value: Expr) -> Column:
    """A new column, named after one that ``value`` uses."""
    names = (node.name for node in value.walk() if isinstance(node, Column))
    return Column(next(names, "value"), value)


def extended(rows: Relation, values: Iterable[Expr]) -> tuple[Relation, list[Column]]:
    """A column for each value; those that ``rows`` lacks are appended."""
    columns: dict[Expr, Column] = {column: column for column in rows.columns}
    found = []
    for value in values:
        if value not in columns:
            columns[value] = column_for(value)
        found.append(columns[value])
    items = tuple((column, value) for value, column in columns.items())
    return (Project(rows, items) if len(items) > len(rows.columns) else rows), found


def filtered(rows: Relation, conditions: Iterable[Expr]) -> Relation:
    """The rows that meet all conditions."""
    condition = all_of(conditions)
    return rows if condition == TRUE else Filter(rows, condition)


def with_arguments(rows: Relation, calls: Iterable[tuple[Column, Call]]) -> tuple[Relation, Calls]:
    """Compute the expressions of the calls first, as :class:`Computing` requires."""
    calls = list(calls)
    values = [it for _, one in calls for it in one.expression.args if not it.is_constant]
    rows, columns = extended(rows, values)
    computed = dict(zip(values, columns, strict=True))
    return rows, tuple((out, one.mapped(lambda it: computed.get(it, it))) for out, one in calls)


def aggregated(
    rows: Relation, calls: Iterable[tuple[Column, Call]], keys: Iterable[Column] = ()
) -> Aggregate:
    """An aggregation of any expressions."""
    return Aggregate(*with_arguments(rows, calls), tuple(keys))


def regrouped(rows: Aggregate, below: Relation, keys: Mapping[Column, Column]) -> Aggregate:
    """The aggregation of ``below``, with another column for each key."""
    calls = tuple(
        (out, one.mapped(lambda it: it.replaced(keys)) if one.name == "grouping" else one)
        for out, one in rows.calls
    )
    sets = tuple(tuple(keys[key] for key in one) for one in rows.sets)
    return Aggregate(below, calls, tuple(keys.values()), sets)


def resorted(rows: Sort, values: Iterable[Expr]) -> Relation:
    """The sort, with another value for each key."""
    below, columns = extended(rows.input, values)
    keys = (key._replace(value=column) for key, column in zip(rows.keys, columns, strict=True))
    return selected(replace(rows, input=below, keys=tuple(keys)), rows.columns)


def without_repetitions(keys: Iterable[Key]) -> tuple[Key, ...]:
    """A later key on the same value has no effect."""
    first: dict[Expr, Key] = {}
    for key in keys:
        first.setdefault(key.value, key)
    return tuple(first.values())


def distinct(rows: Relation) -> Aggregate:
    """Each row once."""
    return Aggregate(rows, (), rows.columns)


def numbered(
    rows: Relation, partition: Iterable[Expr], order: Iterable[Key] = ()
) -> tuple[Relation, Column]:
    """Append ``row_number()``."""
    frame = "ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW"  # RANGE refuses some types of key
    named = Call("row_number", order=tuple(order), partition=tuple(partition), frame=frame).named()
    return Window(*with_arguments(rows, [named])), named[0]


def union(branches: Sequence[Relation]) -> Union:
    """``UNION ALL``, with new columns."""
    outputs = (
        Column(columns[0].name, Expr("UNION", f"union({holes(columns)})", columns))
        for columns in zip(*(branch.columns for branch in branches), strict=True)
    )
    return Union(tuple(branches), tuple(outputs))


def walk(root: Relation) -> Iterator[Relation]:
    """Each relation once, after all that are below it."""
    seen, waiting = {root}, [(root, iter(root.below))]
    while waiting:
        relation, below = waiting[-1]
        if (other := next((it for it in below if it not in seen), None)) is None:
            waiting.pop()
            yield relation
        else:
            seen.add(other)
            waiting.append((other, iter(other.below)))


def transformed(root: Relation, change: Callable[[Relation], Relation]) -> Relation:
    """Apply ``change``, which keeps the columns, to each relation once, from the bottom up."""
    return rebuilt(root, lambda _, rows: change(rows))


def rebuilt(root: Relation, change: Callable[[Relation, Relation], Relation]) -> Relation:
    """Like :func:`transformed`; ``change`` gets each relation as it was, then with new inputs."""
    done: dict[Relation, Relation] = {}

    def subquery(node: Expr) -> Expr:
        if isinstance(node, Subquery):
            return Subquery(node.kind, done[node.relation], node.args, node.comparison)
        return node

    for relation in walk(root):
        below, rows = relation.below, relation
        if any(done[child] is not child for child in below):
            rows = relation.over(*(done[child] for child in relation.inputs))
            if len(below) > len(relation.inputs):
                rows = rows.mapped(lambda value: value.mapped(subquery))
        done[relation] = change(relation, rows)
    return done[root]
