"""Name resolution: maps the names in a query to the columns of the algebra.

Each ``SELECT`` has a :class:`Scope`. A name is looked up among the columns of its ``FROM`` clause,
then among the aliases of its select list, and then among the columns of the enclosing queries.

After ``SELECT age / 10 AS age``, the name ``age`` can mean either. A sort key that is only the name
means the alias. ``GROUP BY`` and the arguments of aggregates mean the column. Elsewhere the meaning
depends on the expression around the name::

    GROUP BY age / 10 HAVING age / 10 > 3    -- the column, because age / 10 is a grouping key
    GROUP BY age / 10 HAVING age > 3         -- the alias

Such a name is therefore first bound to both meanings, and :func:`disambiguate` chooses once the
whole expression is bound.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple, Protocol

import pyarrow as pa

from laminar.query.corrections.algebra.calls import Call
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Relation
from laminar.query.corrections.binding.syntax import SCHEMAS, Node
from laminar.query.corrections.faults import UncheckedError

_NAME_PARTS_MAX: Final = 4
"""The longest name of a column is ``catalog.schema.table.column``."""

_AMBIGUOUS_OP: Final = "COLUMN OR ALIAS"
"""A placeholder with both meanings of a name, which compares equal to the column."""


class Entry(NamedTuple):
    """An entry of a scope: the name ``table.name``, and the value to which it refers."""

    table: str | None
    name: str | None
    """None for an expression without an alias."""
    value: Expr
    is_merged: bool = False
    """Whether the column is one side's key of ``USING``, which only a qualified name can reach."""
    is_hidden: bool = False
    """Whether the column holds the value of a function such as ``input_file_name()``."""

    @property
    def is_visible(self) -> bool:
        """Whether ``SELECT *`` includes the column."""
        return not (self.is_merged or self.is_hidden)


class BoundRelation(NamedTuple):
    """The result of binding a query or table: its plan, and the names of its columns."""

    relation: Relation
    entries: Sequence[Entry]

    @classmethod
    def from_names(cls, relation: Relation, names: Sequence[str | None]) -> BoundRelation:
        """Give the columns of a relation unqualified names, by position."""
        pairs = zip(names, relation.columns, strict=True)
        return cls(relation, [Entry(None, name, column) for name, column in pairs])

    @property
    def values(self) -> list[Expr]:
        """The value of each entry."""
        return [entry.value for entry in self.entries]

    def with_relation(self, relation: Relation) -> BoundRelation:
        """Give the same names to the columns of another relation, by position."""
        pairs = zip(self.entries, relation.columns, strict=True)
        return BoundRelation(relation, [entry._replace(value=column) for entry, column in pairs])


@dataclass(frozen=True, slots=True)
class Scope:
    """The names that a clause of one ``SELECT`` can use, and the calls found in that ``SELECT``."""

    catalog: Catalog
    bind_query: Callable[[Node, Scope], BoundRelation]
    """:func:`.queries.bind_query`, which other modules cannot import without a cycle."""
    relations: Mapping[tuple[str, ...], Callable[[], BoundRelation]]
    """For each view and CTE, by the parts of its name, a function that binds a reference to it."""
    parent: Scope | None = None
    """The scope of the enclosing query."""
    entries: Sequence[Entry] = ()
    """The columns of the ``FROM`` clause."""
    select_items: Sequence[Entry] = ()
    """The select list, whose aliases resolve the names that ``entries`` lacks."""
    aliases_can_shadow: bool = False
    """Whether an alias can win over a column of the same name: see :func:`disambiguate`."""
    group_keys: Collection[Expr] | None = None
    """The expressions of ``GROUP BY``; None if the query does not aggregate."""
    windows: Mapping[str, Node] = field(default_factory=dict)
    """The named windows of the ``WINDOW`` clause."""
    calls: dict[Call, Column] | None = None
    """The aggregates and window functions bound so far, with the columns of their results.

    Copies of a scope share this dict. None in a clause that allows no such call, such as ``WHERE``.
    """

    def child(self, entries: Sequence[Entry]) -> Scope:
        """Create the scope of a nested query whose ``FROM`` clause has ``entries``."""
        return Scope(self.catalog, self.bind_query, self.relations, parent=self, entries=entries)

    def with_cte(self, name: str, bound: BoundRelation) -> Scope:
        """Return a copy with a further CTE, which hides the unqualified name of a table or view."""
        return replace(self, relations={**self.relations, (name,): lambda: bound})

    def with_view(self, name: str, bind: Callable[[], BoundRelation]) -> Scope:
        """Return a copy with a further view, which can be named with or without its schema."""
        relations = dict(self.relations)
        for schema in SCHEMAS:
            relations[(*schema, name)] = bind
        return replace(self, relations=relations)

    def resolve(self, parts: Sequence[str]) -> tuple[Expr, Sequence[str]]:
        """Return the column with which a dotted name starts, and the struct fields that follow.

        The longest match wins: ``a.b`` is column ``b`` of table ``a`` if that exists, and otherwise
        field ``b`` of column ``a``. An unknown or ambiguous name raises ``UncheckedError``.
        """
        for length in range(min(len(parts), _NAME_PARTS_MAX), 0, -1):
            *qualifiers, name = parts[:length]
            struct_fields = parts[length:]
            schema = tuple(qualifiers[:-1])
            if schema not in SCHEMAS:
                continue
            table = qualifiers[-1] if qualifiers else None
            value = self._resolve_locally(table, name, needs_fields=bool(struct_fields))
            if value is not None:
                return value, struct_fields
        if self.parent is None:
            raise UncheckedError(f"no column named {'.'.join(parts)}")
        # A subquery sees the columns of an enclosing query, but not its aliases.
        return replace(self.parent, select_items=()).resolve(parts)

    def _resolve_locally(self, table: str | None, name: str, *, needs_fields: bool) -> Expr | None:
        columns = _matching_values(self.entries, table, name)
        aliases = _matching_values(self.select_items, table, name)
        if needs_fields:
            columns = set(filter(self._has_nested_type, columns))
            aliases = set(filter(self._has_nested_type, aliases))
        if self.aliases_can_shadow and len(aliases) == 1 and columns != aliases:
            [alias] = aliases
            if len(columns) != 1:
                return alias
            [column] = columns
            return Expr(_AMBIGUOUS_OP, "{0}", [column, alias])
        return _unambiguous_value(columns or aliases, name)

    def _has_nested_type(self, value: Expr) -> bool:
        return pa.types.is_nested(self.catalog.type_of(value))


class ExpressionBinder(Protocol):
    """The type of :func:`.scalars.bind`, for the modules that cannot import it without a cycle."""

    def __call__(self, node: Node, scope: Scope) -> Expr: ...


def find_unqualified(entries: Sequence[Entry], name: str) -> Expr | None:
    """Look up a name without a table. Raises :class:`UncheckedError` if the name is ambiguous."""
    return _unambiguous_value(_matching_values(entries, None, name), name)


def _matching_values(entries: Sequence[Entry], table: str | None, name: str) -> set[Expr]:
    values = set()
    for entry in entries:
        if entry.name != name or entry.is_hidden:
            continue
        if table is None and entry.is_merged:
            continue
        if table is None or entry.table == table:
            values.add(entry.value)
    return values


def _unambiguous_value(values: set[Expr], name: str) -> Expr | None:
    if len(values) > 1:
        raise UncheckedError(f"the ambiguous name {name}")
    return next(iter(values), None)


def disambiguate(value: Expr, column_contexts: Collection[Expr] | None) -> Expr:
    """Replace each placeholder in ``value`` with either its column or its alias.

    A name means the column within any subexpression that is in ``column_contexts``, and the alias
    elsewhere. If ``column_contexts`` is None, a name means the column everywhere.
    """
    if column_contexts is not None and value in column_contexts:
        column_contexts = None
    if value.op == _AMBIGUOUS_OP:
        column, alias = value.args
        return column if column_contexts is None else alias
    if not value.args:
        return value
    return value.with_args([disambiguate(argument, column_contexts) for argument in value.args])
