"""Opens a table with the library of its format, which is an optional extra."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from laminar.errors import InputError, LaminarError
from laminar.io.library_errors import library_reason
from laminar.io.read.tables.versions import TableKind, TableLog, TableVersion, Version
from laminar.storage.cloud.retries import with_retries
from laminar.support.extras import missing_extra

T = TypeVar("T")


def open_version(kind: TableKind, table: str) -> TableVersion:
    """The current version of the table at a path, a URI or ``iceberg:CATALOG.NAMESPACE.TABLE``."""

    def opened() -> TableVersion:
        if kind == "Delta":
            from laminar.io.read.tables.delta import DeltaVersion

            return DeltaVersion(table)
        from laminar.io.read.tables.iceberg import IcebergVersion

        return IcebergVersion(table)

    return guarded(kind, table, opened)


def open_log(kind: TableKind, table: str, part: str, until: Version | None = None) -> TableLog:
    """The log of a table, up to the version ``until`` if it still has that one.

    If ``part`` is the canonical name of a folder, only the files below it count.
    """

    def opened() -> TableLog:
        if kind == "Delta":
            from laminar.io.read.tables.delta_log import DeltaLog

            return DeltaLog(table, part, until)
        from laminar.io.read.tables.iceberg_log import IcebergLog

        return IcebergLog(table, part, until)

    return guarded(kind, table, opened)


def guarded(kind: TableKind, table: str, read: Callable[[], T]) -> T:
    """Call a table's library, with the retries of any other read, and with Laminar's errors."""
    try:
        return with_retries(table, read)
    except ImportError as error:
        raise missing_extra(table, kind.lower(), error) from error
    except LaminarError:
        raise
    except Exception as error:  # the libraries have no common base class
        raise InputError(
            f"cannot read the {kind} table {table}: {library_reason(error)}"
        ) from error
