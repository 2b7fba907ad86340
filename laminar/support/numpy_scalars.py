"""Converts numpy scalars without importing numpy."""

from typing import TypeVar

T = TypeVar("T")


def python_value(value: T) -> T:
    """Convert a numpy scalar, which messages and manifests cannot encode, to Python's own type."""
    is_numpy_scalar = type(value).__module__ == "numpy" and getattr(value, "ndim", None) == 0
    return value.item() if is_numpy_scalar else value  # type: ignore[attr-defined]
