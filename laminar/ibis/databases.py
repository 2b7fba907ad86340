"""Ibis's databases on the flat names of a context: table ``t`` of database ``d`` is ``"d.t"``."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeAlias

from ibis.backends import CanCreateDatabase, CanListCatalog

from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError

CATALOG: Final = "datafusion"
DEFAULT_DATABASE: Final = "public"
"""The database whose tables have no prefix. SQL also accepts ``datafusion.public.t``."""

Database: TypeAlias = str | tuple[str, str] | None
"""The name of a database, possibly after that of the catalog."""


class Databases(CanCreateDatabase, CanListCatalog):  # type: ignore[misc]
    """The part of the backend that names tables."""

    current_catalog = CATALOG
    current_database = DEFAULT_DATABASE
    _created_databases: set[str]

    def list_catalogs(self, *, like: str | None = None) -> list[str]:
        """A context has one catalog."""
        return list(self._filter_with_like([CATALOG], like))

    def list_databases(self, *, like: str | None = None, catalog: str | None = None) -> list[str]:
        """The default database, and those that this connection has created."""
        if catalog not in (None, CATALOG):
            raise ConfigError(f"a context has no catalog {catalog!r}: omit it")
        return list(self._filter_with_like([DEFAULT_DATABASE, *self._created_databases], like))

    @checks_arguments()
    def create_database(
        self, name: str, /, *, catalog: str | None = None, force: bool = False
    ) -> None:
        """With ``force``, the database may exist already."""
        if not name or "." in name:
            raise ConfigError(f"the name of a database must be text without a dot, got {name!r}")
        if name not in self.list_databases(catalog=catalog):
            self._created_databases.add(name)
        elif not force:
            raise ConfigError(f"the database {name!r} exists: use another name, or force=True")

    @checks_arguments()
    def drop_database(
        self, name: str, /, *, catalog: str | None = None, force: bool = False
    ) -> None:
        """The database must be empty. With ``force``, it need not exist."""
        if name not in self.list_databases(catalog=catalog) and force:
            return
        if tables := self.list_tables(database=name):
            raise ConfigError(f"the database {name!r} has the table {tables[0]!r}: drop that first")
        if name not in self._created_databases:
            raise ConfigError(f"{name!r} was not made by create_database, so it cannot be dropped")
        self._created_databases.remove(name)

    def _prefix(self, database: Database) -> str:
        """The start of the context's names for the tables of ``database``."""
        path = ".".join(database) if isinstance(database, tuple) else database or DEFAULT_DATABASE
        catalog, _, name = path.rpartition(".")
        if name not in self.list_databases(catalog=catalog or None):
            raise ConfigError(f"there is no database {name!r}: call create_database first")
        return "" if name == DEFAULT_DATABASE else f"{name}."

    def _tables_of(self, database: Database, names: Iterable[str]) -> list[str]:
        if prefix := self._prefix(database):
            return [name.removeprefix(prefix) for name in names if name.startswith(prefix)]
        other_prefixes = tuple(map(self._prefix, self._created_databases))
        return [name for name in names if not name.startswith(other_prefixes)]
