"""The input of DataFusion's planner: a ``Script`` of SQL, and a ``Session`` with its parameters."""

from __future__ import annotations

import zoneinfo
from collections.abc import Mapping, Sequence, ValuesView
from dataclasses import dataclass, field
from datetime import datetime, time, timedelta
from enum import Flag, auto
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

import numpy as np
import pyarrow as pa

from laminar.errors import ConfigError
from laminar.io.conversion.cast import cast
from laminar.query.encodings import has_encodings, plain_type

if TYPE_CHECKING:
    from laminar.batch.request.options import Parameters

HELPER_PREFIX: Final = "laminar_helper_"


@dataclass(frozen=True, slots=True)
class Script:
    """A query, with the views and shared queries that it reads."""

    text: str
    views: tuple[str, ...] = ()
    """``CREATE VIEW`` statements."""
    shared: tuple[str, ...] = ()
    """Queries that run once, and that later ones read by :func:`shared_name`."""
    ranked: tuple[int, ...] = ()
    """The shared queries whose last window may rank each range of its key separately."""
    counted: tuple[int, ...] = ()
    """The ``ranked`` queries whose first column must count the rows of the earlier ranges."""

    def reads(self, table: str) -> bool:
        """Whether the main query, as the corrections have written it, may read a table."""
        return f'"{table}"' in self.text

    @property
    def calls_helper(self) -> bool:
        """Whether it needs a Python function of the corrections, which only its engine knows."""
        return any(HELPER_PREFIX in text for text in self.queries)

    @property
    def queries(self) -> tuple[str, ...]:
        """The shared queries and then the main query, in the order in which they run."""
        return (*self.shared, self.text)


def shared_name(number: int) -> str:
    """The name of the table that holds the result of a shared query."""
    return f"shared rows {number}"


class TimeFallback(Flag):
    """What a plan does differently, because an earlier plan could not compute a time."""

    NONE = 0
    FAR_OPERANDS = auto()
    """The plan uses microseconds for what depends on a far constant or on ``TRY_CAST``."""
    ALL_OPERANDS = auto()
    """The plan uses microseconds wherever nanoseconds could overflow."""
    FRACTIONS = auto()
    """The plan uses microseconds for a coarser timestamp to which a fraction may be added."""


@dataclass(frozen=True, slots=True)
class Session:
    """The parameters of a query, by name or by position from 1, and its time zone."""

    parameters: Mapping[str, pa.Scalar[Any]] = field(default_factory=dict)
    time_zone: str | None = None
    expects_extreme_values: bool = False
    """Whether the plan must rule out an :class:`~laminar.errors.ExtremeValueError`."""
    time_fallback: TimeFallback = TimeFallback.NONE
    saves_user_calls: bool = True
    """Whether to reuse the results of Python functions; not after that may have caused an error."""
    function_value_bytes: int = 0
    """The size of the values of a Python function, if an earlier run has found them wide."""
    declared_types: Mapping[str, Mapping[str, pa.DataType]] = field(default_factory=dict)
    """By table and column, the types of the instants that a context has stored without a zone."""
    doubts: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """By table and column, the doubts about the CSV text that a context has stored."""

    @classmethod
    def of(cls, params: Parameters | None, time_zone: str | None) -> Session:
        """Convert the user's arguments. Raises :class:`~laminar.errors.ConfigError`."""
        if isinstance(params, str | bytes) or not isinstance(params, Mapping | Sequence | None):
            raise ConfigError(f"params must be a dict or a list, got {type(params).__name__}")
        if time_zone is not None:
            check_time_zone(time_zone)
        items = params.items() if isinstance(params, Mapping) else enumerate(params or (), 1)
        parameters = {}
        for name, value in items:
            parameters[str(name)] = _to_time_zone(to_scalar(name, value), time_zone)
        return cls(parameters, time_zone)


def _to_time_zone(value: pa.Scalar[Any], zone: str | None) -> pa.Scalar[Any]:
    is_list = pa.types.is_list(value.type)
    kind = value.type.value_type if is_list else value.type
    if not (zone and pa.types.is_timestamp(kind) and kind.tz):
        return value
    in_zone = pa.timestamp(kind.unit, zone)
    return value.cast(pa.list_(in_zone) if is_list else in_zone)


def check_time_zone(name: str) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless ``name`` is a time zone or an offset."""
    try:
        if not name.startswith(("+", "-")):
            zoneinfo.ZoneInfo(name)
        pa.array([0], pa.timestamp("s", name)).cast(pa.string())
    except (pa.ArrowException, KeyError, ValueError, AttributeError, OSError) as error:
        raise ConfigError(
            f"unknown time zone {name!r}: use a name such as Europe/Berlin, or an offset such "
            "as +05:30"
        ) from error


def to_scalar(name: object, value: Any) -> Any:
    """Convert the parameter ``name`` to a scalar. Raises :class:`~laminar.errors.ConfigError`."""
    try:
        if isinstance(value, pa.Scalar):
            return _decoded(value)
        plain = _plain(value)
        scalar = _decoded(pa.scalar(plain))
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


def _decoded(value: Any) -> Any:
    """An item of a dictionary column is a dictionary itself, which must not enter a query."""
    if not has_encodings(value.type):
        return value
    kind = plain_type(value.type)
    if has_encodings(kind):
        raise TypeError("it has a union with encoded members")
    return cast(pa.repeat(value, 1), kind)[0]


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
