"""Aggregates and window functions whose results are wrong."""

from __future__ import annotations

from dataclasses import replace
from decimal import Decimal
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.errors import QueryError
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    Call,
    Compute,
    Computing,
    Key,
    Project,
    Relation,
)
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.scalars import overflow
from laminar.query.corrections.rules.barriers import lineage, unsimplified
from laminar.query.corrections.rules.scalars.casts import CASTS
from laminar.query.corrections.rules.equality.canonical import canonical, float_literal
from laminar.query.corrections.rules.windows.moments import MOMENTS
from laminar.query.corrections.rules.windows.sliding import sliding_result

_IGNORING_NULLS: Final = (*rel.IDEMPOTENT, *rel.SUMS, *MOMENTS, "count", "bit_xor", "median")


def with_right_calls(rows: Relation, catalog: Catalog) -> Relation:
    """Replace calls with expressions of other calls."""
    if not isinstance(rows, Computing):
        return rows
    needed: dict[Call, Column] = {}

    def compute(call: Call) -> Expr:
        return needed.setdefault(call, call.named()[0])

    is_grouped = isinstance(rows, Aggregate) and bool(rows.keys)
    results = {out: _result(call, is_grouped, compute, catalog) for out, call in rows.calls}
    if all(results[out] == needed.get(call) for out, call in rows.calls):
        return rows
    below, calls = rel.with_arguments(rows.input, ((out, call) for call, out in needed.items()))
    computed = replace(rows, input=below, calls=calls)
    return Project(computed, tuple((out, results.get(out, out)) for out in rows.columns))


def _result(call: Call, is_grouped: bool, compute: Compute, catalog: Catalog) -> Expr:
    if call.name in catalog.user_functions:
        return compute(call)
    if call.frame is not None:
        call = _window_call(call, catalog)
    elif (order := rel.without_repetitions(call.order)) != call.order:
        catalog.faults.add(Fault.AGGREGATE)  # its state would lack the repeated key
        call = replace(call, order=order)
    if call.name in ("min", "max") and len(call.args) == 1:
        return _extreme(call, is_grouped, compute, catalog)
    if (
        call.name == "sum"
        and len(call.args) == 1
        and (total := overflow.total(call, compute, catalog))
    ):
        return total
    if call.name == "approx_distinct" and any(
        map(pat.is_floating, map(catalog.type_of, call.args))
    ):
        catalog.faults.add(Fault.FLOATS)  # it has no hash for them
        texts = tuple(ex.cast(canonical(value, catalog), "Utf8") for value in call.args)
        return compute(replace(call, args=texts))
    if call.name == "corr" and is_grouped:  # it sums squares, which cancel
        catalog.faults.add(Fault.AGGREGATE)
        xy, xx, yy = (compute(replace(call, name=f"regr_s{it}")) for it in ("xy", "xx", "yy"))
        spread = ex.infix("*", ex.call("sqrt", xx), ex.call("sqrt", yy))
        return ex.infix("/", xy, ex.call("nullif", spread, ex.number(0)))
    if call.frame and "BETWEEN UNBOUNDED PRECEDING" not in call.frame:
        return sliding_result(call, compute, catalog)
    return compute(call)


def _window_call(call: Call, catalog: Catalog) -> Call:
    if call.condition != ex.TRUE and call.name.startswith(_IGNORING_NULLS):
        # Serialization loses FILTER, so the query would run in one task.
        catalog.faults.add(Fault.WINDOW)
        first, *others = call.args or (ex.TRUE,)
        return replace(call, args=(ex.case(call.condition, first), *others), condition=ex.TRUE)
    if (
        call.name in ("lead", "lag")
        and call.args[2:]
        and pat.is_integer(catalog.type_of(call.args[0]))
    ):
        default = catalog.value_of(call.args[2])
        if isinstance(default, float | Decimal) and default % 1:
            raise QueryError(
                f"invalid query: the default {default} of {call.name} is not an integer: "
                "cast the first argument to DOUBLE"
            )
    if call.name in ("lead", "lag") and call.ignore_nulls and len(call.args) > 1:
        offset = catalog.value_of(call.args[1])
        if isinstance(offset, int) and (offset if call.name == "lead" else -offset) > 1:
            catalog.faults.add(Fault.WINDOW)  # looking ahead misses values beyond a gap
            order = tuple(Key(it.value, not it.descending, not it.nulls_first) for it in call.order)
            args = (call.args[0], ex.number(abs(offset)), *call.args[2:])
            return replace(call, name="lag", args=args, order=order)
    return call


def _extreme(call: Call, is_grouped: bool, compute: Compute, catalog: Catalog) -> Expr:
    [value], is_max = call.args, call.name == "max"
    kind = catalog.type_of(value)
    if pat.is_interval(kind):
        catalog.faults.add(Fault.INTERVALS)
        if call.frame is None:
            order = (Key(value, descending=is_max),)
            return compute(replace(call, name="first_value", order=order, distinct=False))
        keyed = ex.case(
            ex.postfix("IS NOT NULL", value), ex.call("struct", canonical(value, catalog), value)
        )
        return ex.call("get_field", compute(replace(call, args=(keyed,))), ex.string("c1"))
    if kind == pa.float16():
        single = replace(call, args=(ex.cast(value, "Float32"),))
        return ex.cast(_extreme(single, is_grouped, compute, catalog), "Float16")
    if not pat.is_floating(kind):
        is_cast = any(node.op in CASTS for node in lineage(value))
        if is_grouped or call.frame is not None or not is_cast:
            return compute(call)
        catalog.faults.add(Fault.AGGREGATE)  # it would cast the extreme of the statistics
        return compute(replace(call, args=(unsimplified(value),)))
    catalog.faults.add(Fault.FLOATS)
    if not is_grouped:
        return compute(replace(call, args=(canonical(value, catalog),)))
    # With groups, the result starts as a finite number, and NaN is neither less nor greater.
    nan, infinity = float_literal("NaN", kind), float_literal("-inf" if is_max else "inf", kind)
    is_start = ex.infix("=", value, infinity)
    ranks = [ex.number(rank) for rank in (2, 0 if is_max else 1, 1 if is_max else 0)]
    rank = ex.case(
        ex.call("isnan", value), ranks[0], is_start, ranks[1], ex.negated(is_start), ranks[2]
    )
    best = compute(replace(call, args=(rank,)))
    found = compute(replace(call, args=(ex.call("nanvl", value, infinity),)))
    return ex.case(
        ex.infix("=", best, ranks[0]), nan, ex.infix("=", best, ranks[1]), infinity, found
    )
