"""Computes aggregates of different distinct values in one pass, as two groupings.

Each row is repeated with a tag for each set of values. ``SELECT k, count(DISTINCT a),
count(DISTINCT b), sum(x) FROM t GROUP BY k`` becomes::

    SELECT k, count(v) FILTER (tag = 1), count(v) FILTER (tag = 2), max(s) FILTER (tag = 0)
    FROM (SELECT k, tag, CASE tag WHEN 1 THEN a WHEN 2 THEN b END AS v, sum(x) FILTER (tag = 0) AS s
          FROM unnest([0, 1, 2]) AS tags(tag), t GROUP BY k, tag, v)
    GROUP BY k

An exchange divides the inner groups, and they spill.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import replace
from typing import Final, NamedTuple, TypeAlias

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Aggregate, Call, Calls, Join, Project

_BIGINT_DIGITS: Final = 18

_Slot: TypeAlias = tuple[pa.DataType, int]
"""A column of the inner grouping. Values of one type share it, which keeps the rows narrow."""


class Values(NamedTuple):
    """What some aggregates need once: the values of ``columns`` in the rows of a ``FILTER``."""

    columns: tuple[Column, ...]
    condition: Expr


def set_markers(rows: Aggregate) -> Calls:
    """Calls that tell the grouping sets of ``rows`` apart."""
    return tuple(Call("grouping", (key,)).named() for key in rows.keys if rows.sets)


def in_one_pass(
    rows: Aggregate, distinct: Mapping[Values, Calls], plain: Calls, catalog: Catalog
) -> Aggregate:
    """The keys of ``rows``, its :func:`set_markers`, and a new column for each of these calls."""
    tags = _tags(range(0 if plain else 1, len(distinct) + 1))
    [tag] = tags.columns
    slots = {values: _slots(values, calls, catalog) for values, calls in distinct.items()}
    branches: dict[_Slot, list[Expr]] = defaultdict(list)
    excluded: list[Expr] = []
    for number, values in enumerate(distinct, 1):
        for slot, value in slots[values].values():
            branches[slot] += [ex.all_of([_has(tag, number), values.condition]), value]
        if values.condition != ex.TRUE:  # other rows stay without a tag, so that their group does
            fails = ex.postfix("IS NOT TRUE", values.condition)
            excluded += [ex.all_of([_has(tag, number), fails]), ex.NULL]
    kept_tag = ex.case(*excluded, tag) if excluded else tag
    chosen = [ex.case(*pairs) for pairs in branches.values()]
    repeated, added = rel.extended(Join("inner", tags, rows.input), [kept_tag, *chosen])
    slot_columns = dict(zip(branches, added[1:], strict=True))

    markers = set_markers(rows)
    totals = [
        replace(call, condition=ex.all_of([_has(tag, 0), call.condition])).named()
        for _, call in plain
    ]
    inner = rel.aggregated(repeated, [*markers, *totals], [*rows.keys, *added])
    inner = replace(inner, sets=tuple((*keys, *added) for keys in dict.fromkeys(rows.sets)))

    results: list[Call] = []
    for number, (values, calls) in enumerate(distinct.items(), 1):
        moved = {column: slot_columns[slot] for column, (slot, _) in slots[values].items()}
        results += (_on(call, moved, _has(added[0], number)) for _, call in calls)
    results += (Call("max", (total,), condition=_has(added[0], 0)) for total, _ in totals)
    keys = [*rows.keys, *(marker for marker, _ in markers)]
    return rel.aggregated(inner, map(Call.named, results), keys)


def _tags(numbers: range) -> Project:
    """DataFusion has no estimate for ``unnest``, so it never holds the other side in memory."""
    listed = ex.cast(ex.call("make_array", *map(ex.number, numbers)), "List(Int16)")
    return Project(rel.ONE_ROW, ((Column("tag", pa.int16()), ex.call("unnest", listed)),))


def _has(tag: Column, number: int) -> Expr:
    return ex.infix("=", tag, ex.number(number))


def _slots(values: Values, calls: Calls, catalog: Catalog) -> dict[Column, tuple[_Slot, Expr]]:
    """The slot of each column, and its value there."""
    only_counts = all(call.name == "count" for _, call in calls)
    taken: Counter[pa.DataType] = Counter()
    slots = {}
    for column in values.columns:
        value = _as_integer(column, catalog) if only_counts else column
        kind = catalog.type_of(value)
        slots[column] = (kind, taken[kind]), value
        taken[kind] += 1
    return slots


def _as_integer(column: Column, catalog: Catalog) -> Expr:
    """A different BIGINT for each value, if its type allows that: each slot costs time."""
    kind = catalog.type_of(column)
    if pat.is_decimal128(kind) and 0 <= kind.scale <= kind.precision <= _BIGINT_DIGITS:
        return ex.cast(ex.infix("*", column, ex.number(10**kind.scale)), "Int64")
    tests = (pat.is_signed_integer, pat.is_boolean, pat.is_date, pat.is_timestamp)
    return ex.cast(column, "Int64") if any(test(kind) for test in tests) else column


def _on(call: Call, moved: Mapping[Column, Column], condition: Expr) -> Call:
    return replace(call.mapped(lambda value: value.replaced(moved)), condition=condition)
