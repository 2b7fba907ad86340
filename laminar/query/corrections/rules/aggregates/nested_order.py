"""Lets aggregates order values that only DataFusion's sort can compare, such as matrices."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.nested import children, is_list, storage
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import RUNNING_ROWS, Call, Key
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Aggregate, CallOperator, Relation
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import unknown

_DISTINCT_ON: Final = re.compile(r"\bdistinct\s+on\b")


def order_by_ranks(rows: Relation, catalog: Catalog) -> Relation:
    """Compare the ranks of nested values, instead of the values.

    DataFusion's aggregates cannot compare a list within a struct, or anything nested within a list.
    They fail, or ``max`` returns any of the values::

        before: array_agg(x ORDER BY v)
        after:  array_agg(x ORDER BY r)      -- r is dense_rank() OVER (ORDER BY v)

        before: max(v)
        after:  max(struct(n, v))['c1']      -- n is row_number() OVER (ORDER BY v)
    """
    if not isinstance(rows, CallOperator):
        return rows
    below = rows.input
    has_sets = isinstance(rows, Aggregate) and bool(rows.sets)
    groups = rows.keys if isinstance(rows, Aggregate) and not has_sets else ()

    def needs_rank(value: Expr) -> bool:
        return isinstance(value, Column) and not _is_comparable(catalog.type_of(value))

    def rank(function: str, key: Key, call: Call) -> Column:
        nonlocal below
        partition = call.partition or groups
        ranking = Call(function, order=(key,), partition=partition, frame=RUNNING_ROWS)
        below = rel.Window(below, (ranking.with_result_column(),))
        return below.columns[-1]

    calls = []
    results: dict[Column, Expr] = {}
    for output, call in rows.calls:
        if call.name == "row_number" and any(map(needs_rank, call.expression.args)):
            catalog.faults.add(Fault.AGGREGATE)  # DataFusion runs DISTINCT ON as an aggregate
        if call.name in catalog.user_functions or (has_sets and call.distinct and call.order):
            calls.append((output, call))
        elif call.name in ("min", "max") and len(call.args) == 1 and needs_rank(call.args[0]):
            [value] = call.args
            numbered = ex.call("struct", rank("row_number", Key(value), call), value)
            candidate = ex.unless_null([value], numbered)
            best, numbered_call = replace(call, args=(candidate,)).with_result_column()
            calls.append((best, numbered_call))
            results[output] = ex.unless_null([best], ex.call("get_field", best, ex.string("c1")))
        elif call.frame is None and any(needs_rank(key.value) for key in call.order):
            order = []
            for key in call.order:
                order.append(Key(rank("dense_rank", key, call)) if needs_rank(key.value) else key)
            ranked_call = replace(call, order=tuple(order))
            if call.distinct:  # DataFusion orders distinct values only by themselves
                below, copy = rel.append_row_number(below, (*groups, call.args[0], call.condition))
                is_first = ex.all_of([call.condition, ex.infix("=", copy, ex.number(1))])
                ranked_call = replace(ranked_call, distinct=False, condition=is_first)
            calls.append((output, ranked_call))
        else:
            calls.append((output, call))
    if below is rows.input:
        return rows
    catalog.faults.add(Fault.AGGREGATE)
    return rel.projected(rel.with_calls(rows.with_inputs(below), calls), rows.columns, results)


def order_first_lists(rows: Relation, catalog: Catalog) -> Relation:
    """Give ``first_value`` of a list an order, without which many groups run out of memory.

    ::

        before: SELECT first_value(v) FROM t GROUP BY id
        after:  SELECT first_value(v ORDER BY unknown(0)) FROM t GROUP BY id
    """

    def has_lists(value: Expr) -> bool:
        return is_list(storage(catalog.type_of(value)))

    if isinstance(rows, rel.Window) and _DISTINCT_ON.search(catalog.text):
        if any(map(has_lists, rows.input.columns)):
            catalog.faults.add(Fault.AGGREGATE)  # DataFusion runs DISTINCT ON as first_value
        return rows
    if not isinstance(rows, Aggregate) or not rows.keys or "first_value" in catalog.user_functions:
        return rows
    ordered = {
        output: replace(call, order=(Key(unknown(ex.number(0))),))
        for output, call in rows.calls
        if call.name == "first_value" and not (call.order or call.distinct)
        if any(map(has_lists, call.args))
    }
    if not ordered:
        return rows
    catalog.faults.add(Fault.AGGREGATE)
    return rel.with_calls(rows, (dict(rows.calls) | ordered).items())


def _is_comparable(data_type: pa.DataType, *, is_field: bool = False) -> bool:
    data_type = storage(data_type)
    child_types = [storage(child.type) for child in children(data_type).values()]
    if pat.is_struct(data_type):
        return all(_is_comparable(child, is_field=True) for child in child_types)
    if not child_types or pat.is_map(data_type):
        return True
    return not is_field and not any(map(pat.is_nested, child_types))
