"""Converts the value of a SQL parameter to Arrow, with what ``pyarrow.scalar`` would drop."""

from collections.abc import ValuesView
from typing import Any

import numpy as np
import pyarrow as pa

from laminar.errors import ConfigError
from laminar.io.nested import map_children


def to_scalar(name: object, value: Any) -> Any:
    """Convert the parameter ``name`` to a scalar. Raises :class:`~laminar.errors.ConfigError`."""
    try:
        if isinstance(value, pa.Scalar):
            return value
        plain = _plain(value)
        scalar = pa.scalar(plain)
        return pa.scalar(plain, _in_nanoseconds(scalar.type)) if _has_nanoseconds(plain) else scalar
    except (pa.ArrowException, OverflowError, TypeError, ValueError) as error:
        raise ConfigError(
            f"parameter ${name} has no SQL type: {error}; pass a number, text, date, time, "
            "decimal, list or pyarrow scalar"
        ) from error


def _plain(value: Any) -> Any:
    """Apply numpy's masks, and the factors of its units such as ``10s``. pyarrow ignores both."""
    kind = value.dtype.kind if isinstance(value, np.ndarray | np.generic) else None
    if kind and np.ma.is_masked(value):
        return list(map(_plain, value)) if value.ndim else None
    if kind in ("m", "M"):
        unit, _ = np.datetime_data(value.dtype)
        return value.astype(f"{kind}8[{unit}]")
    if isinstance(value, dict):
        return {key: _plain(item) for key, item in value.items()}
    is_collection = isinstance(value, list | tuple | set | ValuesView) or kind == "O"
    if is_collection and not isinstance(value, pa.MonthDayNano):  # an interval is a tuple too
        return list(map(_plain, value))
    return value


def _has_nanoseconds(value: Any) -> bool:
    """Whether a time of pandas is finer than the microseconds that pyarrow infers for it."""
    if isinstance(value, list | dict):
        return any(map(_has_nanoseconds, value.values() if isinstance(value, dict) else value))
    return getattr(value, "nanosecond", 0) > 0 or getattr(value, "nanoseconds", 0) > 0


def _in_nanoseconds(kind: Any) -> Any:
    if pa.types.is_timestamp(kind):
        return pa.timestamp("ns", kind.tz)
    if pa.types.is_duration(kind):
        return pa.duration("ns")
    return map_children(kind, lambda _, field: field.with_type(_in_nanoseconds(field.type)))
