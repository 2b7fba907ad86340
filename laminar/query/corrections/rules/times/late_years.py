"""Corrects conversions to and from local times after 2099, with :mod:`.daylight_saving`.

DataFusion has no summer time then, so noon UTC on 2150-07-01 is 13:00 in Berlin, and not 14:00::

    before: hour(ts)
    after:  CASE WHEN <ts is in summer> THEN hour(ts AT TIME ZONE '+02:00') ELSE hour(ts) END

That SQL is long, so the first plan only fails for a late time, and the query then starts again.
It has no check where statistics rule out such a time.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.errors import QueryError
from laminar.io.nested import is_text, leaves
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.instants import EPOCH_UNITS, states_offset
from laminar.query.corrections.algebra.relations import Relation
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import unknown, unsimplified
from laminar.query.corrections.rules.scalars.casts import CASTS
from laminar.query.corrections.rules.sizes import scanned_table
from laminar.query.corrections.rules.times.daylight_saving import (
    TABLE_END_S,
    DaylightSaving,
    is_late,
)
from laminar.query.corrections.rules.times.units import (
    COMBINING,
    COMPARISONS,
    DATE_PARTS,
    cast_to,
    field_of,
    is_time_point,
    ticks,
    unit_of,
    zone_of,
)
from laminar.query.corrections.rules.times.zones import first_local_zone
from laminar.query.engine_errors import LATE_YEAR, RAISED
from laminar.query.inputs.tables import Table
from laminar.query.script import TimeFallback

_READERS: Final = ("to_local_time", "to_char", "date_format", "to_date", "to_time")
_TRUNCATIONS: Final = ("date_trunc", "datetrunc")
_CONVERSIONS: Final = (*CASTS, *EPOCH_UNITS, "ATTIMEZONE")
_OPERATORS: Final = frozenset(
    (*_READERS, *_TRUNCATIONS, *_CONVERSIONS, *DATE_PARTS, *COMBINING, "+")
)
_UNAFFECTED_FIELDS: Final = ("year", "epoch", "second", "millisecond", "microsecond", "nanosecond")
_EARLY_LITERAL: Final = re.compile(r"[^']*'(1\d|20)\d\d-")
_CHECK: Final = "LATE CHECK"
_CHARACTERS_MAX: Final = 150_000
"""The limit on a corrected expression, which repeats its operand at each level of nesting."""


def correct_late_years(root: Relation, catalog: Catalog) -> Relation:
    """Correct, or check, each conversion in a zone that has daylight saving time."""
    if not _may_have_zones(catalog):
        return root
    correct = _Corrector(root, catalog).correct

    def correct_operator(rows: Relation) -> Relation:
        result = rows.mapped(lambda value: value.mapped(correct))
        if result.expressions == rows.expressions:
            return rows
        catalog.faults.add(Fault.TIME)
        return result

    return rel.transformed(root, correct_operator)


def _may_have_zones(catalog: Catalog) -> bool:
    """Test cheaply for any source of a zone, so that other queries need not infer all types."""
    if catalog.time_zone or catalog.user_functions:
        return True
    fields = [field for table in catalog.tables.values() for field in table.schema]
    fields += [pa.field(name, value.type) for name, value in catalog.parameters.items()]
    is_named = re.search("zone|arrow_|from_unixtime", catalog.text) is not None
    return is_named or any(zone_of(field.type) for field in leaves(fields))


class _Corrector:
    """The rule for the expression nodes of one query."""

    def __init__(self, root: Relation, catalog: Catalog) -> None:
        self._catalog = catalog
        self._dst = cache(partial(DaylightSaving, catalog=catalog))
        self._tables: dict[Expr, Table] = {}
        for rows in rel.walk(root):
            if table := scanned_table(rows, catalog):
                self._tables |= dict.fromkeys(rows.columns, table)

    def correct(self, node: Expr) -> Expr:
        catalog = self._catalog
        if node.op == "TYPEDSTRING" and catalog.time_zone and (text := re.search("'.*'", node.key)):
            return self._convert(node, ex.leaf("STRING", text[0]))
        if node.op not in _OPERATORS or node.op in catalog.user_functions or not node.args:
            return node
        if node.op in COMPARISONS and self._compares_day_with_early_constants(node):
            return node.with_args(map(_unchecked, node.args))
        dst = self._dst_of(node.args)
        if dst is None:
            return self._convert(node, node.args[0]) if node.op in _CONVERSIONS else node
        time = next(arg for arg in node.args if self._dst_of([arg]))
        steps = [arg for arg in node.args if pat.is_interval(catalog.type_of(arg))]
        if node.op in ("+", "-") and steps:
            return self._add(node, time, steps[0], dst)
        if node.op in COMBINING:
            return self._combine(node, time)
        if node.op in (*DATE_PARTS, *_TRUNCATIONS):
            field = field_of(node, catalog)
            if field in _UNAFFECTED_FIELDS:
                return node
            if node.op in _TRUNCATIONS and field not in ("hour", "minute"):
                return self._truncate(node, time, dst)
        elif node.op not in _READERS:
            target = catalog.type_of(node)
            if not (pat.is_date(target) or pat.is_time(target) or is_text(target)):
                return node
        return self._choose(node, [time], lambda: self._read(node, time, dst))

    def _compares_day_with_early_constants(self, node: Expr) -> bool:
        """Whether a late day cannot change the outcome, so that a check only prevents pruning."""
        days = [arg for arg in node.args if arg.op == _CHECK]
        if len(days) != 1 or not pat.is_date(self._catalog.type_of(days[0])):
            return False
        return all(arg in days or (arg.is_constant and self._is_early(arg)) for arg in node.args)

    def _dst_of(self, values: Sequence[Expr]) -> DaylightSaving | None:
        zone = first_local_zone(values, self._catalog)
        return self._dst(zone) if zone and self._dst(zone).shift_s else None

    def _choose(self, node: Expr, times: Sequence[Expr], corrected: Callable[[], Expr]) -> Expr:
        """Return ``node`` as it is, checked or corrected, by whether ``times`` can be late."""
        # Within a CASE, DataFusion would compute a test again that an operand has passed.
        passed = {test for time in times if time.op == _CHECK for test in time.args[0].walk()}
        times = [time.mapped(_unchecked) for time in times]
        tests = [is_late(time, self._catalog) for time in times if not self._is_early(time)]
        tests = [test for test in tests if not test.is_constant or self._catalog.value_of(test)]
        tests = [test for test in tests if test not in passed]
        if not tests:
            return node
        if not node.is_constant and TimeFallback.LATE_YEARS not in self._catalog.time_fallback:
            # Unlike fail_if, this parses no text for the rows that pass.
            message = ex.case(ex.chain("OR", tests), ex.string(f"{RAISED}{LATE_YEAR}"))
            passes = ex.postfix("IS NULL", ex.cast(unsimplified(message), "Boolean"))
            return Expr(_CHECK, "(CASE WHEN {0} THEN {1} END)", [passes, node])
        result = corrected()
        if len(result.key) > _CHARACTERS_MAX:
            raise QueryError(
                "invalid query: it nests too many conversions of local times after 2099: "
                "compute the inner ones in a subquery"
            )
        # DataFusion would copy the expression into the conditions of outer queries.
        return result if node.is_constant else unknown(result)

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
        return seconds is None or seconds < TABLE_END_S

    def _read(self, node: Expr, time: Expr, dst: DaylightSaving) -> Expr:
        shows_offset = node.op in _TRUNCATIONS or is_text(self._catalog.type_of(node))
        if not shows_offset:
            return node.replaced({time: dst.to_clock(time)})
        fixed = node.replaced({time: dst.with_fixed_offset(time)})
        fixed = cast_to(fixed, self._catalog.type_of(node), self._catalog)
        return ex.case(dst.contains(time), fixed, node)

    def _truncate(self, node: Expr, time: Expr, dst: DaylightSaving) -> Expr:
        def corrected() -> Expr:
            return dst.from_clock(node.with_args([node.args[0], dst.to_clock(time)]))

        # A long period can start under an offset that has ended weeks before the time.
        is_long = field_of(node, self._catalog) in ("month", "quarter")
        return self._choose(node, [time, node] if is_long else [time], corrected)

    def _convert(self, node: Expr, value: Expr) -> Expr:
        """Correct ``node`` if it reads ``value`` as a local time."""
        source = self._catalog.type_of(value)
        is_local = is_text(source) or (is_time_point(source) and not zone_of(source))
        if not is_local or (dst := self._dst_of([node])) is None:
            return node
        has_no_offset = ex.TRUE
        if node.op in EPOCH_UNITS and len(node.args) > 1:
            if states_offset(node):
                return node
        elif is_text(source):
            types = [ex.string(f'Timestamp(s, "{zone}")') for zone in ("+00:00", "+01:00")]
            readings = [ticks(ex.call("arrow_try_cast", value, name)) for name in types]
            has_no_offset = ex.infix("<>", *readings)
        watched = value if pat.is_timestamp(source) else node
        return self._choose(node, [watched], lambda: dst.from_clock(node, has_no_offset))

    def _combine(self, node: Expr, time: Expr) -> Expr:
        """Correct the implicit conversions of the local times that meet ``time``."""
        catalog = self._catalog
        common = catalog.type_of(node)
        if is_text(common):  # as for nvl, which parses nothing
            return node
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

    def _add(self, node: Expr, time: Expr, step: Expr, dst: DaylightSaving) -> Expr:
        """Add the months and days of ``step`` to the local time, and the rest to the instant."""
        parts = []
        for field in ("year", "month", "day"):
            parts += [ex.call("date_part", ex.string(field), step), ex.string(f" {field} ")]
        text = ex.call("rtrim", ex.infix("||", *parts))
        days = ex.cast(text, "Interval(MonthDayNano)")
        has_days = ex.infix("<>", text, ex.string("0 year 0 month 0 day"))
        if step.is_constant and not self._catalog.value_of(has_days):
            return node

        def corrected() -> Expr:
            if step.is_constant and self._catalog.value_of(step).nanoseconds == 0:
                return dst.from_clock(ex.infix(node.op, dst.to_clock(time), step))
            moved = dst.from_clock(ex.infix(node.op, dst.to_clock(time), days))
            total = ex.infix(node.op, moved, ex.infix("-", step, days))
            return total if step.is_constant else ex.case(has_days, total, node)

        return self._choose(node, [time, node], corrected)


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
        if high.cast(pa.timestamp("s"), safe=False).cast(pa.int64()).as_py() >= TABLE_END_S:
            return False
    return True
