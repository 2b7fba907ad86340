"""The units and zones of time types, and conversions between them."""

from __future__ import annotations

from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.nested import is_list
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr

COMPARISONS: Final = (*ex.COMPARISONS, "IN")
COMBINING: Final = (
    *COMPARISONS,
    *("CASE", "coalesce", "nvl", "nvl2", "ifnull", "nullif", "greatest", "least"),
    *("-", "UNION", "make_array", "lead", "lag"),
)
"""The operators that convert the times among their operands to one type."""
NANOSECOND_YEARS: Final = range(1678, 2262)
"""The years whose start and end both fit a timestamp of nanoseconds."""
DATE_PARTS: Final = ("date_part", "datepart")
NAIVE_TIMESTAMP: Final = "Timestamp(Microsecond, None)"
MICROSECONDS: Final = {
    "microsecond": 1,
    "millisecond": 10**3,
    "second": 10**6,
    "minute": 60 * 10**6,
    "hour": 3600 * 10**6,
    "day": 86_400 * 10**6,
}
"""The length of each field that has a fixed one."""
_ABBREVIATIONS: Final = {
    **dict.fromkeys(("y", "yr", "yrs"), "year"),
    **dict.fromkeys(("h", "hr", "hrs"), "hour"),
    **dict.fromkeys(("m", "min", "mins"), "minute"),
    **dict.fromkeys(("s", "sec", "secs"), "second"),
    **dict.fromkeys(("ms", "msec", "msecs"), "millisecond"),
    **dict.fromkeys(("us", "usec", "usecs"), "microsecond"),
}


def field_of(call: Expr, catalog: Catalog) -> str:
    """Return the field of ``date_part`` or ``date_trunc``, in the singular and in lowercase."""
    name = (ex.string_of(call.args[0]) or catalog.constant_text(call.args[0])).lower()
    return _ABBREVIATIONS.get(name, name.removesuffix("s"))


def is_time_point(data_type: pa.DataType) -> bool:
    """Whether a type is a date or a timestamp."""
    return pat.is_date(data_type) or pat.is_timestamp(data_type)


def unit_of(data_type: pa.DataType) -> str | None:
    """Return the unit of a timestamp or a duration, and None for any other type."""
    return data_type.unit if pat.is_timestamp(data_type) or pat.is_duration(data_type) else None


def zone_of(data_type: pa.DataType) -> Any:
    """Return the name of a timestamp's zone, or None."""
    return data_type.tz if pat.is_timestamp(data_type) else None


def cast_to(value: Expr, data_type: pa.DataType, catalog: Catalog) -> Expr:
    """Cast ``value``, unless it has the type already."""
    if catalog.type_of(value) == data_type:
        return value
    return ex.cast(value, catalog.type_name(data_type))


def innermost(data_type: Any) -> Any:
    """Return the type within any number of lists."""
    return innermost(data_type.value_type) if is_list(data_type) else data_type


def element_of(value: Expr, catalog: Catalog) -> Expr:
    """Return a null with the type of the elements of a list, or any other value itself."""
    kind: Any = catalog.type_of(value)
    return cast_to(ex.NULL, kind.value_type, catalog) if is_list(kind) else value


def in_microseconds(value: Expr, catalog: Catalog, zone: str | None = None) -> Expr:
    """Convert a timestamp or a duration to microseconds, and a date or text to such a timestamp."""
    data_type = catalog.type_of(value)
    if pat.is_null(data_type):
        return value
    if pat.is_duration(data_type):
        return cast_to(value, pa.duration("us"), catalog)
    return cast_to(value, pa.timestamp("us", zone or zone_of(data_type)), catalog)


def ticks(value: Expr) -> Expr:
    """Return the integer that a timestamp or a duration is stored as."""
    return ex.cast(value, "Int64")
