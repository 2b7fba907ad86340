"""Applies a ``LIMIT`` before a window whose functions look only at earlier rows.

::

    before: SELECT row_number() OVER (ORDER BY t) FROM events ORDER BY t LIMIT 10
    after:  SELECT row_number() OVER (ORDER BY t) FROM (events ORDER BY t LIMIT 10) ORDER BY t …

DataFusion's own rule for this is turned off: see ``engine.SETTINGS``.
"""

from __future__ import annotations

from collections import Counter

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call, Key
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Project, Relation, Sort, Window
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.sizes import is_large, scanned_table
from laminar.query.inputs.profiles import has_sampled_types
from laminar.query.plan.windows import RANKS, TOP_ROWS_MAX


def limit_windows(root: Relation, catalog: Catalog) -> Relation:
    """Keep only the first rows of each large window that is directly below a limit."""
    readers = Counter(child for parent in rel.walk(root) for child in parent.below)

    def limit(rows: Relation, order: list[Key], count: int) -> Relation:
        if readers[rows] > 1:  # all readers must see the same order of ties
            return rows
        if isinstance(rows, Project) and not rows.unnests:
            values: dict[Expr, Expr] = dict(rows.items)
            order = [key._replace(value=key.value.replaced(values)) for key in order]
            limited = limit(rows.input, order, count)
            return rows if limited is rows.input else rows.with_inputs(limited)
        if not isinstance(rows, Window) or rows.outer_references:
            return rows
        keys = _order_of(rows, order, catalog)
        if keys is None or not is_large(rows, catalog):
            return rows
        if _reads_sampled_types(rows, catalog):  # with constant keys, a limit ends the scan
            return rows
        catalog.faults.add(Fault.ONE_TASK)
        return rows.with_inputs(Sort(rows.input, keys, count))

    def limit_input(original: Relation, rows: Relation) -> Relation:
        if isinstance(rows, Sort) and rows.limit and rows.limit + rows.offset <= TOP_ROWS_MAX:
            rows = rows.with_inputs(limit(rows.input, list(rows.keys), rows.limit + rows.offset))
        readers[rows] = readers[original]
        return rows

    has_window = any(isinstance(rows, Window) for rows in readers)
    return rel.rebuilt(root, limit_input) if has_window else root


def _reads_sampled_types(rows: Relation, catalog: Catalog) -> bool:
    return any(
        has_sampled_types(table, [column.name for column in below.columns])
        for below in rel.walk(rows)
        if (table := scanned_table(below, catalog))
    )


def _order_of(window: Window, wanted: list[Key], catalog: Catalog) -> tuple[Key, ...] | None:
    """Return an order whose first rows give the window's first rows in the ``wanted`` order."""
    calls = [call for _, call in window.calls]
    if len({(call.partition, call.order) for call in calls}) != 1:
        return None
    if not all(_looks_only_back(call, catalog) for call in calls):
        return None
    keys = [*map(Key, calls[0].partition), *calls[0].order]
    if not all(isinstance(key.value, Column) for key in keys):
        return None
    ranks = [[Key(ex.signed(column))] for column, call in window.calls if call.name in RANKS]
    is_by_rank = wanted in ranks and not calls[0].partition
    if not keys:  # pages in the order of ``row_number() OVER ()`` need the same numbers each time
        return None if wanted else ()
    return tuple(keys) if is_by_rank or wanted == keys[: len(wanted)] else None


def _looks_only_back(call: Call, catalog: Catalog) -> bool:
    if call.name in catalog.user_functions:
        return False
    if call.name == "lag":  # a negative offset looks ahead
        return all(offset.key.isdecimal() for offset in call.args[1:2])
    if call.name in catalog.windows:
        return call.name in RANKS
    frame = call.frame or ""
    return frame.startswith("ROWS") and "FOLLOWING" not in frame
