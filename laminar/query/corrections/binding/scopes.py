"""The names that an expression can use."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import pyarrow.types as pat

from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Call, Relation
from laminar.query.corrections.binding.syntax import Node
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
    relations: Mapping[str, Callable[[], Bound]]
    """Views and CTEs."""
    parent: Scope | None = None
    entries: Sequence[Entry] = ()
    aliases: Sequence[Entry] = ()
    """The items of the select list, for names that ``entries`` lacks."""
    prefers_aliases: bool = False
    windows: Mapping[str, Node] = field(default_factory=dict)
    calls: dict[Call, Column] | None = None
    """None where aggregates and windows are not allowed."""

    def child(self, entries: Sequence[Entry]) -> Scope:
        """The scope of a query within this one."""
        return Scope(self.catalog, self.bind_query, self.relations, self, entries)

    def with_relation(self, name: str, bind: Callable[[], Bound]) -> Scope:
        """This scope with a further view or CTE."""
        return replace(self, relations={**self.relations, name: bind})

    def resolve(self, parts: Sequence[str]) -> tuple[Expr, Sequence[str]]:
        """The column that a dotted name starts with, and the struct fields that follow."""
        lists = (
            (self.aliases, self.entries) if self.prefers_aliases else (self.entries, self.aliases)
        )
        for size in range(min(len(parts), 4), 0, -1):
            if tuple(parts[: max(0, size - 2)]) not in ((), ("public",), ("datafusion", "public")):
                continue
            table = parts[size - 2] if size > 1 else None
            for entries in lists:
                value = find(entries, table, parts[size - 1])
                if value and (size == len(parts) or pat.is_nested(self.catalog.type_of(value))):
                    return value, parts[size:]
        if self.parent is None:
            raise UncheckedError(f"no column named {'.'.join(parts)}")
        return replace(self.parent, aliases=()).resolve(parts)


def find(entries: Sequence[Entry], table: str | None, name: str) -> Expr | None:
    """Raises :class:`UncheckedError` if the name is ambiguous."""
    found = {
        entry.value
        for entry in entries
        if entry.name == name
        and not entry.is_hidden
        and (not entry.is_merged if table is None else entry.table == table)
    }
    if len(found) > 1:
        raise UncheckedError(f"the ambiguous name {name}")
    return next(iter(found), None)
