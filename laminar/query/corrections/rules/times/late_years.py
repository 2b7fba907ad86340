"""Refuses the conversions to and from local times after 2099 that DataFusion could get wrong.

Its table of zones ends then, and it keeps the offset of December all year. So noon UTC on
2150-07-01 would be 13:00 in Berlin, and not 14:00::

    before: hour(ts)
    after:  CASE WHEN <fail if ts is after 2099, and not near New Year> THEN hour(ts) END

Open ends such as 9999-12-31 pass. There is no check where statistics rule out a late time.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import cache
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.errors import QueryError
from laminar.io.nested import is_list, is_text, leaves
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.instants import EPOCH_UNITS, states_offset
from laminar.query.corrections.algebra.relations import Relation
from laminar.query.corrections.algebra.time_texts import with_seconds
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import unsimplified
from laminar.query.corrections.rules.equality.canonical import NANOSECONDS_PER_UNIT
from laminar.query.corrections.rules.scalars.casts import CASTS
from laminar.query.corrections.rules.sizes import scanned_table
from laminar.query.corrections.rules.times.units import (
    COMBINING,
    COMPARISONS,
    DATE_PARTS,
    field_of,
    innermost,
    is_time_point,
    ticks,
    unit_of,
    zone_of,
)
from laminar.query.corrections.rules.times.zones import first_local_zone
from laminar.query.engine_errors import RAISED
from laminar.query.inputs.tables import Table

_READERS: Final = ("to_local_time", "to_char", "date_format", "to_date", "to_time")
_TRUNCATIONS: Final = ("date_trunc", "datetrunc")
_CONVERSIONS: Final = (*CASTS, *EPOCH_UNITS, "ATTIMEZONE")
_SERIES: Final = ("range", "generate_series")
_UNAFFECTED_FIELDS: Final = ("year", "epoch", "second", "millisecond", "microsecond", "nanosecond")
_EARLY_LITERAL: Final = re.compile(r"[^']*'(1\d|20)\d\d-")
_CHECK: Final = "LATE CHECK"
_CALENDAR_UNIT: Final = r"(?i)day|week|mon|year|decade|centur|\d *[dwy]\b"
_LATE_TEXT: Final = r"(?m)^(2[1-9]|[3-9][0-9])[0-9]{2}-(0[2-9]|1[01])"
_REASON: Final = (
    "daylight saving time is not known after 2099: use a fixed offset such as +00:00 as the time "
    "zone, or a day in december for an open end"
)

_JULY_S, _TABLE_END_S = (int(datetime(2099, month, 1, tzinfo=UTC).timestamp()) for month in (7, 12))
_MEAN_YEAR_S: Final = 31_556_952
_MIDYEAR_DAYS: Final = (55, 325)
"""The days of the year between which a zone can have another offset than in December."""


def check_late_years(root: Relation, catalog: Catalog) -> Relation:
    """Check each conversion in a zone with daylight saving time. Constants raise ``QueryError``."""
    if not _may_have_zones(catalog):
        return root
    checker = _Checker(root, catalog)

    def check_operator(rows: Relation) -> Relation:
        result = rows.mapped(lambda value: value.mapped(checker.check))
        if isinstance(result, rel.Window):
            result = checker.check_frames(result)
        if isinstance(result, type(rows)) and result.expressions == rows.expressions:
            return rows
        catalog.faults.add(Fault.TIME)
        return result

    return rel.transformed(root, check_operator)


def check_series(bounds: Sequence[Expr], catalog: Catalog) -> None:
    """Raise ``QueryError`` if a series in ``FROM`` reaches an unknown offset."""
    if first_local_zone(bounds, catalog):
        _Checker(rel.ONE_ROW, catalog).check(ex.call("range", *bounds))


def _may_have_zones(catalog: Catalog) -> bool:
    """Test cheaply for any source of a zone, so that other queries need not infer all types."""
    if catalog.time_zone or catalog.user_functions:
        return True
    fields = [field for table in catalog.tables.values() for field in table.schema]
    fields += [pa.field(name, value.type) for name, value in catalog.parameters.items()]
    is_named = re.search("zone|arrow_|from_unixtime", catalog.text) is not None
    return is_named or any(zone_of(field.type) for field in leaves(fields))


class _Checker:
    """The rule for the expression nodes of one query."""

    def __init__(self, root: Relation, catalog: Catalog) -> None:
        self._catalog = catalog
        self._has_summer_time = cache(self._changes_offset)
        self._tables: dict[Expr, Table] = {}
        for rows in rel.walk(root):
            if table := scanned_table(rows, catalog):
                self._tables |= dict.fromkeys(rows.columns, table)

    def check(self, node: Expr) -> Expr:
        catalog = self._catalog
        if node.op == "TYPEDSTRING" and catalog.time_zone and (text := re.search("'.*'", node.key)):
            return self._convert(node, ex.leaf("STRING", text[0]))
        if node.op in (*catalog.user_functions, "arrow_typeof", "SUBQUERY") or not node.args:
            return node
        if node.op in COMPARISONS and self._compares_day_with_early_constants(node):
            return node.with_args(map(_unchecked, node.args))
        times = list(filter(self._is_affected, node.args))
        if not times:
            return self._convert(node, node.args[0]) if node.op in _CONVERSIONS else node
        target = innermost(catalog.type_or_null(node))
        if is_text(target) or node.op in _READERS:
            return self._checked(node, times)
        steps = [arg for arg in node.args if pat.is_interval(catalog.type_of(arg))]
        if node.op in _SERIES:
            return self._checked(node, node.args[:2], are_bounds=True)
        if node.op in ("+", "-") and steps:
            return self._checked(node, [*times, node]) if self._has_days(steps[0]) else node
        if node.op in COMBINING:
            return self._combine(node, times[0])
        if node.op in (*DATE_PARTS, *_TRUNCATIONS):
            field = field_of(node, catalog)
            # A long period can start under an offset that has ended weeks before the time.
            is_long = node.op in _TRUNCATIONS and field in ("month", "quarter")
            times += [node] if is_long else []
            return node if field in _UNAFFECTED_FIELDS else self._checked(node, times)
        return self._checked(node, times) if pat.is_date(target) or pat.is_time(target) else node

    def check_frames(self, window: rel.Window) -> Relation:
        """Check the keys of frames such as ``RANGE INTERVAL '1 day' PRECEDING``."""
        calls = []
        for column, call in window.calls:
            keys = call.order
            has_days = call.has_range_offset and re.search(_CALENDAR_UNIT, call.frame or "")
            if has_days and self._is_affected(time := keys[0].value):
                keys = (keys[0]._replace(value=self._checked(time, [time])), *keys[1:])
            calls.append((column, replace(call, order=keys)))
        if tuple(calls) == window.calls:
            return window
        return rel.selected(rel.with_calls(window, calls), window.columns)

    def _compares_day_with_early_constants(self, node: Expr) -> bool:
        """Whether a late day cannot change the outcome, so that a check only prevents pruning."""
        days = [arg for arg in node.args if arg.op == _CHECK]
        if len(days) != 1 or not pat.is_date(self._catalog.type_of(days[0])):
            return False
        return all(arg in days or (arg.is_constant and self._is_early(arg)) for arg in node.args)

    def _is_affected(self, value: Expr) -> bool:
        """Whether ``value`` has times in a zone with daylight saving time."""
        zone = zone_of(innermost(self._catalog.type_or_null(value)))
        return zone is not None and self._has_summer_time(zone)

    def _changes_offset(self, zone: str) -> bool:
        times: Any = pa.array([_JULY_S, _TABLE_END_S], pa.timestamp("s", zone)).to_pylist()
        return len({time.utcoffset() for time in times}) > 1

    def _checked(self, node: Expr, times: Sequence[Expr], *, are_bounds: bool = False) -> Expr:
        """Return ``node``, and fail if any of ``times`` is late."""
        # Within a CASE, DataFusion would compute a test again that an operand has passed.
        passed = {test for time in times if time.op == _CHECK for test in time.args[0].walk()}
        times = [time.mapped(_unchecked) for time in times]
        tests = [self._is_late(time, are_bounds) for time in times if not self._is_early(time)]
        tests = [test for test in tests if not test.is_constant or self._catalog.value_of(test)]
        tests = [test for test in tests if test not in passed]
        if not tests:
            return node
        if node.is_constant:
            raise QueryError(f"invalid query: {_REASON}")
        # Unlike fail_if, this parses no text for the rows that pass.
        message = ex.case(ex.chain("OR", tests), ex.string(f"{RAISED}{_REASON}"))
        passes = ex.postfix("IS NULL", ex.cast(unsimplified(message), "Boolean"))
        return Expr(_CHECK, "(CASE WHEN {0} THEN {1} END)", [passes, node])

    def _is_late(self, time: Expr, is_bound: bool) -> Expr:
        """Build a cheap test for a late midyear. A series can cross one before any late bound."""
        data_type = self._catalog.type_of(time)
        if is_list(data_type):
            lines = ex.call("array_to_string", time, ex.string("\n"))
            return ex.call("regexp_like", lines, ex.string(_LATE_TEXT))
        if not pat.is_timestamp(data_type):
            return self._is_late(ex.cast(time, "Timestamp(s)"), is_bound)
        per_second = ex.number(10**9 // NANOSECONDS_PER_UNIT[data_type.unit])
        seconds = ex.infix("/", unsimplified(ticks(time)), per_second)
        first, last = (day * 86_400 for day in _MIDYEAR_DAYS)
        if is_bound:
            return ex.infix(">", seconds, ex.number(_TABLE_END_S + first))
        seconds = ex.call("greatest", seconds, ex.number(_TABLE_END_S))
        # BETWEEN would compute the time twice.
        elapsed = ex.infix("%", ex.infix("-", seconds, ex.number(first)), ex.number(_MEAN_YEAR_S))
        return ex.infix("<=", elapsed, ex.number(last - first))

    def _is_early(self, time: Expr) -> bool:
        time = ex.definition_of(time)
        if time.op in ("STRING", "TYPEDSTRING") and _EARLY_LITERAL.match(time.key):
            return True
        if not is_time_point(self._catalog.type_of(time)):
            return False
        if isinstance(time, Column):
            return time in self._tables and _ends_early(self._tables[time], time.name)
        keeps_year = time.op in (*CASTS, "ATTIMEZONE", "to_local_time")
        if keeps_year and self._is_early(time.args[0]):
            return True
        if time.op in _TRUNCATIONS and self._is_early(time.args[1]):
            return True
        if time.op == "greatest" and all(map(self._is_early, time.args)):
            return True
        if not time.is_constant:
            return False
        seconds = self._catalog.value_of(ticks(ex.cast(time, "Timestamp(s)")))
        return seconds is None or seconds < _TABLE_END_S

    def _convert(self, node: Expr, value: Expr) -> Expr:
        """Check ``node`` if it reads ``value`` as a local time."""
        source = self._catalog.type_of(value)
        item = innermost(source)
        if zone_of(item) or not (is_text(item) or is_time_point(item)):
            return node
        has_pattern = node.op in EPOCH_UNITS and len(node.args) > 1
        if not self._is_affected(node) or (has_pattern and states_offset(node)):
            return node
        if has_pattern or not is_text(source):
            return self._checked(node, [value if pat.is_timestamp(source) else node])
        types = [ex.string(f'Timestamp(s, "{zone}")') for zone in ("+00:00", "+01:00")]
        text = with_seconds(value, self._catalog)
        in_utc, shifted = (ex.call("arrow_try_cast", text, name) for name in types)
        is_local = ex.infix("<>", ticks(in_utc), ticks(shifted))
        return node if self._is_early(value) else self._checked(node, [ex.case(is_local, in_utc)])

    def _combine(self, node: Expr, time: Expr) -> Expr:
        """Check the implicit conversions of the local times that meet ``time``."""
        catalog = self._catalog
        common = catalog.type_of(node)
        if is_list(catalog.type_of(time)):
            lists = [arg for arg in node.args if is_list(catalog.type_of(arg))]
            return self._checked(
                node, [arg for arg in lists if not zone_of(innermost(catalog.type_of(arg)))]
            )
        if not pat.is_timestamp(common):
            common = catalog.type_of(time)
            if unit_of(common) != "ns":
                common = pa.timestamp("us", zone_of(common))
        operands = []
        for operand in node.args:
            cast = ex.cast(operand, catalog.type_name(common))
            is_value = node.op != "nvl2" or operand is not node.args[0]
            corrected = self._convert(cast, operand) if is_value else cast
            if corrected.op == _CHECK:
                corrected = corrected.with_args([corrected.args[0], operand])
            operands.append(operand if corrected is cast else corrected)
        return node if tuple(operands) == node.args else node.with_args(operands)

    def _has_days(self, step: Expr) -> bool:
        """Whether an interval may have months or days, which are added to the local time."""
        fields = [ex.call("date_part", ex.string(name), step) for name in ("year", "month", "day")]
        return not step.is_constant or any(self._catalog.value_of(ex.call("make_array", *fields)))


def _unchecked(node: Expr) -> Expr:
    return node.args[1] if node.op == _CHECK else node


def _ends_early(table: Table, column: str) -> bool:
    """Whether statistics prove that a column has no time after 2099."""
    if table.is_sample:  # this plan never runs
        return True
    for split, piece in table.pieces:
        high: Any = table.statistics(split, piece, [column]).get(column, (None, None))[1]
        if not isinstance(high, pa.TimestampScalar | pa.Date32Scalar):
            return False
        if high.cast(pa.timestamp("s"), safe=False).cast(pa.int64()).as_py() >= _TABLE_END_S:
            return False
    return True
