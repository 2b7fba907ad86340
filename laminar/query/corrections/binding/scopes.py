"""The names that an expression can use."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import pyarrow.types as pat

from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Call, Relation
from laminar.query.corrections.binding.aliases import either
from laminar.query.corrections.binding.syntax import SCHEMAS, Node
from laminar.query.corrections.faults import UncheckedError


class Entry(NamedTuple):
    """A column as the query names it."""

    table: str | None
    name: str | None
    """None for an expression without an alias."""
    value: Expr
    is_merged: bool = False
    """Whether ``USING`` has replaced it, so that only a qualified name finds it."""
    is_hidden: bool = False
    """Whether it is the value of a function such as ``input_file_name``, which ``*`` omits."""


class Bound(NamedTuple):
    """A relation, and the names of its columns."""

    relation: Relation
    entries: Sequence[Entry]

    def over(self, relation: Relation) -> Bound:
        """These names for the columns of another relation, by position."""
        pairs = zip(self.entries, relation.columns, strict=True)
        return Bound(relation, [entry._replace(value=column) for entry, column in pairs])


@dataclass(frozen=True, slots=True)
class Scope:
    """The names of one ``SELECT``. It collects the aggregates and windows that are bound in it."""

    catalog: Catalog
    bind_query: Callable[[Node, Scope], Bound]
    relations: Mapping[tuple[str, ...], Callable[[], Bound]]
    """Views and CTEs, by the parts of their names."""
    parent: Scope | None = None
    entries: Sequence[Entry] = ()
    aliases: Sequence[Entry] = ()
    """The items of the select list, for names that ``entries`` lacks."""
    offers_aliases: bool = False
    """Whether a name that both have is bound to both: see :mod:`.aliases`."""
    group_keys: Collection[Expr] | None = None
    """None if the rows are not grouped."""
    windows: Mapping[str, Node] = field(default_factory=dict)
    calls: dict[Call, Column] | None = None
    """None where aggregates and windows are not allowed."""

    def child(self, entries: Sequence[Entry]) -> Scope:
        """The scope of a query within this one."""
        return Scope(self.catalog, self.bind_query, self.relations, self, entries)

    def with_cte(self, name: str, bind: Callable[[], Bound]) -> Scope:
        """This scope with a further CTE, which hides a table or view unless that is qualified."""
        return replace(self, relations={**self.relations, (name,): bind})

    def with_view(self, name: str, bind: Callable[[], Bound]) -> Scope:
        """This scope with a further view."""
        names = {(*schema, name): bind for schema in SCHEMAS}
        return replace(self, relations={**self.relations, **names})

    def resolve(self, parts: Sequence[str]) -> tuple[Expr, Sequence[str]]:
        """The column that a dotted name starts with, and the struct fields that follow."""
        for size in range(min(len(parts), 4), 0, -1):
            if tuple(parts[: max(0, size - 2)]) not in SCHEMAS:
                continue
            table = parts[size - 2] if size > 1 else None
            value = self._find(table, parts[size - 1], has_fields=size < len(parts))
            if value is not None:
                return value, parts[size:]
        if self.parent is None:
            raise UncheckedError(f"no column named {'.'.join(parts)}")
        return replace(self.parent, aliases=()).resolve(parts)

    def _find(self, table: str | None, name: str, *, has_fields: bool) -> Expr | None:
        def candidates(entries: Sequence[Entry]) -> set[Expr]:
            found = matches(entries, table, name)
            if has_fields:
                return {value for value in found if pat.is_nested(self.catalog.type_of(value))}
            return found

        columns, aliases = candidates(self.entries), candidates(self.aliases)
        if self.offers_aliases and len(aliases) == 1 and columns != aliases:
            return either(*columns, *aliases) if len(columns) == 1 else aliases.pop()
        return _only(columns or aliases, name)


def matches(entries: Sequence[Entry], table: str | None, name: str) -> set[Expr]:
    """The values of all entries with this name."""
    return {
        entry.value
        for entry in entries
        if entry.name == name
        and not entry.is_hidden
        and (not entry.is_merged if table is None else entry.table == table)
    }


def find(entries: Sequence[Entry], table: str | None, name: str) -> Expr | None:
    """Raises :class:`UncheckedError` if the name is ambiguous."""
    return _only(matches(entries, table, name), name)


def _only(values: set[Expr], name: str) -> Expr | None:
    if len(values) > 1:
        raise UncheckedError(f"the ambiguous name {name}")
    return next(iter(values), None)
