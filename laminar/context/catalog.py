"""The catalog of a context: its inputs, tables and views, by name.

An *input* is data that the user has passed in. A *table* or *materialized view* is a result that
the context has stored. Both are entries, whose rows are in files. A *view* is only its SQL text.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Literal

import pyarrow as pa

from laminar.batch.request.inputs import STREAM
from laminar.batch.request.spec import NamedInput
from laminar.errors import ConfigError
from laminar.io.input_options import InputOptions
from laminar.query.table_names import may_read
from laminar.query.views import Views
from laminar.support.paths import is_uri


@dataclass(frozen=True, slots=True)
class CatalogEntry:
    """An input, table or materialized view: a name for rows in files."""

    input: NamedInput
    kind: Literal["input", "table", "materialized view"] = "input"
    working_directory: str | None = None
    """The directory that the paths are relative to; ``None`` if all paths are absolute."""
    declared_types: Mapping[str, pa.DataType] = field(default_factory=dict)
    """The types of the columns that hold a TIMESTAMPTZ, which has no zone in the files."""
    doubts: Mapping[str, str] = field(default_factory=dict)
    """The columns that are copies of :mod:`doubtful <laminar.io.read.doubts>` text."""

    @classmethod
    def of_input(cls, named_input: NamedInput) -> CatalogEntry:
        """Build the entry of a user's input, whose files each call lists again."""
        working_directory = os.getcwd() if _has_relative_path(named_input) else None
        return cls(named_input, "input", working_directory)

    def check_working_directory(self) -> None:
        """Raise ``ConfigError`` if a relative path of the entry now names other files."""
        if self.working_directory and self.working_directory != os.getcwd():
            raise ConfigError(
                f"input {self.input.name!r} is relative to {self.working_directory}, which is no "
                "longer the working directory: change back, or give the context an absolute path"
            )


@dataclass(frozen=True, slots=True)
class Catalog:
    """An immutable set of entries and views.

    A call builds a changed copy, which the context adopts only if the call succeeds.
    """

    entries: Mapping[str, CatalogEntry] = field(default_factory=dict)
    views: Views = field(default_factory=Views)

    @property
    def inputs(self) -> tuple[NamedInput, ...]:
        """All entries, including the tables, as inputs of a job."""
        return tuple(entry.input for entry in self.entries.values())

    @property
    def kinds(self) -> dict[str, str]:
        """The kind of each name: input, table, materialized view or view."""
        kinds: dict[str, str] = {name: entry.kind for name, entry in self.entries.items()}
        return kinds | dict.fromkeys(self.views.names, "view")

    def find(self, name: str) -> tuple[str, str | None]:
        """Look up ``name``, ignoring case unless there is an exact match.

        Returns the catalog's spelling and the kind, or ``(name, None)`` if nothing matches.
        """
        kinds = self.kinds
        if name in kinds:
            return name, kinds[name]
        for existing_name, kind in kinds.items():
            if existing_name.lower() == name.lower():
                return existing_name, kind
        return name, None

    def inputs_named(self, names: Iterable[str]) -> Iterator[NamedInput]:
        """The inputs for those ``names`` that exist. A view has ``STREAM`` in place of files."""
        for name in names:
            if entry := self.entries.get(name):
                entry.check_working_directory()
                yield entry.input
            elif name in self.views.names:
                yield NamedInput(name, (STREAM,), (), InputOptions())

    def with_entries(self, new_entries: Iterable[CatalogEntry]) -> Catalog:
        """Return a copy with ``new_entries``, which replace entries of the same name."""
        added = {entry.input.name: entry for entry in new_entries}
        return replace(self, entries={**self.entries, **added})

    def without(self, names: Iterable[str]) -> Catalog:
        """Return a copy without the entries and views that have these ``names``."""
        dropped = set(names)
        entries = {name: entry for name, entry in self.entries.items() if name not in dropped}
        return Catalog(entries, self.views.without(dropped))

    def check_available(self, name: str, replaceable_kinds: Iterable[str], remedy: str) -> None:
        """Raise ``ConfigError`` unless ``name`` is unused, or exactly names a replaceable entry."""
        if not name:
            raise ConfigError(f"the name of a table must be text that is not empty, got {name!r}")
        existing_name, kind = self.find(name)
        if kind is None:
            return
        if kind not in replaceable_kinds or existing_name != name:
            raise ConfigError(f"the context already has the {kind} {existing_name!r}: {remedy}")


def is_mentioned(name: str, statements: Iterable[str]) -> bool:
    """Return whether any of the SQL ``statements`` may read the table ``name``."""
    return any(may_read(text, name) or may_read(text, name.lower()) for text in statements)


def _has_relative_path(named_input: NamedInput) -> bool:
    paths = (source for source in named_input.sources if not is_uri(source))
    return not all(path.startswith("iceberg:") or os.path.isabs(path) for path in paths)
