"""Durations as users give them."""

from __future__ import annotations

from datetime import timedelta
from typing import Final, TypeAlias

from laminar.errors import ConfigError
from laminar.support.numpy_scalars import python_value

Duration: TypeAlias = timedelta | float
"""A number means seconds."""

DURATION_MAX_S: Final = 10**12
"""Longer durations, such as ``timedelta.max``, are capped so that sums of times fit 64 bits."""


def micros(duration: Duration, what: str) -> int:
    """A validated duration in microseconds; ``what`` names the argument in the error."""
    given = python_value(duration)
    seconds = given.total_seconds() if isinstance(given, timedelta) else given
    if not 0 <= seconds < float("inf"):
        raise ConfigError(f"{what} must be a number of seconds or a timedelta, got {duration!r}")
    return round(min(float(seconds), DURATION_MAX_S) * 1_000_000)


def positive_micros(duration: Duration, what: str) -> int:
    """Like :func:`micros`, but zero is refused."""
    if value := micros(duration, what):
        return value
    raise ConfigError(f"{what} must be positive, got {duration!r}")
