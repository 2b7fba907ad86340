"""Delta tables that an output is added to, by the package ``deltalake``."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import deltalake
import pyarrow as pa
from deltalake.transaction import AddAction, create_table_with_add_actions

from laminar.errors import OutputError
from laminar.io.hive import keys_of
from laminar.io.location import is_uri, shown
from laminar.io.schema import as_decimal128
from laminar.io.target import File, Target
from laminar.storage.cloud.aws_settings import aws_settings
from laminar.storage.cloud.bucket import without_password

_SIGNED: Final = {
    pa.uint8(): pa.int16(),
    pa.uint16(): pa.int32(),
    pa.uint32(): pa.int64(),
    pa.uint64(): pa.int64(),
}
_RULES: Final = (
    "delta.constraints.",
    "delta.columnMapping.",
    "delta.invariants",
    "delta.generationExpression",
)
"""What whoever writes to a table would have to heed."""


class DeltaTable:
    """A table in a folder or at a URI, or one that is not there yet; see :class:`.tables.Table`."""

    def __init__(self, place: str, target: Target) -> None:
        self._place = reached(place)
        self._folder = _within(place, target.out)
        self._partition_by = list(target.writing.partition_by)
        self._replace = target.writing.replace_rows
        self._table: Any = None
        if not deltalake.DeltaTable.is_deltatable(**self._place):
            return
        self._table = deltalake.DeltaTable(**self._place)
        folders = self._table.metadata().partition_columns
        if folders != self._partition_by:
            raise OutputError(f"{place} has --partition-by {','.join(folders) or 'nothing'}")
        rules = [*self._table.metadata().configuration]
        rules += [key for field in self._table.schema().fields for key in field.metadata]
        rule = next((key for key in rules if key.startswith(_RULES)), None)
        if rule is not None:
            raise OutputError(f"{place} has {rule}, which nobody would check rows for")

    def schema_for(self, schema: pa.Schema) -> pa.Schema:
        """See :meth:`.tables.Table.schema_for`."""
        if self._table is not None:
            return pa.schema(self._table.schema().to_arrow())
        fields = [field.with_type(_storable(field.type)) for field in schema]
        for field in fields:
            try:
                deltalake.Schema.from_arrow(pa.schema([field]))
            except Exception as error:  # of no type of its own
                raise OutputError(
                    f"column {field.name!r} is {field.type}, which Delta tables do not have"
                ) from error
        return pa.schema(fields)

    def add(self, files: Sequence[File], schema: pa.Schema) -> None:
        """See :meth:`.tables.Table.add`."""
        now_ms = round(time.time() * 1000)
        actions: list[Any] = [
            AddAction(
                self._folder + file.name,
                file.size_bytes,
                dict(keys_of(file.name)),
                now_ms,
                True,
                json.dumps({"numRecords": file.rows}),
            )
            for file in files
        ]
        columns = deltalake.Schema.from_arrow(schema)
        if self._table is None:
            create_table_with_add_actions(
                **self._place, schema=columns, add_actions=actions, partition_by=self._partition_by
            )
            return
        if self._replace and deltalake.DeltaTable(**self._place).version() != self._table.version():
            raise OutputError("others have changed it meanwhile")
        self._table.create_write_transaction(
            actions,
            "overwrite" if self._replace else "append",
            self._table.schema(),
            partition_by=self._partition_by,
        )


def reached(place: str) -> dict[str, Any]:
    """The arguments by which ``deltalake`` finds a table."""
    uri = without_password(place).partition("?")[0] if is_uri(place) else place
    return {"table_uri": uri, "storage_options": aws_settings(place) or None}


def _within(place: str, out: Path | str) -> str:
    """The folder of the output as the table's log names it."""
    if isinstance(out, Path):
        folder = os.path.relpath(os.path.realpath(out), os.path.realpath(place))
    else:
        folder = os.path.relpath(shown(out), shown(place))
    if folder.split("/")[0] == "..":
        raise OutputError(f"the files of a Delta table are in its folder: --out {place}/NAME")
    return "" if folder == "." else f"{folder}/"


def _storable(kind: Any) -> Any:
    """A type that Delta tables have, for the same values."""
    if pa.types.is_timestamp(kind):
        return pa.timestamp("us", kind.tz and "UTC")
    return _SIGNED.get(kind, as_decimal128(kind))
