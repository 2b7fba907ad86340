"""Tables of files, Delta's and Iceberg's, that an output is added to in one transaction.

The files of a run are in a folder of their own, complete, before the table hears of them. So a run
that fails changes nothing, and readers keep the version that they have.

Light to import: the libraries are extras, and are loaded when a table is named.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol

from laminar.errors import ConfigError, LaminarError, OutputError
from laminar.io.naming import IN_A_TABLE

if TYPE_CHECKING:
    import pyarrow as pa

    from laminar.io.target import File, Target

REASON_MAX: Final = 500


class Table(Protocol):
    """A table as it was when it was opened."""

    def schema_for(self, schema: pa.Schema) -> pa.Schema:
        """The table's columns; those of ``schema``, as far as it can have them, if it is new."""

    def add(self, files: Sequence[File], schema: pa.Schema) -> None:
        """Add files of the output, or have nothing else in it if all rows are to be replaced."""


def open_table(target: Target) -> Table | None:
    """The table that the output is for, if it is for one.

    Raises :class:`~laminar.errors.OutputError` if it cannot be opened, or takes no such output.
    """
    name = target.writing.table
    if name is None:
        return None
    kind, _, place = name.partition(":")
    try:
        if kind == "delta":
            from laminar.io.commit.delta_table import DeltaTable

            return DeltaTable(place, target)
        from laminar.io.commit.iceberg_table import IcebergTable

        return IcebergTable(place, target)
    except ImportError as error:
        raise ConfigError(
            f"{name} needs an extra (pip install 'laminar-fabric[{kind}]'): {error}"
        ) from error
    except LaminarError:
        raise
    except Exception as error:  # of many libraries
        raise OutputError(f"{name}: {reason(error)}") from error


def add_output(table: Table, target: Target, files: Iterable[File], schema: str) -> None:
    """Add the files of an output that is published.

    Raises :class:`~laminar.errors.OutputError` if that fails; they are left where they are.
    """
    from laminar.io.location import shown
    from laminar.io.schema import selected, unpack_schema

    columns = selected(unpack_schema(schema), target.columns)
    try:
        _mark(target.out)
        table.add([file for file in files if file.rows], columns)
    except Exception as error:  # of many libraries
        raise OutputError(
            f"{shown(target.out)} is complete, but adding it to {target.writing.table} failed: "
            f"{reason(error)}: see whether the table has it before you delete it"
        ) from error


def _mark(out: Path | str) -> None:
    """See to it that nobody replaces these files."""
    from laminar.storage.cloud.bucket import open_bucket

    if isinstance(out, Path):
        (out / IN_A_TABLE).touch()
    else:
        open_bucket(out).write(IN_A_TABLE, b"")


def as_stored(schema: pa.Schema, table: Table, target: Target) -> pa.Schema:
    """What is read, with the table's types for what is written, if those hold the same values.

    Raises :class:`~laminar.errors.OutputError` if they do not, or if the columns are others.
    """
    import pyarrow as pa

    name, kept = target.writing.table, target.columns or schema.names
    wanted = table.schema_for(pa.schema([field for field in schema if field.name in kept]))
    fields = []
    for field in schema:
        if field.name not in kept:
            fields.append(field)
            continue
        if field.name not in wanted.names:
            raise OutputError(
                f"{name} has no column {field.name!r}: add it there, or --select others"
            )
        there = wanted.field(field.name)
        kind = _stored(field.type, there.type)
        if kind is None:
            raise OutputError(f"column {field.name!r} is {field.type}, and {there.type} in {name}")
        fields.append(field.with_type(kind).with_nullable(field.nullable and there.nullable))
    for field in wanted:
        if not field.nullable and field.name not in kept:
            raise OutputError(f"{name} has a column {field.name!r} that must not be null: add it")
    return pa.schema(fields).with_metadata(schema.metadata)


def _stored(ours: Any, there: Any) -> Any | None:
    import pyarrow as pa

    from laminar.io.schema import as_decimal128
    from laminar.io.schema_union import wider

    if pa.types.is_dictionary(ours):
        values = _stored(ours.value_type, there)
        return ours if values == ours.value_type else values
    if wider(ours, there) == ours and wider(there, ours) == there:
        return ours  # text, say, that is only held in another way
    if pa.types.is_timestamp(ours) and pa.types.is_timestamp(there):
        return there if bool(ours.tz) == bool(there.tz) else None  # each value is checked
    return there if wider(there, as_decimal128(ours)) == there else None


def reason(error: BaseException) -> str:
    """An error of these libraries in a line; ``deltalake`` has each cause in one, in colour."""
    lines = re.sub(r"\x1b\[[0-9;]*m|↳", "", str(error)).splitlines()
    return ": ".join(filter(None, map(str.strip, lines)))[:REASON_MAX] or type(error).__name__
