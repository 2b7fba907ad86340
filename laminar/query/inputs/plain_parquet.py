"""Decides whether a table is *plain*: whether DataFusion's Parquet scan reads it as Laminar does.

A table is not plain if Laminar's reader has work to do, such as filtering rows, applying deletes,
renaming or filling columns, or unifying the types of different files.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io import hive
from laminar.io.nested import is_text, leaves
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.plan import Split
from laminar.io.read.sources import local_path
from laminar.query.encodings import without_encodings

_PLAIN_TYPE_TESTS: Final = (
    pat.is_boolean,
    pat.is_integer,
    pat.is_float32,
    pat.is_float64,
    pat.is_decimal128,
    pat.is_string,
    pat.is_large_string,
    pat.is_binary,
    pat.is_large_binary,
    pat.is_date32,
    pat.is_timestamp,
    pat.is_time,
)
_PLAIN_FOLDER: Final = re.compile(r"\w+=[\w.-]+", re.ASCII)


def are_plain(files: Sequence[Split], schema: pa.Schema, facts: Mapping[str, FileFacts]) -> bool:
    """Whether DataFusion can scan ``files``, one split of each, as a table with ``schema``."""
    if not files:
        return False
    folder_columns = [name for name, _ in files[0].constants]
    stored_fields = [field for field in schema if field.name not in folder_columns]
    folder_columns_are_last = schema.names[len(stored_fields) :] == folder_columns
    if not stored_fields or not folder_columns_are_last:
        return False
    if not all(_is_plain_type(leaf.type) for leaf in leaves(schema)):
        return False
    if not _have_plain_folders(files, schema):
        return False
    mixes_local_and_remote = len({local_path(file.source) is None for file in files}) > 1
    if mixes_local_and_remote or any(map(_is_changed_by_table_log, files)):
        return False

    # Files may share one schema object, which is then checked once.
    stored_schemas = [facts[file.source].stored_schema for file in files]
    return all(
        file_schema is not None and _stores_fields(file_schema, stored_fields, folder_columns)
        for file_schema in {id(stored): stored for stored in stored_schemas}.values()
    )


def _is_plain_type(data_type: pa.DataType) -> bool:
    return any(test(data_type) for test in _PLAIN_TYPE_TESTS)


def _have_plain_folders(files: Sequence[Split], schema: pa.Schema) -> bool:
    """Whether each Hive folder has a simple type, and spells its value in the canonical way.

    DataFusion finds ``month = 1`` by the name of the folder, and would miss ``month=01``.
    """
    for name, text in {folder for file in files for folder in file.constants}:
        data_type = schema.field(name).type
        if not text or not _PLAIN_FOLDER.fullmatch(f"{name}={text}"):
            return False
        if not (pat.is_integer(data_type) or pat.is_string(data_type) or pat.is_date32(data_type)):
            return False
        value = hive.column(text, data_type, 1)[0].as_py()
        if str(value) != text:
            return False
    return True


def _is_changed_by_table_log(file: Split) -> bool:
    """Whether a table format deletes rows of ``file``, or renames or fills columns."""
    scan = file.scan
    return bool(scan and (scan.deleted or scan.renames or scan.fills))


def _stores_fields(
    file_schema: pa.Schema, fields: Sequence[pa.Field[Any]], folder_columns: Collection[str]
) -> bool:
    """Whether a file has all ``fields`` with their types, and no ambiguous column name."""
    file_schema = without_encodings(file_schema)
    stored_types = dict(zip(file_schema.names, file_schema.types, strict=True))
    has_duplicate_names = len(stored_types) < len(file_schema)
    if has_duplicate_names or not stored_types.keys().isdisjoint(folder_columns):
        return False
    for field in fields:
        stored_type = stored_types.get(field.name)
        if stored_type is None or not _is_stored_as(field.type, stored_type):
            return False
    return True


def _is_stored_as(wanted: pa.DataType, stored: pa.DataType) -> bool:
    # The tables of PyIceberg have large strings, whatever their files have.
    return wanted == stored or (is_text(wanted) and is_text(stored))
