"""The types that a CSV column may have, and the choice of one for all files.

Invariant: a column gets a type only if no value changes. The first choice is a type whose values
print as the text in the file: prices like ``12.50`` are decimals with a scale of two. Numbers in
mixed notations are floats (:data:`ANY_NUMBER`).
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final, TypeAlias

import pyarrow as pa

from laminar.errors import ConfigError
from laminar.io.read.plan import Rules
from laminar.support.option_names import spell

Types: TypeAlias = tuple[pa.DataType, ...]
"""The types that fit all values seen so far, best first. Text always fits, and comes last."""

MOMENTS: Final[Types] = (
    pa.date32(),
    # Parquet has no unit that is larger than milliseconds.
    *(pa.timestamp(unit, zone) for zone in (None, "UTC") for unit in ("ms", "us", "ns")),
)

ANY_NUMBER: Final = pa.list_(pa.float64())
"""Placeholder for numbers that a float holds, in any notation: ``7`` beside ``1.50``.

A column for which it is chosen is ``double``. Up to release 0.3 it ranks after text, so it is
chosen only if a file of another format declares the column as float; see :func:`counterparts`.
"""

LONG_NUMBER: Final = pa.decimal128(38, 20)
"""For numbers that a float would round, such as the quotients that PostgreSQL exports."""

DATE_ORDERS: Final = ("dmy", "mdy")

DECIMAL_DIGITS: Final = 18
"""Parquet stores decimals of up to this precision as 64-bit integers."""

TYPE_NAMES: Final[dict[str, pa.DataType]] = {
    "text": pa.string(),
    "varchar": pa.string(),
    "bigint": pa.int64(),
    "integer": pa.int32(),
    "int": pa.int32(),
    "smallint": pa.int16(),
    "tinyint": pa.int8(),
    "real": pa.float32(),
    "boolean": pa.bool_(),
    "date": pa.date32(),
    "time": pa.time64("us"),
    "timestamp": pa.timestamp("us"),
    "timestamptz": pa.timestamp("us", "UTC"),
}
"""SQL type names; Arrow's own names are accepted as well."""

_DECIMAL: Final = re.compile(r"(?:decimal|numeric)\((\d+),\s*(\d+)\)")


def type_named(name: str, option: str = "--csv-types") -> pa.DataType:
    """Parse a type name. Raises :class:`~laminar.errors.ConfigError` if it is unknown."""
    name = name.strip().lower()
    decimal = _DECIMAL.fullmatch(name)
    try:
        if decimal is not None:
            return pa.decimal128(int(decimal[1]), int(decimal[2]))
        alias: Any = pa.type_for_alias
        kind: pa.DataType = TYPE_NAMES.get(name) or alias(name)
        return kind
    except ValueError:
        known = ", ".join([*TYPE_NAMES, "double", "decimal(12,2)"])
        message = f"{spell(option)}: {name!r} is not a type; choose from {known}"
        raise ConfigError(message) from None


def in_order(order: str, kind: pa.DataType) -> pa.DataType:
    """Placeholder for values of ``kind`` that are spelled like ``05/01/2026``.

    It ranks after text: such a column has a type only if exactly one order fits all of its values.
    """
    return pa.struct([(order, kind)])


def order_of(kind: pa.DataType) -> str:
    """The order of a placeholder from :func:`in_order`; empty for any other type."""
    return str(kind.field(0).name) if pa.types.is_struct(kind) else ""


def stands_for(kind: pa.DataType) -> pa.DataType:
    """The type of a column for which ``kind`` was chosen, which may be a placeholder."""
    if pa.types.is_struct(kind):
        chosen: pa.DataType = kind.field(0).type
        return chosen
    return pa.float64() if kind == ANY_NUMBER else kind


def decimals(number: str) -> Types:
    """The decimal type with as many places as ``number`` has."""
    places = len(number.partition(".")[2])
    return (pa.decimal128(DECIMAL_DIGITS, places),) if 0 < places < DECIMAL_DIGITS else ()


def settle(columns: Iterable[tuple[str, Types | None]]) -> dict[str, pa.DataType]:
    """The common type for each column name, given the candidates; text if there is no value.

    If several types fit, the first column's preference decides.
    """
    return {name: best(types) for name, types in candidates(columns).items()}


def candidates(columns: Iterable[tuple[str, Types | None]]) -> dict[str, Types | None]:
    """The types that fit all columns of each name; None if none has a value."""
    common: dict[str, Types | None] = {}
    for name, types in columns:
        before = common.get(name)
        if before is None or types is None:
            common[name] = before or types
        else:
            common[name] = tuple(kind for kind in before if kind in types)
    return common


def is_undecided(types: Types | None) -> bool:
    """Whether more values could turn text into a type: there are none, or only ambiguous dates."""
    return types is None or {*map(order_of, types)} >= {*DATE_ORDERS}


def best(types: Types | None) -> pa.DataType:
    """The type of a column with these candidates."""
    types = types or (pa.string(),)
    ordered = list(filter(order_of, types))
    has_order = len({*map(order_of, ordered)}) == 1
    return ordered[0] if types[0] == pa.string() and has_order else types[0]


def counterparts(kind: Any, rules: Rules = Rules.CURRENT) -> Types | None:
    """The types allowed for a CSV column that has type ``kind`` in a file of another format.

    Widths and units may differ: the common schema uses the wider ones.
    """
    if pa.types.is_null(kind):
        return None
    if pa.types.is_integer(kind) and kind != pa.uint64():
        floats = (ANY_NUMBER,) if rules.since_0_4 else ()
        return (pa.int64(), *floats, pa.string())
    if pa.types.is_floating(kind):
        return (ANY_NUMBER, pa.float64())
    if pa.types.is_timestamp(kind) or pa.types.is_date32(kind):
        zone = getattr(kind, "tz", None) and "UTC"
        kinds = [it for it in MOMENTS if it.id == kind.id and getattr(it, "tz", None) == zone]
        return (*kinds, pa.string(), *(in_order(it, one) for it in DATE_ORDERS for one in kinds))
    if pa.types.is_decimal(kind):
        kind = pa.decimal128(DECIMAL_DIGITS, kind.scale)
    return (kind, pa.string())
