"""Spark's footer metadata: its own schema, which it prefers to Parquet's, and its calendar."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import InputError
from laminar.io.dialects.logical_types import is_variant, name_of
from laminar.io.nested import Field, children, is_bytes, is_text, leaves, storage
from laminar.support.option_names import spell_select

SCHEMA: Final = b"org.apache.spark.sql.parquet.row.metadata"
VERSION: Final = b"org.apache.spark.version"
JULIAN: Final = b"org.apache.spark.legacyDateTime"
JULIAN_INT96: Final = b"org.apache.spark.legacyINT96"
JULIAN_ZONE: Final = b"org.apache.spark.timeZone"

_GREGORIAN_DAY: Final = -141_427
"""1582-10-15. From this date on, and for timestamps from 1900 on, both calendars agree."""
_YEAR_1900_S: Final = -2_208_988_800
_TICKS_PER_S: Final = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}

_PRIMITIVES: Final = {
    "null": "void",
    "bool": "boolean",
    "int8": "byte",
    "int16": "short",
    "int32": "integer",
    "int64": "long",
    "uint8": "short",
    "uint16": "integer",
    "uint32": "long",
    "uint64": "decimal(20,0)",
    "float": "float",
    "double": "double",
    "date32[day]": "date",
    "time64[us]": "time(6)",
}
_REFINEMENTS: Final = {
    "integer": ("interval",),
    "long": ("interval",),
    "binary": ("geometry", "geography"),
    "string": ("char", "varchar", "string collate"),
    "time(6)": ("time(",),
}
"""Prefixes of the Spark types that only its own schema tells from their storage type."""


def describe(schema: pa.Schema, stated: Mapping[str, Any], notes: list[str]) -> Any:
    """Spark's schema for ``schema``, with the details that each file has ``stated``.

    Raises ``NotImplementedError`` for a type that Spark lacks.
    """
    return _struct(schema, stated)


def _struct(fields: Iterable[Field], stated: Mapping[str, Any]) -> Any:
    by_name: dict[str, dict[str, Any]] = {}
    for file, members in _parts(stated, "fields").items():
        for member in members:
            by_name.setdefault(member["name"], {})[file] = member
    described = []
    for field in fields:
        members = by_name.get(field.name, {})
        metadata = _parts(members, "metadata")
        _agreed(field, {file: entries.get("__COLLATIONS") for file, entries in metadata.items()})
        first, *others = list(metadata.values()) or [{}]
        shared = dict(first)
        for entries in others:
            shared = {key: value for key, value in shared.items() if entries.get(key) == value}
        kind = _type(field, _parts(members, "type"))
        if isinstance(kind, str) and kind != "string":
            shared.pop("__COLLATIONS", None)
        described.append(
            {"name": field.name, "type": kind, "nullable": field.nullable, "metadata": shared}
        )
    return {"type": "struct", "fields": described}


def _type(field: Field, stated: Mapping[str, Any]) -> Any:
    kind = storage(field.type)
    parts = children(kind)
    if is_variant(kind) or ("variant" in stated.values() and "metadata" in parts):
        return "variant"
    if user_defined := _parts(stated, "sqlType"):
        plain = _type(field, user_defined)
        return _agreed(field, stated) if plain in user_defined.values() else plain
    if pa.types.is_struct(kind):
        return _struct(kind, stated)
    if pa.types.is_map(kind):
        return {
            "type": "map",
            "keyType": _type(parts["key"], _parts(stated, "keyType")),
            "valueType": _type(parts["value"], _parts(stated, "valueType")),
            "valueContainsNull": parts["value"].nullable,
        }
    if parts:
        element = _type(parts["element"], _parts(stated, "elementType"))
        return {"type": "array", "elementType": element, "containsNull": parts["element"].nullable}
    plain = _primitive(field)
    refinements = _REFINEMENTS.get(plain, ())
    if any(str(spark_type).startswith(refinements) for spark_type in stated.values()):
        return _agreed(field, stated)
    return plain


def _primitive(field: Field) -> str:
    kind = storage(field.type)
    if is_text(kind) or name_of(field) == "ENUM":
        return "string"
    if is_bytes(kind) or pa.types.is_fixed_size_binary(kind):
        return "binary"
    if pa.types.is_decimal(kind) and kind.precision <= 38:
        return f"decimal({kind.precision},{kind.scale})"
    if pa.types.is_timestamp(kind) and kind.unit != "ns":
        return "timestamp" if kind.tz else "timestamp_ntz"
    if str(kind) not in _PRIMITIVES:
        raise NotImplementedError(f"column {field.name!r} is {kind}, which Spark does not support")
    return _PRIMITIVES[str(kind)]


def _parts(stated: Mapping[str, Any], key: str) -> dict[str, Any]:
    return {
        file: spark_type[key]
        for file, spark_type in stated.items()
        if isinstance(spark_type, dict) and key in spark_type
    }


def _agreed(field: Field, stated: Mapping[str, Any]) -> Any:
    known = [(file, spark_type) for file, spark_type in stated.items() if spark_type != "void"]
    known = known or [("", None)]
    first, value = known[0]
    for file, other in known:
        if other != value:
            raise InputError(
                f"Spark's type for column {field.name!r} is {value or 'the default'} in {first}, "
                f"but {other or 'the default'} in {file}: process these files separately, or omit "
                f"the column with {spell_select()}"
            )
    return value


def is_julian(metadata: Mapping[bytes, bytes], *, int96: bool = False) -> bool:
    """Whether dates and timestamps, or INT96 ones, use the hybrid calendar of Spark 2."""
    flag, since = (JULIAN_INT96, b"3.1.0") if int96 else (JULIAN, b"3.0.0")
    return VERSION in metadata and (flag in metadata or metadata[VERSION] < since)


def calendars(schema: pa.Schema, int96: frozenset[int]) -> dict[int, bool]:
    """For each leaf of a file that depends on the calendar, whether it uses the hybrid one."""
    metadata = schema.metadata or {}
    if VERSION not in metadata:
        return {}
    return {
        number: is_julian(metadata, int96=number in int96)
        for number, field in enumerate(leaves(schema))
        if number in int96 or pa.types.is_date(field.type) or getattr(field.type, "tz", None)
    }


def with_calendar(schema: pa.Schema, *, julian: bool) -> pa.Schema:
    """``schema`` with one explicit calendar for all columns, as the output has no INT96."""
    if VERSION not in (schema.metadata or {}):
        return schema
    dropped = (JULIAN_INT96,) if julian else (JULIAN, JULIAN_INT96, JULIAN_ZONE)
    metadata = {key: value for key, value in schema.metadata.items() if key not in dropped}
    metadata[VERSION] = max(metadata[VERSION], b"3.1.0")
    return schema.with_metadata(metadata | ({JULIAN: b""} if julian else {}))


def predates_gregorian(array: Any) -> bool:
    """Whether any date or timestamp has different meanings in the two calendars."""
    least, kind = pc.min(array), array.type
    limit = _GREGORIAN_DAY if pa.types.is_date(kind) else _YEAR_1900_S * _TICKS_PER_S[kind.unit]
    return bool(least.is_valid and least.value < limit)
