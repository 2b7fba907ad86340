"""Passes the order of a view, CTE or subquery on to the operators above it that depend on it.

DataFusion drops an inner ``ORDER BY``, so a limit above it returns arbitrary rows. If ``a`` is
1, 2, 3, DataFusion returns 1 instead of 3::

    before: WITH best AS (SELECT a FROM t ORDER BY a DESC) SELECT a FROM best LIMIT 1
    after:  WITH best AS (…) SELECT a FROM best ORDER BY a DESC LIMIT 1

The query's result inherits an inner order in the same way, and so does a call without an order of
its own, such as ``row_number() OVER ()``.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final, NamedTuple

from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call, Key
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column
from laminar.query.corrections.algebra.relations import (
    CallOperator,
    Filter,
    Project,
    Relation,
    Sort,
    Window,
)
from laminar.query.corrections.binding.calls import DEFAULT_FRAME, ORDER_SENSITIVE_AGGREGATES
from laminar.query.corrections.faults import Fault

_ORDER_SENSITIVE_CALLS: Final = (*ORDER_SENSITIVE_AGGREGATES, "row_number", "ntile", "lag", "lead")
_WHOLE_PARTITION: Final = "ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING"


class _InnerOrder(NamedTuple):
    """The order that an operator inherits from a sort below it."""

    keys: tuple[Key, ...]
    path: list[Relation]
    """The operators between the two, all of which preserve the order."""


def inherit_inner_orders(root: Relation, catalog: Catalog, *, has_order_by: bool) -> Relation:
    """Copy the keys of inner sorts to the operators that depend on them; the module has an example.

    ``has_order_by`` tells whether the outermost query has an ``ORDER BY`` of its own.
    """
    if not has_order_by and not isinstance(root, Sort):
        result_sort = Sort(root)  # gets its keys below, as a plain LIMIT does
        if _find_inner_order(result_sort) is not None:
            root = result_sort

    inherited_keys: dict[Relation, tuple[Key, ...]] = {}
    intermediates: set[Relation] = set()
    for consumer in filter(_depends_on_order, rel.walk(root)):
        inner_order = _find_inner_order(consumer)
        if inner_order is not None:
            for relation in [consumer, *inner_order.path]:
                inherited_keys[relation] = inner_order.keys
            intermediates.update(inner_order.path)
    if not inherited_keys:
        return root
    catalog.faults.add(Fault.INNER_ORDER)

    def inherit_order(original: Relation, rows: Relation) -> Relation:
        if original not in inherited_keys:
            return rows
        rows = _apply_keys(rows, inherited_keys[original])
        if original in intermediates:
            return rows  # an operator above still needs the columns of the keys
        return rel.selected(rows, original.columns)

    return rel.rebuilt(root, inherit_order)


def _find_inner_order(consumer: Relation) -> _InnerOrder | None:
    """Search below ``consumer`` for a sort, through the operators that preserve an order."""
    is_limit = isinstance(consumer, Sort) and consumer.drops_rows
    path: list[Relation] = []
    rows = consumer.inputs[0]
    while isinstance(rows, Project | Filter | Window | Sort):
        if isinstance(rows, Project) and rows.unnests and not is_limit:
            return None  # another sort would mix up the elements of each list
        if isinstance(rows, Sort) and rows.keys:
            return _InnerOrder(rows.keys, path)
        path.append(rows)
        rows = rows.input
    return None


def _depends_on_order(rows: Relation) -> bool:
    if isinstance(rows, CallOperator):
        return any(_lacks_order(call) for _, call in rows.calls)
    return isinstance(rows, Sort) and not rows.keys


def _lacks_order(call: Call) -> bool:
    """Whether a call's result depends on the order of the rows, but the call states no order."""
    if call.distinct:
        return False
    if any(not key.value.is_constant for key in call.order):
        return False
    if call.frame is None or call.frame in ("", DEFAULT_FRAME, _WHOLE_PARTITION):
        return call.name in _ORDER_SENSITIVE_CALLS
    is_ranking = call.name.endswith(("rank", "cume_dist"))
    return call.frame.startswith("ROWS") and not is_ranking


def _apply_keys(rows: Relation, keys: tuple[Key, ...]) -> Relation:
    """Make a projection pass the sort keys through, and a limit or call order its rows by them."""
    if isinstance(rows, Project):
        missing_columns = []
        for key in keys:
            if isinstance(key.value, Column) and key.value not in rows.columns:
                missing_columns.append(key.value)
        return replace(rows, items=rows.items + rel.passthrough_items(missing_columns))
    if isinstance(rows, Sort):
        return replace(rows, keys=keys)
    if isinstance(rows, CallOperator):
        calls = tuple((column, _order_call(call, keys)) for column, call in rows.calls)
        return replace(rows, calls=calls)
    return rows


def _order_call(call: Call, keys: tuple[Key, ...]) -> Call:
    if not _lacks_order(call):
        return call
    if call.name in ORDER_SENSITIVE_AGGREGATES and call.frame in ("", DEFAULT_FRAME):
        # Without an order all rows were peers, so the frame was the whole partition.
        call = replace(call, frame=_WHOLE_PARTITION)
    return replace(call, order=keys)
