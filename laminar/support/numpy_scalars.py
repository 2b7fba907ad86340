"""Converts numpy scalars without importing numpy."""

from typing import Any

from laminar.errors import ConfigError


def python_value(value: Any) -> Any:
    """Convert a numpy number or text to Python's own type, and a numpy duration to seconds."""
    if type(value).__module__ != "numpy" or getattr(value, "ndim", None) != 0:
        return value
    if isinstance(value, str):
        return str.__str__(value)  # item() would drop trailing NULs
    if value.dtype.kind == "m":
        try:
            return float(value / value.dtype.type(1, "s"))
        except (TypeError, OverflowError) as error:
            raise ConfigError(f"cannot convert {value!r} to seconds: use another unit") from error
    if value.dtype.kind == "f":
        return float(value)  # item() would keep a long double
    return value.item() if value.dtype.kind in "biuU" else value
