"""The views of a context. Each is kept as its statement, and bound again for every query."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from laminar.query.corrections.binding import syntax
from laminar.query.statements import Statement
from laminar.query.table_names import may_read, tables_in


class _View(NamedTuple):
    statement: str
    reads: frozenset[str]
    """The tables and views that the statement names."""
    schema: tuple[str, ...]
    is_materialized: bool


@dataclass(frozen=True, slots=True)
class Views:
    """A set of views. The set is immutable, so that a call that fails changes no view."""

    _by_name: Mapping[str, _View] = field(default_factory=dict)
    _stored_schemas: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The schemas of the materialized views that have stored rows, and so no statement here."""

    @property
    def names(self) -> Collection[str]:
        """The names of the views, in the order of their creation."""
        return self._by_name.keys()

    def schema_of(self, name: str) -> tuple[str, ...]:
        """The schema in which the view ``name`` was created; empty for the default, or no view."""
        if name in self._by_name:
            return self._by_name[name].schema
        return self._stored_schemas.get(name, ())

    def with_stored(self, name: str, schema: tuple[str, ...]) -> Views:
        """Return a copy that knows the schema of a materialized view whose rows are stored."""
        return replace(self, _stored_schemas={**self._stored_schemas, name: schema})

    def is_materialized(self, name: str) -> bool:
        """Whether ``name`` was created as a materialized view, although no rows could be stored."""
        return name in self._by_name and self._by_name[name].is_materialized

    def with_view(self, name: str, statement: Statement) -> Views:
        """Return a copy with a new or replaced view. Raises :class:`~laminar.errors.QueryError`."""
        tree = statement.tree
        if any("Placeholder" in node for node in syntax.nodes(tree["query"])):
            syntax.refuse(tree["name"], "a view outlasts params: write the values in it")
        schema, _ = syntax.split_name(tree["name"])
        view = _View(statement.text, tables_in(tree), schema, tree["materialized"])
        views = replace(self, _by_name={**self._by_name, name: view})
        if name in views.readers_of([name]):
            syntax.refuse(tree["name"], f"the view {name} cannot read itself: use another name")
        return views

    def without(self, names: Collection[str]) -> Views:
        """Return a copy without the views ``names``."""
        views = {name: view for name, view in self._by_name.items() if name not in names}
        schemas = {name: parts for name, parts in self._stored_schemas.items() if name not in names}
        return Views(views, schemas)

    def readers_of(self, names: Iterable[str]) -> dict[str, str]:
        """Find the views that depend on these tables or views, directly or through other views.

        The result maps each such view to the name through which it depends on them.
        """
        readers: dict[str, str] = {}
        stack = sorted(names)
        while stack:
            dependency = stack.pop()
            for name, view in self._by_name.items():
                if dependency in view.reads and name not in readers:
                    readers[name] = dependency
                    stack.append(name)
        return readers

    def needed_by(self, text: str) -> dict[str, str]:
        """The statements of the views that ``text`` reads, by name, with dependencies first."""
        needed: dict[str, str] = {}

        def add_with_dependencies(names: Iterable[str]) -> None:
            for name in sorted(names):
                view = self._by_name.get(name)
                if view is not None and name not in needed:
                    add_with_dependencies(view.reads)
                    needed[name] = view.statement

        add_with_dependencies(name for name in self._by_name if may_read(text, name))
        return needed
