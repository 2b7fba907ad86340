"""The kinds of values that databases store, and their text. Pure."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable
from typing import Any, Final

import pyarrow as pa

from laminar.errors import OutputError
from laminar.flow.staging.changes import check_years
from laminar.io.conversion.arrays import concat_text
from laminar.io.nested import is_bytes, is_list, is_text, storage

_TYPES: Final = pa.types
_KINDS: Final[dict[str, Callable[[Any], bool]]] = {
    "text": lambda kind: is_text(kind) or _TYPES.is_null(kind),
    "bytes": lambda kind: is_bytes(kind) or _TYPES.is_fixed_size_binary(kind),
    "boolean": _TYPES.is_boolean,
    "integer": _TYPES.is_integer,
    "float": _TYPES.is_floating,
    "decimal": _TYPES.is_decimal,
    "date": _TYPES.is_date,
    "time": _TYPES.is_time,
    "timestamp": _TYPES.is_timestamp,
    "duration": _TYPES.is_duration,
    "json": lambda kind: is_list(kind) or _TYPES.is_struct(kind) or _TYPES.is_map(kind),
}
_EXACT: Final = {
    "date": pa.date32(),
    "time": pa.time64("us"),
    "timestamp": pa.timestamp("us"),
    "duration": pa.duration("us"),
}


def kind_of(field: pa.Field[Any]) -> str:
    """``uuid``, or a key of ``_KINDS``. Raises :class:`~laminar.errors.OutputError` for others."""
    if isinstance(field.type, pa.UuidType):
        return "uuid"
    for name, is_kind in _KINDS.items():
        if is_kind(storage(field.type)):
            return name
    raise OutputError(
        f"column {field.name!r} is {field.type}, which a database cannot store: cast or omit it"
    )


def portable(values: Any, kind: str) -> Any:
    """``values`` as numbers, booleans, bytes or text. Raises if a value would change.

    Times have microseconds and are in UTC, so that equal ones have equal text, in their order.
    """
    if kind == "uuid":
        return each_as_text(values, str)
    values = getattr(values, "storage", values)
    if kind == "json":
        return each_as_text(values, _as_json)
    has_zone = kind == "timestamp" and values.type.tz
    if kind in _EXACT:
        values = values.cast(_EXACT[kind])
    check_years(values)
    if has_zone:
        return concat_text(values, "Z")
    if kind in ("boolean", "integer", "float", "duration"):
        return values.cast(pa.float32()) if values.type == pa.float16() else values
    return values.cast(pa.large_binary() if kind == "bytes" else pa.large_string())


def each_as_text(values: Any, text_of: Callable[[Any], str]) -> Any:
    """Convert the values that are not null, one at a time."""
    items = values.to_pylist(maps_as_pydicts="strict")
    return pa.array([None if item is None else text_of(item) for item in items], pa.large_string())


def _nested_text(value: Any) -> str:
    """The text of a value within a list or a struct."""
    return b64encode(value).decode() if isinstance(value, bytes) else str(value)


def _as_json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, allow_nan=False, default=_nested_text)
