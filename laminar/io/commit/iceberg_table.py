"""Iceberg tables that an output is added to, by the package ``pyiceberg``."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import pyarrow as pa
from pyiceberg.catalog import load_catalog
from pyiceberg.expressions import AlwaysTrue
from pyiceberg.io.pyarrow import UnsupportedPyArrowTypeException, pyarrow_to_schema

from laminar.errors import OutputError
from laminar.io.target import File, Target
from laminar.storage.cloud.bucket import without_password


class IcebergTable:
    """A table with a name like ``CATALOG.NAMESPACE.TABLE``; see :class:`.tables.Table`.

    PyIceberg's settings say where the catalog is.
    """

    def __init__(self, name: str, target: Target) -> None:
        catalog, _, identifier = name.partition(".")
        table = load_catalog(catalog).load_table(identifier)
        if table.spec().fields or target.writing.partition_by:
            raise OutputError("files can be added to Iceberg tables without partitions only")
        self._table = table
        self._replace = target.writing.replace_rows
        self._folder = (
            f"file://{target.out.resolve()}"
            if isinstance(target.out, Path)
            else without_password(target.out.partition("?")[0].rstrip("/"))
        )

    def schema_for(self, schema: pa.Schema) -> pa.Schema:
        """See :meth:`.tables.Table.schema_for`."""
        columns = self._table.schema()
        names = columns.name_mapping
        fields = []
        for field in columns.as_arrow():
            kind = field.type
            if pa.types.is_nested(kind) and field.name in schema.names:  # Arrow has several for it
                ours = pa.schema([schema.field(field.name)])
                with suppress(UnsupportedPyArrowTypeException):  # then it is not the table's type
                    found = pyarrow_to_schema(ours, name_mapping=names).find_type(field.name)
                    kind = ours.types[0] if found == columns.find_type(field.name) else kind
            fields.append(field.with_type(kind))
        return pa.schema(fields)

    def add(self, files: Sequence[File], schema: pa.Schema) -> None:
        """See :meth:`.tables.Table.add`."""
        if not self._replace:
            self._table.refresh()
        with self._table.transaction() as change:
            if self._replace and self._table.current_snapshot() is not None:
                change.delete(AlwaysTrue())
            change.add_files([f"{self._folder}/{file.name}" for file in files])
