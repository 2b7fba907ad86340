"""Comparisons and keys, for types whose values DataFusion compares by their representation.

All NaNs are one value, which is greater than every number; the two zeros are equal. Intervals are
ordered by their length, with months of 30 days.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, cast

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    Call,
    Computing,
    Filter,
    Join,
    Project,
    Relation,
    Sort,
)
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import lineage

NANOSECONDS: Final = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}

_LENGTH: Final = "Decimal128(38, 0)"
_DAY: Final = 86_400 * 10**9
_INTERVAL_PARTS: Final = {
    "year": 360 * _DAY,
    "month": 30 * _DAY,
    "day": _DAY,
    "hour": 3600 * 10**9,
    "minute": 60 * 10**9,
    "microsecond": 1000,
}
_PASSING: Final = ("COLUMN", "NUMBER", "SUBQUERY", "UNION", "CASE")
_FINITE: Final = (*_PASSING, "+", "-", "*", "avg", "sum")
"""Without an odd argument, these give no NaN."""
_BY_VALUE: Final = ("median", "approx_distinct", "percentile_cont", "quantile_cont")


def float_literal(text: str, kind: pa.DataType) -> Expr:
    """A constant of a floating-point type."""
    return ex.cast(ex.string(text), f"Float{kind.bit_width}")


def canonical(value: Expr, catalog: Catalog) -> Expr:
    """A value whose representation is ordered as ``value`` is; for floats, an equal one."""
    kind = catalog.type_of(value)
    if kind == pa.float16():  # it has no arithmetic
        return canonical(ex.cast(value, "Float32"), catalog)
    if pat.is_floating(kind):
        if value.op == "NUMBER" and float(value.key.strip("()")):
            return value
        catalog.faults.add(Fault.FLOATS)
        unsigned = ex.infix("+", value, float_literal("0", kind))
        return ex.call("nanvl", unsigned, float_literal("NaN", kind))
    if pat.is_interval(kind):
        catalog.faults.add(Fault.INTERVALS)
        parts = (
            _scaled(ex.call("date_part", ex.string(name), value), size)
            for name, size in _INTERVAL_PARTS.items()
        )
        return ex.cast(ex.infix("+", *parts), _LENGTH)
    if _is_float_list(kind):
        catalog.faults.add(Fault.FLOATS)
        for text in ("0", "NaN"):
            wanted = float_literal(text, kind.field(0).type)
            value = ex.call(
                "array_replace_all", value, Expr("NEGATIVE", "(-{0})", [wanted]), wanted
            )
    elif _has_odd_fields(kind):
        names = [field.name for field in cast("pa.StructType", kind)]
        fields = (canonical(ex.call("get_field", value, ex.string(it)), catalog) for it in names)
        args = [one for pair in zip(map(ex.string, names), fields, strict=True) for one in pair]
        return ex.case(ex.postfix("IS NOT NULL", value), ex.call("named_struct", *args))
    return value


def comparison(node: Expr, catalog: Catalog) -> Expr:
    """A rule for each node of an expression."""
    is_choice = node.op in ("nullif", "greatest", "least") and len(node.args) > 1
    if not (is_choice or node.op in (*ex.COMPARISONS, "IN")) or node.op in catalog.user_functions:
        return node
    kinds = [catalog.type_of(arg) for arg in node.args]
    if not any(pat.is_floating(it) or pat.is_interval(it) or _has_odd_fields(it) for it in kinds):
        return node
    has_interval = any(map(pat.is_interval, kinds))
    if node.op == "nullif" or (is_choice and has_interval):
        return _chosen(node, catalog)
    if has_interval:
        return node.over(_length(arg, catalog) for arg in node.args)
    if not any(_is_odd(arg, catalog) for arg in node.args):
        return node
    compared = node.over(_comparable(node.args, catalog))
    if is_choice and catalog.type_of(compared) != catalog.type_of(node):
        return ex.cast(compared, catalog.name_of(catalog.type_of(node)))
    if node.op in ("<", "<=", "=") and node.args[1].op == "NUMBER" and pat.is_float64(kinds[0]):
        # NaN fails the first condition too, and statistics skip row groups only by the second.
        return ex.all_of([compared, node])
    return compared


def with_canonical_keys(rows: Relation, catalog: Catalog) -> Relation:
    """A rule for each operator."""
    if isinstance(rows, Sort):
        return rel.resorted(rows, [canonical(key.value, catalog) for key in rows.keys])
    if not isinstance(rows, Computing):
        return rows
    below, calls = rel.with_arguments(
        rows.input, ((out, _call(it, catalog)) for out, it in rows.calls)
    )
    changed = replace(rows, input=below, calls=calls)
    return rel.selected(
        _grouped(changed, catalog) if isinstance(changed, Aggregate) else changed, rows.columns
    )


def with_plain_join_keys(rows: Relation, catalog: Catalog) -> Relation:
    """A join has one way to compare nulls, which DataFusion mixes up when it merges joins."""
    is_join = isinstance(rows, Join) and rows.kind not in ("semi", "anti")
    if not (is_join or isinstance(rows, Filter)):
        return rows

    def plain(condition: Expr) -> Expr:
        test = condition.args[0] if condition.op == "NOT" else condition
        wanted = "IS DISTINCT FROM" if condition.op == "NOT" else "IS NOT DISTINCT FROM"
        if test.op != wanted or not all(arg.columns for arg in test.args):
            return condition
        catalog.faults.add(Fault.NULL_SAFE_JOIN)
        if any(pat.is_null(catalog.type_of(arg)) for arg in test.args):
            return ex.all_of(ex.postfix("IS NULL", arg) for arg in test.args)
        values, filler = test.args, _some_value(test.args[0], catalog)
        if any(_is_binary(catalog.type_of(it)) for it in values):  # coalesce cannot mix their types
            *rest, filler = (ex.cast(it, "LargeBinary") for it in (*values, ex.string("")))
            values = tuple(rest)
        if filler is None:
            return ex.infix("=", *(ex.call("make_array", arg) for arg in test.args))
        nulls = ex.infix("=", *(ex.postfix("IS NULL", arg) for arg in test.args))
        return ex.all_of(
            [ex.infix("=", *(ex.call("coalesce", it, filler) for it in values)), nulls]
        )

    return rows.mapped(lambda condition: ex.all_of(map(plain, ex.conjuncts(condition))))


def _is_binary(kind: pa.DataType) -> bool:
    stored = kind.storage_type if isinstance(kind, pa.BaseExtensionType) else kind
    return not pat.is_nested(stored) and "binary" in str(stored)


def _some_value(like: Expr, catalog: Catalog) -> Expr | None:
    kind = catalog.type_of(like)
    if pat.is_nested(kind) or pat.is_interval(kind):
        return None
    zero = ex.cast(ex.number(0), "Int32") if pat.is_time32(kind) else ex.number(0)
    return ex.cast(zero, catalog.name_of(kind))


def _scaled(count: Expr, nanoseconds: int) -> Expr:
    return ex.infix(
        "*", *(ex.cast(it, "Decimal128(19, 0)") for it in (count, ex.number(nanoseconds)))
    )


def _length(value: Expr, catalog: Catalog) -> Expr:
    kind = catalog.type_of(value)
    if pat.is_duration(kind):
        return ex.cast(_scaled(ex.cast(value, "Int64"), NANOSECONDS[kind.unit]), _LENGTH)
    if value.op == "STRING" or pat.is_null(kind):
        value = ex.cast(value, "Interval(MonthDayNano)")
    return canonical(value, catalog)


def _chosen(node: Expr, catalog: Catalog) -> Expr:
    """``nullif``, ``greatest`` or ``least``, with their comparisons written out."""
    first, *others = node.args
    if node.op == "nullif":
        equal = comparison(plain := ex.infix("=", *node.args), catalog)
        common = ex.call("coalesce", first, ex.case(ex.FALSE, others[0]))  # for the type
        return node if equal == plain else ex.case(equal, ex.NULL, common)
    for other in others:
        wins = comparison(ex.infix(">" if node.op == "greatest" else "<", other, first), catalog)
        first = ex.case(wins, other, ex.call("coalesce", first, other))
    return first


def _comparable(values: Sequence[Expr], catalog: Catalog) -> Iterator[Expr]:
    """DataFusion would round a float to a decimal, and an integer to single precision."""
    kinds = {catalog.type_of(value) for value in values if value.op != "NUMBER"}
    # 0.1 is the nearest value of the type that it is compared with.
    is_single = kinds == {pa.float32()} and all("." in it.key for it in values if it.op == "NUMBER")
    for value in values:
        kind = catalog.type_of(value)
        if is_single:
            yield canonical(ex.cast(value, "Float32") if value.op == "NUMBER" else value, catalog)
        elif pat.is_decimal(kind) or pat.is_float32(kind):
            yield canonical(ex.cast(value, "Float64"), catalog)
        else:
            yield canonical(value, catalog)


def _has_odd_fields(kind: pa.DataType) -> bool:
    types = [field.type for field in kind.fields] if pat.is_struct(kind) else []
    return _is_float_list(kind) or any(pat.is_floating(it) or _has_odd_fields(it) for it in types)


def is_plain_list(kind: pa.DataType) -> bool:
    """Whether ``kind`` is a list type other than a list view."""
    return pat.is_list(kind) or pat.is_large_list(kind) or pat.is_fixed_size_list(kind)


def _is_float_list(kind: pa.DataType) -> bool:
    return is_plain_list(kind) and kind.field(0).type in (pa.float32(), pa.float64())


def _is_odd(value: Expr, catalog: Catalog) -> bool:
    """Whether it can be NaN or -0.0, as far as its origins tell."""
    kind = catalog.type_of(value)
    if not pat.is_floating(kind):
        return _has_odd_fields(kind)
    return any(
        (node.op not in _FINITE or (isinstance(node, Column) and not isinstance(node.origin, Expr)))
        and pat.is_floating(catalog.type_of(node))
        for node in lineage(value)
    )


def _call(call: Call, catalog: Catalog) -> Call:
    def by_value(value: Expr) -> Expr:
        return canonical(value, catalog) if pat.is_floating(catalog.type_of(value)) else value

    # These keys are also values: of the aggregate, or of the bounds of the frame.
    is_value = call.within_group or call.has_range_offset or (call.distinct and call.frame is None)
    order = (
        it._replace(value=by_value(it.value) if is_value else canonical(it.value, catalog))
        for it in call.order
    )
    args = call.args
    if (call.distinct or call.name in _BY_VALUE) and args and not args[0].is_constant:
        args = (
            canonical(args[0], catalog) if call.name == "count" else by_value(args[0]),
            *args[1:],
        )
    partition = tuple(canonical(key, catalog) for key in call.partition)
    return replace(call, args=args, order=tuple(order), partition=partition)


def _grouped(rows: Aggregate, catalog: Catalog) -> Relation:
    below, columns = rel.extended(rows.input, [canonical(key, catalog) for key in rows.keys])
    keys = dict(zip(rows.keys, columns, strict=True))
    regrouped = rel.regrouped(rows, below, keys)
    values: dict[Column, Expr] = dict(keys)
    calls = list(regrouped.calls)
    for key in rows.keys:
        if catalog.type_of(keys[key]) != catalog.type_of(key):
            calls.append(first := Call("first_value", (key,)).named())
            values[key] = ex.case(ex.postfix("IS NOT NULL", keys[key]), first[0])
    if all(key is column for key, column in keys.items()):
        return rows
    computed = replace(regrouped, calls=tuple(calls))
    return Project(computed, tuple((out, values.get(out, out)) for out in rows.columns))
