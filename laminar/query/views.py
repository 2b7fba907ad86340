"""The views of a context. Each is kept as its statement, and bound again for every query."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from laminar.query.corrections.binding import syntax
from laminar.query.statements import Statement
from laminar.query.table_names import may_read, tables_in


class _View(NamedTuple):
    statement: str
    reads: frozenset[str]


@dataclass(frozen=True, slots=True)
class Views:
    """Immutable, so that a call that fails changes none."""

    _by_name: Mapping[str, _View] = field(default_factory=dict)

    @property
    def names(self) -> Collection[str]:
        """In the order of their creation."""
        return self._by_name.keys()

    def adding(self, name: str, statement: Statement) -> Views:
        """Create or replace a view. Raises :class:`~laminar.errors.QueryError`."""
        tree = statement.tree
        if any("Placeholder" in node for node in syntax.nodes(tree["query"])):
            syntax.refuse(tree["name"], "a view outlasts params: write the values in it")
        views = Views({**self._by_name, name: _View(statement.text, tables_in(tree))})
        if name in views.readers_of([name]):
            syntax.refuse(tree["name"], f"the view {name} cannot read itself: use another name")
        return views

    def without(self, names: Collection[str]) -> Views:
        """Drop these views."""
        return Views({name: view for name, view in self._by_name.items() if name not in names})

    def readers_of(self, names: Iterable[str]) -> dict[str, str]:
        """The views that depend on these tables or views, each with a name that it reads."""
        readers: dict[str, str] = {}
        waiting = sorted(names)
        while waiting:
            read = waiting.pop()
            for name, view in self._by_name.items():
                if read in view.reads and name not in readers:
                    readers[name] = read
                    waiting.append(name)
        return readers

    def needed_by(self, text: str) -> dict[str, str]:
        """The statements of the views that ``text`` reads, by name, each after those it reads."""
        needed: dict[str, str] = {}

        def add(names: Iterable[str]) -> None:
            for name in sorted(names):
                if name in self._by_name and name not in needed:
                    add(self._by_name[name].reads)
                    needed[name] = self._by_name[name].statement

        add(name for name in self._by_name if may_read(text, name))
        return needed
