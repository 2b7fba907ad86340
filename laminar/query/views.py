"""The views of a context. Each is kept as its statement, and bound again for every query."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from laminar.errors import QueryError
from laminar.query.corrections.binding import syntax
from laminar.query.corrections.faults import UncheckedError


class _View(NamedTuple):
    statement: str
    reads: frozenset[str]


@dataclass(frozen=True, slots=True)
class Views:
    """Immutable, so that a call that fails changes none."""

    _by_name: Mapping[str, _View] = field(default_factory=dict)

    def after(self, text: str, check: Callable[[Views, str], None]) -> tuple[Views, str | None]:
        """Apply the statements that create and drop views; returns the query, if there is one.

        ``check`` plans a query on other views. Raises :class:`~laminar.errors.QueryError`.
        """
        views, statements = self, syntax.split(text)
        for number, statement in enumerate(statements, 1):
            kind, tree = _parsed(statement)
            if kind == "CreateView":
                views = views._created(statement, tree, check)
            elif kind == "Drop" and tree["object_type"] == "View":
                views = views._dropped(tree)
            elif number < len(statements):
                raise QueryError(
                    "invalid query: only CREATE VIEW and DROP VIEW can precede the query"
                )
            else:
                return views, statement
        return views, None

    def needed_by(self, query: str) -> tuple[str, ...]:
        """The statements of the views that ``query`` reads, each after those that it reads."""
        if not self._by_name:
            return ()
        tree = _parsed(query)[1]
        names = (
            _tables(tree) if tree else {it for it in self._by_name if it.lower() in query.lower()}
        )
        ordered: list[str] = []
        seen: set[str] = set()

        def add(wanted: Iterable[str]) -> None:
            for name in sorted(wanted):
                if name in self._by_name and name not in seen:
                    seen.add(name)
                    add(self._by_name[name].reads)
                    ordered.append(self._by_name[name].statement)

        add(names)
        return tuple(ordered)

    def _created(
        self, statement: str, tree: syntax.Node, check: Callable[[Views, str], None]
    ) -> Views:
        name = syntax.names_of(tree["name"])[-1]
        if name in self._by_name and not tree["or_replace"]:
            if tree["if_not_exists"]:
                return self
            syntax.refuse(tree["name"], f"{name} already exists: use another name, or OR REPLACE")
        views = Views({**self._by_name, name: _View(statement, _tables(tree["query"]))})
        quoted = name.replace('"', '""')
        check(views, f'select * from "{quoted}"')
        return views

    def _dropped(self, tree: syntax.Node) -> Views:
        kept = dict(self._by_name)
        for given in tree["names"]:
            if kept.pop(name := syntax.names_of(given)[-1], None) is None and not tree["if_exists"]:
                syntax.refuse(given, f"there is no view {name}")
        for name, view in kept.items():
            if dropped := view.reads & (self._by_name.keys() - kept.keys()):
                syntax.refuse(tree, f"the view {name} reads {min(dropped)}: drop both")
        return Views(kept)


def _parsed(statement: str) -> tuple[str, syntax.Node]:
    with suppress(UncheckedError):  # DataFusion may know the syntax, or else explains it
        return syntax.variant(next(iter(syntax.parse(statement)), ""))
    return "", None


def _tables(tree: syntax.Node) -> frozenset[str]:
    tables = (node["Table"] for node in syntax.nodes(tree) if isinstance(node.get("Table"), dict))
    return frozenset(syntax.names_of(table["name"])[-1] for table in tables if "name" in table)
