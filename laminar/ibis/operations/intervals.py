"""Intervals.

A difference of dates is an interval in Ibis, but an integer in SQL. Such a *day count* stays an
integer, which Parquet can store, until it meets a timestamp or a real interval.
"""

from __future__ import annotations

from typing import Any

import ibis.expr.datatypes as dt
import ibis.expr.operations as ops
import sqlglot.expressions as sge
from ibis.common.patterns import replace

from laminar.ibis.operations.base import Operations, call

# ruff: noqa: N802 - Ibis finds a method by the name of its operation

MONTHS = {"year": 12, "quarter": 3, "month": 1}
DAYS = {"week": 7, "day": 1}
NANOSECONDS = {
    "hour": 3600 * 10**9,
    "minute": 60 * 10**9,
    "second": 10**9,
    "millisecond": 10**6,
    "microsecond": 10**3,
    "nanosecond": 1,
}


@replace(ops.IntervalMultiply)  # type: ignore[untyped-decorator]
def multiply_interval_count(_: Any) -> Any:
    """SQL cannot multiply an interval, so multiply the number that it is made from."""
    if isinstance(_.left, ops.Literal | ops.IntervalFromInteger) and _.right.dtype.is_integer():
        count = ops.Multiply(_.left.args[0], _.right)
        return ops.IntervalFromInteger(count, _.left.dtype.unit)
    return _


@replace(ops.Value)  # type: ignore[untyped-decorator]
def convert_day_counts(_: Any) -> Any:
    """DataFusion would compare a day count with an interval as a number of nanoseconds."""
    intervals = _interval_operands(_)
    counts = [operand for operand in intervals if _is_day_count(operand)]
    needs_interval = _.dtype.is_timestamp() or (isinstance(_, ops.Cast) and _.to.is_interval())
    if not counts or (counts == intervals and not needs_interval):
        return _

    def converted(operand: Any) -> Any:
        if isinstance(operand, tuple):
            return tuple(map(converted, operand))
        if isinstance(operand, ops.Value) and operand in counts:
            return ops.IntervalFromInteger(ops.Cast(operand, dt.int64), "D")
        return operand

    return _.copy(**dict(zip(_.argnames, map(converted, _.args), strict=True)))


def _interval_operands(op: Any) -> list[Any]:
    if isinstance(op, ops.WindowFunction):  # its keys and bounds do not meet its value
        operands = [op.func]
    else:
        operands = [child for child in op.__children__ if not isinstance(child, ops.SortKey)]
    return [
        value for value in operands if isinstance(value, ops.Value) and value.dtype.is_interval()
    ]


def _is_day_count(op: Any) -> bool:
    if isinstance(op, ops.Field):
        return is_day_count_column(op.rel, op.name)
    if isinstance(op, ops.ScalarSubquery):
        return is_day_count_column(op.rel, op.rel.schema.names[0])
    return isinstance(op, ops.DateDiff) or any(map(_is_day_count, _interval_operands(op)))


def is_day_count_column(table: Any, name: str) -> bool:
    """Whether the values of an interval column come from a difference of dates."""
    values = {**table.groups, **table.metrics} if isinstance(table, ops.Aggregate) else table.values
    if name in values:
        return _is_day_count(values[name])
    parents = [child for child in table.__children__ if isinstance(child, ops.Relation)]
    return any(is_day_count_column(parent, name) for parent in parents if name in parent.schema)


class Intervals(Operations):
    """The type of an interval has a unit in Ibis, but not in SQL."""

    __slots__ = ()

    def visit_NonNullLiteral(self, op: Any, *, value: Any, dtype: Any) -> Any:
        """Quarters and fractions of a second fail."""
        if dtype.is_interval():
            count, unit = _without_quarters(value, dtype.unit)
            return sge.Interval(this=sge.convert(str(count)), unit=sge.var(unit))
        return super().visit_NonNullLiteral(op, value=value, dtype=dtype)

    def visit_IntervalFromInteger(self, op: Any, *, arg: Any, unit: Any) -> Any:
        """Quarters fail, and so does a constant as the bound of a window."""
        if isinstance(op.arg, ops.Literal) and op.arg.value is not None:
            return self.visit_NonNullLiteral(op, value=op.arg.value, dtype=op.dtype)
        count, name = _without_quarters(arg, unit)
        text = sge.DPipe(this=self.cast(count, dt.string), expression=sge.convert(f" {name}"))
        return sge.cast(text, "interval")

    def visit_Cast(self, op: Any, *, arg: Any, to: Any) -> Any:
        """A number made from an interval ignores the unit, which ``as_unit`` relies on."""
        source = op.arg.dtype
        if source.is_integer() and to.is_interval():
            return self.visit_IntervalFromInteger(op, arg=arg, unit=to.unit)
        if source.is_interval() and to.is_interval():
            return arg
        if source.is_interval() and to.is_numeric() and not _is_day_count(op.arg):
            arg = self._length(arg, source.unit.singular)
        return super().visit_Cast(op, arg=arg, to=to)

    def _length(self, interval: Any, unit: str) -> Any:
        if unit in MONTHS:
            months = call.date_part("year", interval) * 12 + call.date_part("month", interval)
            return months / MONTHS[unit]
        seconds = DAYS[unit] * 86400 if unit in DAYS else NANOSECONDS[unit] // 10**9
        if seconds:
            return call.date_part("epoch", interval) / seconds
        return call.arrow_cast(interval, f"Duration({unit.title()})")


def _without_quarters(count: Any, unit: Any) -> tuple[Any, str]:
    return (count * 3, "months") if unit.plural == "quarters" else (count, unit.plural)
