"""The data files of an Iceberg table, with position deletes and field ids, from ``pyiceberg``.

Its own scan holds whole files in memory and cannot split them, so it is only used for planning.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from functools import lru_cache, partial
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg.catalog import load_catalog
from pyiceberg.io import load_file_io
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.table import StaticTable
from pyiceberg.table.deletion_vector import deletion_vectors_from_puffin_file
from pyiceberg.table.puffin import PuffinFile
from pyiceberg.transforms import IdentityTransform
from pyiceberg.types import ListType, MapType

from laminar.errors import InputError
from laminar.io.read.file_facts import READ_ERRORS, unreadable
from laminar.io.read.sources import (
    FieldIdentity,
    SourceFile,
    local_path,
    plain_name,
    with_access_of,
)
from laminar.io.read.tables.scan import pack_deleted
from laminar.redaction import without_secrets
from laminar.storage.cloud.clients import iceberg_properties, with_profile_endpoint

DELETE_FILES_CACHED: Final = 16


def iceberg_files(name: str) -> Iterator[SourceFile]:
    """The files of the current snapshot.

    ``name`` is ``iceberg:CATALOG.NAMESPACE.TABLE``, a metadata file, or the folder of a table that
    has a version hint.
    """
    table = _open(name)
    columns, specs = table.schema(), table.specs()
    schema = schema_to_pyarrow(columns, include_field_ids=False)
    mapping = table.name_mapping()
    fields = _identities(columns, dict(_mapped_names(mapping.root if mapping else ())))
    names = {field.field_id: field.name for field in columns.fields}
    defaults = {field.name: field.initial_default for field in columns.fields}
    read_deletes = lru_cache(DELETE_FILES_CACHED)(partial(_deleted_positions, table.io))
    for task in table.scan().plan_files():
        file = task.file
        if file.file_format.name != "PARQUET":
            raise InputError(f"{file.file_path}: only Parquet files of Iceberg tables can be read")
        deleted = np.zeros(file.record_count if task.delete_files else 0, np.bool_)
        for deletes in map(read_deletes, task.delete_files):
            if file.file_path in deletes:
                deleted[deletes[file.file_path].to_numpy()] = True
        constants = defaults | {
            names[part.source_id]: file.partition[index]
            for index, part in enumerate(specs[file.spec_id].fields)
            if isinstance(part.transform, IdentityTransform) and part.source_id in names
        }
        yield SourceFile(
            with_access_of(name, plain_name(file.file_path)),
            "parquet",
            file.file_size_in_bytes,
            keys=(),
            schema=schema,
            fields=fields,
            deleted=pack_deleted(deleted) if deleted.any() else b"",
            fills=tuple(constant for constant in constants.items() if constant[1] is not None),
        )


def _deleted_positions(io: Any, file: Any) -> dict[str, Any]:
    """The row positions that a delete file lists, by the path of the data file."""
    with io.new_input(file.file_path).open() as stream:
        content = stream.read()
    if file.file_format.name == "PUFFIN":
        vectors = deletion_vectors_from_puffin_file(PuffinFile(content))
        return {vector.referenced_data_file: vector.to_vector() for vector in vectors}
    source: Any = pa.BufferReader(content)
    if file.file_format.name == "PARQUET":
        opened = pq.ParquetFile(
            source, read_dictionary=["file_path"], page_checksum_verification=True
        )
        try:
            rows = opened.read(["file_path", "pos"])
        except READ_ERRORS as error:
            raise unreadable(file.file_path, "Parquet", error) from error
    elif file.file_format.name == "ORC":
        from pyarrow import orc

        rows = orc.read_table(source, ["file_path", "pos"])
    else:
        raise InputError(f"{file.file_path}: {file.file_format.name} delete files cannot be read")
    paths: Any = rows.unify_dictionaries().group_by("file_path").aggregate([("pos", "list")])
    lists = (positions.values for positions in paths["pos_list"])
    return dict(zip(paths["file_path"].to_pylist(), lists, strict=True))


def _open(name: str) -> Any:
    if name.startswith("iceberg:"):
        catalog, _, identifier = name.removeprefix("iceberg:").partition(".")
        table = with_profile_endpoint(load_catalog(catalog)).load_table(identifier)
        properties = iceberg_properties(table.location()) | table.io.properties
        table.io = load_file_io(properties, table.location())
        return table
    if (local := local_path(name)) is not None:
        return StaticTable.from_metadata(os.path.abspath(local))
    location = without_secrets(name).partition("?")[0]
    return StaticTable.from_metadata(location, iceberg_properties(name))


def _mapped_names(mapped: Any) -> Iterator[tuple[int, tuple[str, ...]]]:
    for field in mapped:
        yield field.field_id, tuple(field.names)
        yield from _mapped_names(field.fields)


def _identities(kind: Any, names: dict[int, tuple[str, ...]]) -> tuple[FieldIdentity, ...]:
    fields = getattr(kind, "fields", ())
    if isinstance(kind, ListType):
        fields = (kind.element_field,)
    elif isinstance(kind, MapType):
        fields = (kind.key_field, kind.value_field)
    return tuple(
        FieldIdentity(
            field.name,
            field.field_id,
            names.get(field.field_id, ()),
            _identities(field.field_type, names),
            has_default=field.initial_default is not None,
        )
        for field in fields
    )
