"""The views of a context. Each is kept as its statement, and bound again for every query."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias

from laminar.errors import QueryError
from laminar.query.corrections.binding import syntax
from laminar.query.corrections.faults import UncheckedError

Check: TypeAlias = Callable[["Views", str], None]
"""Plans a query on these views. Raises :class:`~laminar.errors.QueryError`."""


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

    def after(self, text: str, check: Check, inputs: Collection[str]) -> tuple[Views, str | None]:
        """Apply the statements that create and drop views; returns the query, if there is one.

        No view can have the name of one of ``inputs``. Raises :class:`~laminar.errors.QueryError`.
        """
        views, statements = self, syntax.split(text)
        for number, statement in enumerate(statements, 1):
            kind, tree = _parsed(statement)
            if kind == "CreateView":
                views = views._created(statement, tree, check, inputs)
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
        return tuple(self._by_name[name].statement for name in self._read_by(query))

    @contextmanager
    def blaming(self, query: str, check: Check) -> Iterator[None]:
        """If the block cannot plan ``query`` because of a view, the error names that view."""
        try:
            yield
        except QueryError:
            for name in self._read_by(query):
                try:
                    check(self, _all_of(name))
                except QueryError as error:
                    raise QueryError(
                        f"the view {name} is invalid in this call, which needs its inputs and "
                        f"udfs; in its statement: {str(error).removeprefix('invalid query: ')}"
                    ) from error
            raise

    def _read_by(self, query: str) -> list[str]:
        if not self._by_name:
            return []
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
                    ordered.append(name)

        add(names)
        return ordered

    def _created(
        self, statement: str, tree: syntax.Node, check: Check, inputs: Collection[str]
    ) -> Views:
        name = syntax.names_of(tree["name"])[-1]
        if name.lower() in map(str.lower, inputs):
            syntax.refuse(tree["name"], f"{name} is an input of the context: use another name")
        if name in self._by_name and not tree["or_replace"]:
            if tree["if_not_exists"]:
                return self
            syntax.refuse(tree["name"], f"{name} already exists: use another name, or OR REPLACE")
        if any("Placeholder" in node for node in syntax.nodes(tree["query"])):
            syntax.refuse(tree["name"], "a view outlasts params: write the values in it")
        view = _View(statement, _tables(tree["query"]))
        views = Views({**self._by_name, name: view})
        try:
            check(views, _all_of(name))
        except QueryError as error:
            if name in view.reads and f"{name}' not found" in str(error):
                syntax.refuse(tree["name"], f"the view {name} cannot read itself: use another name")
            raise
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


def _all_of(view: str) -> str:
    return 'select * from "{}"'.format(view.replace('"', '""'))
