"""The metadata of an output, from that of its inputs.

Invariant: every entry is true of every output file. Known entries are recomputed, others are kept
if all inputs agree on them, and inputs that give a column different meanings are refused.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.fixed_schema import POLARS_ENUM
from laminar.errors import InputError
from laminar.io.dialects import geo, hugging_face, int96, logical_types, pandas, spark
from laminar.io.nested import Field, FieldPath, map_fields, tag, walk, with_tag
from laminar.support.option_names import spell_select

FIELD_ID: Final = b"PARQUET:field_id"
LENGTH_MAX: Final = b"laminar:length_max"
"""The most characters that the target table allows in a string field."""
NAN_COUNTS: Final = b"laminar:nan_counts"
"""JSON: the number of NaNs in a file, by the number of each floating-point column."""

_RECOMPUTED: Final = {
    spark.SCHEMA: spark.describe,
    pandas.KEY: pandas.describe,
    geo.KEY: geo.describe,
    hugging_face.KEY: hugging_face.describe,
}
_OF_ONE_FILE: Final = (
    b"parquet.avro.",
    b"avro.schema",
    b"parquet.proto.",
    b"thrift.",
    b"pig.schema",
    b"writer.model.name",
    b"iceberg.schema",
    b"hoodie",
    b"org.apache.hudi.",
    b"duckdb.",
    b"gdal:",
    b"content_defined_chunking",
)
"""Prefixes of entries that describe the columns, rows or encoding of the file they are in."""

_R_ATTRIBUTES: Final = b"r"
"""R's metadata entry, which may have attributes for each row, by position."""

_MEANINGS: Final = {
    logical_types.KEY: "Parquet logical types",
    b"ARROW:extension:name": "extension types",
    b"ARROW:extension:metadata": "extension type parameters",
    POLARS_ENUM: "Enum categories",
}


def merged(
    schema: pa.Schema, inputs: Sequence[tuple[str, pa.Schema]]
) -> tuple[pa.Schema, tuple[str, ...]]:
    """``schema`` with the metadata of ``inputs`` (file name, schema), and notes on what is dropped.

    Raises :class:`~laminar.errors.InputError` if two inputs contradict each other.
    """
    distinct: dict[bytes, tuple[str, pa.Schema]] = {}
    for name, file_schema in inputs:
        key = file_schema.remove_metadata().serialize().to_pybytes()
        distinct.setdefault(key, (name, file_schema))
    notes: list[str] = []
    if len(distinct) > 1:
        schema = _merge_fields(schema, dict(distinct.values()), notes)
    entries = {name: file_schema.metadata or {} for name, file_schema in inputs}
    schema = _merge_entries(schema, entries, notes)
    return schema, tuple(dict.fromkeys(notes))


def for_file(schema: pa.Schema) -> pa.Schema:
    """``schema`` with metadata that matches its columns, which may have changed since reading."""
    plain = map_fields(schema, lambda _, field: _without_marks(field))
    return _merge_entries(plain, {"the output": schema.metadata or {}}, [])


def _without_marks(field: Field) -> Field:
    return with_tag(with_tag(field, int96.KEY, None), LENGTH_MAX, None) if field.metadata else field


def _merge_entries(
    schema: pa.Schema, files: Mapping[str, Mapping[bytes, bytes]], notes: list[str]
) -> pa.Schema:
    by_key: dict[bytes, dict[str, bytes]] = defaultdict(dict)
    for name, entries in files.items():
        for key, value in entries.items():
            by_key[key][name] = value
    by_key.pop(NAN_COUNTS, None)
    kept: dict[bytes, bytes] = {}
    dropped: dict[str, list[bytes]] = defaultdict(list)
    for key, values in by_key.items():
        distinct = {value: name for name, value in values.items()}
        try:
            recomputed = _recompute(key, distinct, schema, notes)
        except NotImplementedError as error:
            dropped[f"does not apply ({error})"].append(key)
            continue
        # The class names of one file say nothing about the labels of another.
        is_partial = key == hugging_face.KEY and len(values) < len(files)
        if recomputed is not None and not is_partial:
            kept[key] = recomputed
        elif key.startswith(_OF_ONE_FILE) or key == _R_ATTRIBUTES:
            dropped["describes a single input file"].append(key)
        elif key == spark.VERSION or (len(distinct) == 1 and len(values) == len(files)):
            kept[key] = max(distinct)
        else:
            dropped["differs between the inputs"].append(key)
    if spark.JULIAN_ZONE in by_key and spark.JULIAN_ZONE not in kept:
        kept.pop(spark.JULIAN, None)
    notes += [f"dropped metadata that {why}: {_listed(keys)}" for why, keys in dropped.items()]
    return schema.with_metadata(kept) if kept else schema.remove_metadata()


def _recompute(
    key: bytes, files: Mapping[bytes, str], schema: pa.Schema, notes: list[str]
) -> bytes | None:
    """The entry for ``schema``, from the inputs' values; None if it is not of a known kind."""
    if key not in _RECOMPUTED:
        return None
    try:
        stated = {name: json.loads(value) for value, name in files.items()}
        entry = _RECOMPUTED[key](schema, stated, notes)
    except InputError:
        raise
    except (AttributeError, LookupError, TypeError, ValueError):
        return None  # an application's own entry of that name, such as geo=EU
    unchanged = (value for value, name in files.items() if stated[name] == entry)
    return next(unchanged, None) or json.dumps(entry).encode()


def _merge_fields(schema: pa.Schema, files: Mapping[str, pa.Schema], notes: list[str]) -> pa.Schema:
    by_path: dict[FieldPath, dict[str, Field]] = defaultdict(dict)
    for name, file_schema in files.items():
        for path, field in walk(file_schema):
            if not pa.types.is_null(field.type):
                by_path[path][name] = field
    dropped: set[bytes] = set()

    def merge(path: FieldPath, field: Field) -> Field:
        fields = by_path[path]
        if not fields:
            return field
        kept: Any = {}
        keys = chain.from_iterable(stated.metadata or () for stated in fields.values())
        for key in dict.fromkeys(keys):
            values = {tag(file_field, key): name for name, file_field in fields.items()}
            if len(values) == 1:
                (kept[key],) = values
            elif key in _MEANINGS and (key != POLARS_ENUM or pa.types.is_dictionary(field.type)):
                first, second, *_ = values.values()
                raise InputError(
                    f"column {'.'.join(path)!r} has different {_MEANINGS[key]} in {first} and "
                    f"{second}: process these files separately, or omit the column with "
                    f"{spell_select()}"
                )
            elif key != int96.KEY:
                dropped.add(key)
        return field.with_metadata(kept) if kept else field.remove_metadata()

    schema = map_fields(schema, merge)
    ids = list(filter(None, (tag(field, FIELD_ID) for _, field in walk(schema))))
    if FIELD_ID in dropped or len(set(ids)) < len(ids):
        dropped.add(FIELD_ID)
        schema = map_fields(schema, lambda _, field: with_tag(field, FIELD_ID, None))
    if dropped:
        notes.append(f"dropped column metadata that differs between inputs: {_listed([*dropped])}")
    return schema


def _listed(keys: Sequence[bytes]) -> str:
    names = sorted(repr(key.decode(errors="replace")) for key in keys)
    return ", ".join(names[:8]) + (", …" if len(names) > 8 else "")
