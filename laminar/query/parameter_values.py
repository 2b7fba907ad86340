"""Converts the value of a SQL parameter to Arrow, and drops nothing in silence."""

import logging
from collections.abc import ValuesView
from datetime import datetime, time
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
    except (pa.ArrowException, OverflowError, TypeError, ValueError) as error:
        raise ConfigError(
            f"parameter ${name} has no SQL type: {error}; pass a number, text, date, time, "
            "decimal, list or pyarrow scalar"
        ) from error
    if _has_lost_digits(plain, scalar):
        # Not a finer type: nanoseconds would fail the queries that also read the year 9999.
        message = "parameter $%s was truncated to %s: pass a pyarrow scalar with a finer type"
        logging.getLogger(__name__).warning(message, name, scalar.type)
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


def _has_lost_digits(given: Any, bound: Any) -> bool:
    """Pyarrow infers microseconds for pandas' times, and a list's type from its first date."""
    if isinstance(given, dict) and isinstance(bound, pa.StructScalar):
        return any(_has_lost_digits(given.get(key), bound[key]) for key in bound)
    if isinstance(given, list) and isinstance(bound, pa.ListScalar):
        return any(map(_has_lost_digits, given, bound))
    if isinstance(bound, pa.Date32Scalar):
        return isinstance(given, datetime) and given.time() != time.min
    if getattr(bound.type, "unit", None) != "us":
        return False
    return bool(getattr(given, "nanosecond", 0) or getattr(given, "nanoseconds", 0))
