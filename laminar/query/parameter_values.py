"""Converts the value of a SQL parameter to Arrow, and drops nothing in silence."""

from collections.abc import ValuesView
from datetime import datetime, time, timedelta
from typing import Any
from uuid import UUID

import numpy as np
import pyarrow as pa

from laminar.errors import ConfigError


def to_scalar(name: object, value: Any) -> Any:
    """Convert the parameter ``name`` to a scalar. Raises :class:`~laminar.errors.ConfigError`."""
    try:
        if isinstance(value, pa.Scalar):
            return value
        plain = _plain(value)
        scalar = pa.scalar(plain)
        if _has_nanoseconds(plain):  # only then, because they cannot hold the year 9999
            is_time = isinstance(plain, datetime)
            exact = pa.timestamp("ns", scalar.type.tz) if is_time else pa.duration("ns")
            scalar = pa.scalar(plain, exact)
    except (pa.ArrowException, OverflowError, TypeError, ValueError) as error:
        raise ConfigError(
            f"parameter ${name} has no SQL type: {error}; pass a number, text, date, time, "
            "decimal, list or pyarrow scalar"
        ) from error
    if _is_inexact(plain, scalar):
        raise ConfigError(
            f"parameter ${name} would lose digits or a time zone as {scalar.type}: give its items "
            "one type, or pass a pyarrow scalar"
        )
    return scalar


def _plain(value: Any) -> Any:
    """Apply numpy's masks, and the factors of its units such as ``10s``. pyarrow ignores both."""
    kind = value.dtype.kind if isinstance(value, np.ndarray | np.generic) else None
    if kind and np.ma.is_masked(value):
        return list(map(_plain, value)) if value.ndim else None
    if kind in ("m", "M"):
        unit, _ = np.datetime_data(value.dtype)
        if (kind, unit, value.ndim) == ("M", "D", 0):  # pyarrow converts only arrays of days
            return pa.array(np.array([value], "M8[D]"))[0]
        return value.astype(f"{kind}8[{unit}]")
    if isinstance(value, dict):
        return {key: _plain(item) for key, item in value.items()}
    is_collection = isinstance(value, list | tuple | set | ValuesView) or kind == "O"
    if is_collection and not isinstance(value, pa.MonthDayNano):  # an interval is a tuple too
        return [item.bytes if isinstance(item, UUID) else _plain(item) for item in value]
    return None if type(value).__name__ == "NaTType" else value  # pyarrow makes it the year 1


def _is_inexact(given: Any, bound: Any) -> bool:
    """Pyarrow infers microseconds for pandas' times, and a list's type from its first time."""
    if isinstance(given, dict) and isinstance(bound, pa.StructScalar):
        return any(_is_inexact(given.get(key), bound[key]) for key in bound)
    if isinstance(given, list) and isinstance(bound, pa.ListScalar):
        return any(map(_is_inexact, given, bound))
    if isinstance(bound, pa.Date32Scalar):
        return isinstance(given, datetime) and given.time() != time.min
    is_zoned = getattr(bound.type, "tz", None) is not None
    if isinstance(given, datetime | time) and (given.tzinfo is not None) != is_zoned:
        return True
    return getattr(bound.type, "unit", None) == "us" and _has_nanoseconds(given)


def _has_nanoseconds(value: Any) -> bool:
    is_time = isinstance(value, datetime | timedelta)
    return is_time and bool(getattr(value, "nanosecond", 0) or getattr(value, "nanoseconds", 0))
