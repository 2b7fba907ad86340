"""Intervals.

A difference of dates is an interval in Ibis, but an integer in SQL. Such a *day count* stays an
integer, which Parquet can store, until it meets a timestamp or a real interval.

A difference of timestamps has the unit of seconds in Ibis, but that of the timestamps in SQL. A
cast to a number counts the unit of Ibis's type, as it does for every interval.
"""

from __future__ import annotations

from typing import Any

import ibis.expr.datatypes as dt
import ibis.expr.operations as ops
import sqlglot.expressions as sge
from ibis.common.exceptions import UnsupportedOperationError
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
_COMPARISONS = (ops.Comparison, ops.Between, ops.InValues)
_CHOICES = (ops.Coalesce, ops.NullIf, ops.Greatest, ops.Least, ops.IfElse, ops.SearchedCase)

_Part = tuple[Any, tuple[str, ...]]
"""A value, and the path to one of its nested struct fields."""


@replace(ops.IntervalMultiply)  # type: ignore[untyped-decorator]
def multiply_interval_count(_: Any) -> Any:
    """SQL cannot multiply an interval, so multiply the number that it is made from."""
    if isinstance(_.left, ops.Literal | ops.IntervalFromInteger) and _.right.dtype.is_integer():
        count = ops.Multiply(_.left.args[0], _.right)
        return ops.IntervalFromInteger(count, _.left.dtype.unit)
    return _


@replace(ops.IntervalFromInteger)  # type: ignore[untyped-decorator]
def convert_timestamp_difference(_: Any) -> Any:
    """Ibis expands ``as_unit`` to arithmetic on a cast, which it expects to give seconds."""
    count = _.arg.left if isinstance(_.arg, ops.Multiply | ops.FloorDivide) else None
    if not isinstance(count, ops.Cast) or _.unit.singular in MONTHS:
        return _
    difference = count.arg
    if not (
        difference.dtype.is_interval()
        and ops.TimestampDiff in _origins(difference)
        and difference.to_expr().as_unit(_.unit.short).op() == _
    ):
        return _
    converted = ops.Cast(difference, _.dtype)
    if isinstance(_.arg, ops.Multiply):
        return converted
    return _.copy(arg=ops.Floor(ops.Cast(converted, dt.float64)))


@replace(ops.Value)  # type: ignore[untyped-decorator]
def convert_counts(_: Any) -> Any:
    """DataFusion would take a day count or integer that meets an interval as nanoseconds."""
    intervals = [value for value in _interval_operands(_) if not value.dtype.is_struct()]
    others = [value for value in intervals if _origins(value) != {ops.DateDiff}]
    needs_interval = _.dtype.is_timestamp() or (isinstance(_, ops.Cast) and _.to.is_interval())
    if not intervals or not (others or needs_interval) or isinstance(_, ops.StructColumn):
        return _

    def converted(operand: Any) -> Any:
        if isinstance(operand, tuple):
            return tuple(map(converted, operand))
        if isinstance(operand, ops.Relation) and isinstance(_, ops.InSubquery):
            [(name, column)] = operand.fields.items()
            return ops.Project(operand, {name: converted(column)})
        if not isinstance(operand, ops.Value):
            return operand
        if operand in intervals and operand not in others:
            return _days_as_interval(operand)
        if operand.dtype.is_integer() and isinstance(_, _COMPARISONS + _CHOICES):
            return _integer_as_interval(operand, others[0])
        return operand

    return _.copy(**dict(zip(_.argnames, map(converted, _.args), strict=True)))


def _days_as_interval(days: Any) -> Any:
    if not days.dtype.is_interval():
        raise UnsupportedOperationError(
            f"the date differences in {days.name} cannot be combined with other intervals: "
            "cast each difference to int64, and use numbers of days"
        )
    return ops.IntervalFromInteger(ops.Cast(days, dt.int64), "D")


def _integer_as_interval(count: Any, interval: Any) -> Any:
    """Ibis gives an integer the unit of the interval, but a column may be a stored day count."""
    unit = interval.dtype.unit
    is_zero = isinstance(interval, ops.Literal) and not interval.value
    if count.relations and unit.short not in ("D", "ns") and not is_zero:
        raise UnsupportedOperationError(
            f"the integer {count.name} has no unit, but is combined with an interval: "
            "convert it with as_interval"
        )
    return ops.IntervalFromInteger(count, unit)


def _holds_intervals(dtype: Any) -> bool:
    if dtype.is_struct():
        return any(map(_holds_intervals, dtype.types))
    if dtype.is_array() or dtype.is_map():
        return _holds_intervals(dtype.value_type)
    return bool(dtype.is_interval())


def _interval_operands(op: Any) -> list[Any]:
    """The operands that hold intervals, without the keys and bounds that only pick rows."""
    if isinstance(op, ops.WindowFunction):
        operands = [op.func]
    elif isinstance(op, ops.ArgMin | ops.ArgMax):
        operands = [op.arg]
    elif isinstance(op, ops.ScalarSubquery | ops.InSubquery):
        operands = [*op.__children__, *op.rel.fields.values()]
    else:
        operands = [child for child in op.__children__ if not isinstance(child, ops.SortKey)]
    return [
        value
        for value in operands
        if isinstance(value, ops.Value) and _holds_intervals(value.dtype)
    ]


def _origins(value: Any) -> set[type]:
    """The operations that create the intervals in a value."""
    origins = set()
    seen: set[_Part] = set()
    pending: list[_Part] = [(value, ())]
    while pending:
        op, path = pending.pop()
        inputs = set(_inputs(op, path))
        if not inputs:
            origins.add(type(op))
        pending += inputs - seen
        seen |= inputs
    return origins


def _inputs(op: Any, path: tuple[str, ...]) -> list[_Part]:
    if isinstance(op, ops.StructField):
        return [(op.arg, (op.field, *path))]
    if isinstance(op, ops.StructColumn) and path:
        return [(op.values[op.names.index(path[0])], path[1:])]
    if isinstance(op, ops.Cast | ops.ScalarUDF):
        return []
    inputs = _definitions(op.rel, op.name) if isinstance(op, ops.Field) else _interval_operands(op)
    return [(value, path) for value in inputs]


def _definitions(table: Any, name: str) -> list[Any]:
    if isinstance(table, ops.TableUnnest) and name == table.column_name:
        return [table.column]
    values = {**table.groups, **table.metrics} if isinstance(table, ops.Aggregate) else table.values
    if name in values:
        return [values[name]]
    if isinstance(table, ops.SQLStringView):  # its types come from SQL
        return []
    parents = [child for child in table.__children__ if isinstance(child, ops.Relation)]
    return [ops.Field(parent, name) for parent in parents if name in parent.schema]


def is_day_count_column(table: Any, name: str) -> bool:
    """Whether the values of an interval column come only from differences of dates."""
    return _origins(ops.Field(table, name)) == {ops.DateDiff}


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
        """A cast to a number fails, or counts another unit."""
        source = op.arg.dtype
        if source.is_integer() and to.is_interval():
            return self.visit_IntervalFromInteger(op, arg=arg, unit=to.unit)
        if source.is_interval() and to.is_interval():
            return arg
        if source.is_interval() and to.is_numeric() and ops.DateDiff not in _origins(op.arg):
            arg = self._length(arg, source.unit.singular)
        return super().visit_Cast(op, arg=arg, to=to)

    def visit_TryCast(self, op: Any, *, arg: Any, to: Any) -> Any:
        """An interval is converted as in a plain cast."""
        if op.arg.dtype.is_interval() and to.is_numeric():
            arg = self.visit_Cast(op, arg=arg, to=dt.int64 if to.is_integer() else dt.float64)
        elif op.arg.dtype.is_numeric() and to.is_interval():
            return self.visit_Cast(op, arg=arg, to=to)
        return super().visit_TryCast(op, arg=arg, to=to)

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
