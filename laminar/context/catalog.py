"""The inputs, tables and views that a context keeps, and which of them a call reads."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Literal

from laminar.batch.request.spec import NamedInput
from laminar.errors import ConfigError
from laminar.io.location import is_uri
from laminar.query.table_names import may_read
from laminar.query.views import Views


@dataclass(frozen=True, slots=True)
class Entry:
    """Rows in files, under a name."""

    input: NamedInput
    kind: Literal["input", "table", "materialized view"] = "input"
    working_directory: str | None = None
    """What its paths are relative to; None if they are absolute."""

    @classmethod
    def of_input(cls, given: NamedInput) -> Entry:
        """An input, whose files each call lists again."""
        return cls(given, "input", os.getcwd() if _is_relative(given) else None)

    def checked(self) -> NamedInput:
        """Raises :class:`~laminar.errors.ConfigError` if a relative path now names other files."""
        if self.working_directory and self.working_directory != os.getcwd():
            raise ConfigError(
                f"input {self.input.name!r} is relative to {self.working_directory}, which is no "
                "longer the working directory: change back, or give the context an absolute path"
            )
        return self.input


@dataclass(frozen=True, slots=True)
class Catalog:
    """Immutable, so that a call that fails changes nothing."""

    entries: Mapping[str, Entry] = field(default_factory=dict)
    views: Views = field(default_factory=Views)

    @property
    def inputs(self) -> tuple[NamedInput, ...]:
        """The files of all entries."""
        return tuple(entry.input for entry in self.entries.values())

    @property
    def kinds(self) -> dict[str, str]:
        """What each name stands for."""
        kinds: dict[str, str] = {name: entry.kind for name, entry in self.entries.items()}
        return kinds | dict.fromkeys(self.views.names, "view")

    def find(self, name: str) -> tuple[str, str | None]:
        """The existing name that differs at most in case, and its kind; or ``name`` and None."""
        kinds = self.kinds
        if name not in kinds:
            name = next((known for known in kinds if known.lower() == name.lower()), name)
        return name, kinds.get(name)

    def adding(self, entries: Iterable[Entry]) -> Catalog:
        """This catalog with ``entries``, which replace those of the same name."""
        added = {entry.input.name: entry for entry in entries}
        return replace(self, entries={**self.entries, **added})

    def without(self, names: Iterable[str]) -> Catalog:
        """This catalog without these entries and views."""
        dropped = set(names)
        entries = {name: entry for name, entry in self.entries.items() if name not in dropped}
        return Catalog(entries, self.views.without(dropped))

    def check_free(self, name: object, replaceable: Iterable[str], remedy: str) -> None:
        """Raise ``ConfigError`` unless ``name`` is new, or names one of these kinds of entry."""
        if not isinstance(name, str) or not name:
            raise ConfigError(f"the name of a table must be text that is not empty, got {name!r}")
        known, kind = self.find(name)
        if kind is not None and (kind not in replaceable or known != name):
            raise ConfigError(f"the context already has the {kind} {known!r}: {remedy}")


def is_mentioned(name: str, statements: Iterable[str]) -> bool:
    """Whether one of the statements may read the table ``name``."""
    return any(may_read(text, name) or may_read(text, name.lower()) for text in statements)


def _is_relative(given: NamedInput) -> bool:
    paths = (source for source in given.sources if not source.startswith("iceberg:"))
    return not all(is_uri(path) or os.path.isabs(path) for path in paths)
