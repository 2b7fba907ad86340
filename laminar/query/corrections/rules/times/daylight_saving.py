"""Continues the daylight saving rule of a time zone after 2099, where DataFusion's table ends.

DataFusion then keeps the offset of December all year. That is wrong for the midyear period,
which has the other offset: summer time in the north, and standard time in the south.
"""

from __future__ import annotations

from datetime import UTC, datetime
from functools import cached_property
from typing import Final

import pyarrow as pa

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.rules.barriers import unsimplified
from laminar.query.corrections.rules.equality.canonical import NANOSECONDS_PER_UNIT
from laminar.query.corrections.rules.times.units import cast_to, ticks, unit_of


def _start_s(year: int, month: int) -> int:
    return int(datetime(year, month, 1, tzinfo=UTC).timestamp())


TABLE_END_S: Final = _start_s(2099, 12)
_MEAN_YEAR_S: Final = 31_556_952
_MIDYEAR_DAYS: Final = (55, 325)
"""Days of the year that enclose every midyear period, but not the usual open ends at New Year."""
_WEEK_S: Final = 7 * 86_400
_STEP_S: Final = 900
"""All clocks change at a multiple of this time."""


def is_late(time: Expr, catalog: Catalog) -> Expr:
    """Build a cheap test for a timestamp that could be in a midyear period after 2099."""
    seconds = ex.call("greatest", _seconds(time, catalog), ex.number(TABLE_END_S))
    first, last = (day * 86_400 for day in _MIDYEAR_DAYS)
    # BETWEEN would compute the time twice.
    elapsed = ex.infix("%", ex.infix("-", seconds, ex.number(first)), ex.number(_MEAN_YEAR_S))
    return ex.infix("<=", elapsed, ex.number(last - first))


class DaylightSaving:
    """The midyear period of one zone, as DataFusion knows it from the last years of its table."""

    def __init__(self, zone: str, catalog: Catalog) -> None:
        self._zone = zone
        self._catalog = catalog
        self._clocks: dict[Expr, Expr] = {}
        """The operand of each result of :meth:`from_clock`, so that nested conversions cancel."""
        offsets = [self._offset(ex.number(_start_s(2099, month))) for month in (7, 12)]
        self._offset_s, december_s = catalog.value_of(ex.call("make_array", *offsets))
        self.shift_s: int = self._offset_s - december_s
        """How far the clocks are ahead of DataFusion's in midyear; 0 if they never change."""

    def contains(self, time: Expr, delay_s: int = 0) -> Expr:
        """Build the test for a midyear period after 2099, which starts and ends ``delay_s`` later.

        Clocks change on the first of some weekday from a fixed date on. So they have changed if
        the latest such weekday was not before that date.
        """
        seconds = _seconds(time, self._catalog)
        tests = []
        for changes in (self._changes[::2], self._changes[1::2]):
            phase = changes[0] % _WEEK_S
            weeks = f"({{0}} - {phase + delay_s}) / {_WEEK_S}"
            template = f"to_char(from_unixtime({weeks} * {_WEEK_S} + {phase}), '%m%d')"
            first = min(f"{datetime.fromtimestamp(change, UTC):%m%d}" for change in changes)
            tests.append((Expr("WEEKDAY", template, [seconds]), ex.string(first)))
        is_within = ex.all_of([ex.infix(">=", *tests[0]), ex.infix("<", *tests[1])])
        return ex.case(is_late(time, self._catalog), is_within, ex.FALSE)

    def with_fixed_offset(self, time: Expr) -> Expr:
        """Give a timestamp the midyear offset as its zone."""
        hours, minutes = divmod(abs(self._offset_s) // 60, 60)
        zone = f"{'-' if self._offset_s < 0 else '+'}{hours:02}:{minutes:02}"
        return ex.cast(time, f'Timestamp({unit_of(self._catalog.type_of(time))}, "{zone}")')

    def to_clock(self, time: Expr) -> Expr:
        """Return the timestamp for which DataFusion shows the true local time of ``time``."""
        inner = time
        while inner.op in ("UNKNOWN", "greatest") and len(inner.args) == 1:
            if inner in self._clocks:
                return self._clocks[inner]
            inner = inner.args[0]
        return self._shifted(time, self.contains(time), self.shift_s)

    def from_clock(self, time: Expr, condition: Expr = ex.TRUE) -> Expr:
        """Reverse :meth:`to_clock` where ``condition`` holds. A skipped time moves forward."""
        is_within = self.contains(time, delay_s=max(0, self.shift_s))
        result = self._shifted(time, ex.all_of([is_within, condition]), -self.shift_s)
        if condition == ex.TRUE:
            self._clocks[result] = time
        return result

    def _shifted(self, time: Expr, condition: Expr, seconds: int) -> Expr:
        step = ex.number(seconds * _ticks_per_second(time, self._catalog))
        count = ex.infix("+", ticks(time), ex.case(condition, step, ex.number(0)))
        return unsimplified(cast_to(count, self._catalog.type_of(time), self._catalog))

    def _offset(self, seconds: Expr) -> Expr:
        time = ex.cast(seconds, self._catalog.type_name(pa.timestamp("s", self._zone)))
        return ex.infix("-", ticks(ex.call("to_local_time", time)), seconds)

    @cached_property
    def _changes(self) -> list[int]:
        """The starts and ends of the period, in enough years for each possible date to occur."""
        now, before = (self._offset(ex.leaf("FIELD", f"(value - {lag})")) for lag in (0, _STEP_S))
        times = f"range({_start_s(2089, 1)}, {TABLE_END_S}, {_STEP_S})"
        query = f"(SELECT array_agg(value) FROM {times} WHERE {now.key} <> {before.key})"
        return sorted(self._catalog.value_of(ex.leaf("CHANGES", query)))


def _ticks_per_second(time: Expr, catalog: Catalog) -> int:
    return 10**9 // NANOSECONDS_PER_UNIT[unit_of(catalog.type_of(time)) or "ns"]


def _seconds(time: Expr, catalog: Catalog) -> Expr:
    return ex.infix("/", unsimplified(ticks(time)), ex.number(_ticks_per_second(time, catalog)))
