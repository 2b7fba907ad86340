"""Dates, times and timestamps."""

from __future__ import annotations

from typing import Any

import ibis.expr.datatypes as dt
from ibis.common.exceptions import UnsupportedOperationError

from laminar.ibis.operations.base import Operations, call
from laminar.ibis.operations.intervals import DAYS, MONTHS, NANOSECONDS

# ruff: noqa: N802 - Ibis finds a method by the name of its operation


class Temporal(Operations):
    """A timestamp with a time zone has the calendar of that zone."""

    __slots__ = ()

    def visit_NonNullLiteral(self, op: Any, *, value: Any, dtype: Any) -> Any:
        """A date becomes a timestamp."""
        if dtype.is_date():
            return self.cast(str(value), dtype)
        return super().visit_NonNullLiteral(op, value=value, dtype=dtype)

    def visit_TimestampTruncate(self, op: Any, *, arg: Any, unit: Any) -> Any:
        """Fractions of a second are refused."""
        return arg if unit.singular == "nanosecond" else call.date_trunc(unit.singular, arg)

    def visit_DateTruncate(self, op: Any, *, arg: Any, unit: Any) -> Any:
        """The result is a timestamp, which ends in the year 2262."""
        midnight = call.arrow_cast(arg, "Timestamp(Microsecond, None)")
        return self.cast(call.date_trunc(unit.singular, midnight), dt.date)

    def visit_TimestampBucket(self, op: Any, *, arg: Any, interval: Any, offset: Any) -> Any:
        """Buckets start at 1970-01-01 in UTC, plus the offset."""
        if offset is None:
            return call.date_bin(interval, arg)
        origin = self._to_timestamp("1970-01-01T00:00:00Z", op.arg.dtype, dt.string)
        return call.date_bin(interval, arg, origin + offset)

    def visit_TimestampDelta(self, op: Any, *, part: Any, left: Any, right: Any) -> Any:
        """The number of boundaries of the unit between two values, or of whole weeks."""
        unit, units = part.name.lower().removesuffix("s"), [*MONTHS, *DAYS, *NANOSECONDS]
        if not part.is_string or unit not in units:
            raise UnsupportedOperationError(f"delta has no unit {part}: use one of {units}")
        if unit in DAYS:
            return self.quotient(self.cast(left, dt.date) - self.cast(right, dt.date), DAYS[unit])
        return self._ordinal(left, op.left.dtype, unit) - self._ordinal(right, op.right.dtype, unit)

    visit_DateDelta = visit_TimeDelta = visit_TimestampDelta  # noqa: N815

    def _ordinal(self, value: Any, dtype: Any, unit: str) -> Any:
        """The number of the month, hour or other unit that contains the value."""
        if unit in MONTHS:
            months = call.date_part("year", value) * 12 + call.date_part("month", value) - 1
            return self.quotient(months, MONTHS[unit])
        needs_nanoseconds = unit == "nanosecond" or (dtype.is_timestamp() and dtype.scale == 9)
        tick = "nanosecond" if needs_nanoseconds else "microsecond"
        if dtype.is_time():
            arrow_type = f"Time64({tick.title()})"
        else:
            zone = f'Some("{dtype.timezone}")' if dtype.is_timestamp() and dtype.timezone else None
            arrow_type = f"Timestamp({tick.title()}, {zone})"
        ticks = call.arrow_cast(call.arrow_cast(value, arrow_type), "Int64")
        return self.floor_quotient(ticks, NANOSECONDS[unit] // NANOSECONDS[tick])

    def visit_ExtractIsoYear(self, op: Any, *, arg: Any) -> Any:
        """The year that the ISO week belongs to."""
        return call.date_part("isoyear", arg)

    def visit_ExtractSecond(self, op: Any, *, arg: Any) -> Any:
        """Ibis calls a Python function."""
        return call.date_part("second", arg)

    def visit_ExtractMillisecond(self, op: Any, *, arg: Any) -> Any:
        """Ibis calls a Python function."""
        return call.date_part("millisecond", arg) % 1000

    def visit_ExtractMicrosecond(self, op: Any, *, arg: Any) -> Any:
        """Ibis calls a Python function, which takes no time of day."""
        return call.date_part("microsecond", arg) % 1_000_000

    def visit_BetweenTime(self, op: Any, *, arg: Any, lower_bound: Any, upper_bound: Any) -> Any:
        """Whether the time of day is within the bounds."""
        value, low, high = (self.cast(part, dt.time) for part in (arg, lower_bound, upper_bound))
        return value.between(low, high)

    def visit_TimeFromHMS(self, op: Any, *, hours: Any, minutes: Any, seconds: Any) -> Any:
        """A time of day."""
        return self.cast(call.make_time(hours, minutes, seconds), dt.time)

    def visit_StringToDate(self, op: Any, *, arg: Any, format_str: Any) -> Any:
        """Text that does not match the format is an error."""
        return self.cast(call.to_timestamp_micros(arg, _parsing_format(format_str)), dt.date)

    def visit_StringToTime(self, op: Any, *, arg: Any, format_str: Any) -> Any:
        """Text that does not match the format is an error."""
        return call.to_time(arg, _parsing_format(format_str))

    def visit_StringToTimestamp(self, op: Any, *, arg: Any, format_str: Any) -> Any:
        """Ibis gives the result the zone UTC."""
        parsed = call.to_timestamp_micros(arg, _parsing_format(format_str))
        return self._to_timestamp(parsed, op.dtype, dt.timestamp)

    def visit_Strftime(self, op: Any, *, arg: Any, format_str: Any) -> Any:
        """``%f`` has nine digits."""
        return self.f.date_format(arg, _with_microseconds(format_str))

    def visit_Date(self, op: Any, *, arg: Any) -> Any:
        """The result is a timestamp."""
        return self.cast(arg, dt.date)

    def visit_ExtractMinute(self, op: Any, *, arg: Any) -> Any:
        """Ibis gives the minute in UTC."""
        return self.f.date_part("minute", arg)

    def visit_ExtractEpochSeconds(self, op: Any, *, arg: Any) -> Any:
        """Ibis fails for a date, and after 2038."""
        return self.cast(self.f.floor(self.f.date_part("epoch", arg)), dt.int64)


def _with_microseconds(pattern: Any) -> Any:
    """``%f`` counts microseconds in Python, but nanoseconds in DataFusion."""
    unescaped = "((?:^|[^%])(?:%%)*)%f"
    return call.regexp_replace(pattern, unescaped, "${1}%6f", "g")


def _parsing_format(pattern: Any) -> Any:
    """Only ``%.f`` accepts a fraction with any number of digits."""
    return _with_microseconds(call.replace(pattern, ".%f", "%.f"))
