"""Makes a time that does not fit its type an error, where DataFusion would give a wrong value.

Invariant: a query either has the right result in DataFusion's types, or fails with an error that
:func:`~laminar.query.engine_errors.is_time_out_of_range` knows. It then starts again with the plan
of :mod:`.fallback`.
"""

from __future__ import annotations

from itertools import permutations
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.nested import is_text
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.rules.barriers import fail_if
from laminar.query.corrections.rules.equality.canonical import (
    NANOSECONDS_PER_UNIT,
    nanoseconds_of_minute,
)
from laminar.query.corrections.rules.scalars.casts import is_try_cast
from laminar.query.corrections.rules.times.units import (
    COMPARISONS,
    cast_to,
    is_time_point,
    ticks,
    unit_of,
    zone_of,
)
from laminar.query.engine_errors import FAR_TRY_CAST, LOST_FRACTION, TIME_OUT_OF_RANGE

_SECONDS_MAX: Final = 2**63 // 10**9


def check_limits(node: Expr, catalog: Catalog) -> Expr:
    """Apply the rule of this module that is about the operator of ``node``."""
    if node.op in ("range", "generate_series"):
        return _check_series(node, catalog)
    if node.op == "date_bin":
        return _check_bin(node, catalog)
    if node.op == "CAST" and is_try_cast(node):
        return _check_try_cast(node, catalog)
    if node.op in (*COMPARISONS, "IS NULL", "IS NOT NULL"):
        return _clamp_tested_try_cast(node, catalog)
    if node.op == "to_timestamp":
        return _check_seconds(node, catalog)
    if node.op in ("+", "-"):
        return check_fraction(node, catalog)
    return node


def _check_series(node: Expr, catalog: Catalog) -> Expr:
    """Cast the bounds of a series explicitly. DataFusion's own cast gives null after 2262."""

    def in_nanoseconds(bound: Expr) -> Expr:
        data_type = catalog.type_of(bound)
        if not pat.is_timestamp(data_type):
            return bound
        return cast_to(bound, pa.timestamp("ns", data_type.tz), catalog)

    return node.with_args(map(in_nanoseconds, node.args))


def _check_bin(node: Expr, catalog: Catalog) -> Expr:
    """Fail where ``date_bin`` gives null because its nanoseconds overflow."""
    if not pat.is_timestamp(catalog.type_of(node)):
        return node
    has_value = ex.postfix("IS NOT NULL", node.args[1])
    is_lost = ex.all_of([ex.postfix("IS NULL", node), has_value])
    return fail_if(is_lost, TIME_OUT_OF_RANGE, node)


def _check_try_cast(node: Expr, catalog: Catalog) -> Expr:
    """Fail for a valid time such as 9999-12-31, for which DataFusion gives null.

    ::

        before: TRY_CAST(x AS TIMESTAMP)
        after:  coalesce(TRY_CAST(x AS TIMESTAMP), <an error if x is a TIMESTAMP(6)>)
    """
    source, target = catalog.type_of(node.args[0]), catalog.type_of(node)
    if not pat.is_timestamp(target) or target.unit != "ns" or "(9)" in node.template:
        return node
    if unit_of(source) == "ns" or not (is_text(source) or is_time_point(source)):
        return node
    wide_type = catalog.type_name(pa.timestamp("us", target.tz))
    wide = ex.call("arrow_try_cast", node.args[0], ex.string(wide_type))
    is_lost = ex.all_of([ex.postfix("IS NOT NULL", wide), ex.postfix("IS NULL", node)])
    null = ex.cast(ex.NULL, catalog.type_name(target))
    return ex.call("coalesce", node, fail_if(is_lost, FAR_TRY_CAST, null))


def _clamp_tested_try_cast(node: Expr, catalog: Catalog) -> Expr:
    """Avoid a restart for ``TRY_CAST(x AS TIMESTAMP) > <constant>``: only the side matters."""
    variables = [operand for operand in node.args if not operand.is_constant]
    if len(variables) != 1 or variables[0].op != "coalesce":
        return node
    [checked] = variables
    cast = checked.args[0]
    if cast.op != "CAST" or not is_try_cast(cast) or checked != _check_try_cast(cast, catalog):
        return node
    if any(zone_of(catalog.type_of(operand)) for operand in node.args):
        return node  # an offset would make the limit overflow
    wide = ex.call("arrow_try_cast", cast.args[0], ex.string("Timestamp(us)"))
    sign = ticks(ex.call("signum", ticks(wide)))
    limit = ex.cast(ex.infix("*", sign, ex.number(2**63 - 1)), "Timestamp(ns)")
    return node.replaced({checked: ex.call("coalesce", cast, limit)})


def _check_seconds(node: Expr, catalog: Catalog) -> Expr:
    """Fail for ``to_timestamp(2.5e11)``, for which DataFusion gives a day in 2262."""
    source = catalog.type_of(node.args[0])
    if not (pat.is_floating(source) or pat.is_decimal(source)):
        return node
    magnitude = ex.call("abs", ex.cast(node.args[0], "Float64"))
    seconds = ex.call("nanvl", magnitude, ex.number("0.0"))
    return fail_if(ex.infix(">", seconds, ex.number(_SECONDS_MAX)), TIME_OUT_OF_RANGE, node)


def check_fraction(node: Expr, catalog: Catalog) -> Expr:
    """Fail if a timestamp of seconds or milliseconds loses the fraction that is added to it."""
    for timestamp, step in permutations(node.args, 2):
        data_type = catalog.type_of(timestamp)
        if not pat.is_timestamp(data_type) or data_type.unit not in ("s", "ms"):
            continue
        step_type = catalog.type_of(step)
        if unit_of(step_type) in ("s", data_type.unit):
            continue
        if pat.is_interval(step_type) or pat.is_duration(step_type):
            microseconds = ex.call("date_part", ex.string("microsecond"), step)
            if pat.is_interval(step_type) and step.is_constant:  # date_part is not corrected yet
                microseconds = ex.infix("/", nanoseconds_of_minute(step), ex.number(1000))
            tick = ex.number(NANOSECONDS_PER_UNIT[data_type.unit] // 1000)
            is_lost = ex.infix("<>", ex.infix("%", microseconds, tick), ex.number(0))
            if pat.is_duration(step_type) or not step.is_constant or catalog.value_of(is_lost):
                return fail_if(is_lost, LOST_FRACTION, node)
    return node
