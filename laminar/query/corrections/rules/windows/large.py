"""Chooses the window calls that would put a large input into one task, and replaces them.

:mod:`.totals` and :mod:`.ranks` build the replacements. DataFusion cannot move a condition into
those, nor drop them if they are unused, so this module does both.
"""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Calls
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Project, Relation, Window
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.aggregates.percentiles import needs_list
from laminar.query.corrections.rules.conditions import common_keys, conditions_above, is_movable
from laminar.query.corrections.rules.isolation import find_recursions
from laminar.query.corrections.rules.sizes import is_large
from laminar.query.corrections.rules.windows import ranks, totals
from laminar.query.plan.windows import RANKS, TOP_ROWS_MAX


def distribute_large_windows(root: Relation, catalog: Catalog) -> Relation:
    """Replace aggregates over whole partitions, and global ranks, where the input is large."""

    def is_costly(rows: Window) -> bool:  # a window would repeat a list for each of its values
        return is_large(rows, catalog) or any(needs_list(call, catalog) for _, call in rows.calls)

    windows = [rows for rows in rel.walk(root) if isinstance(rows, Window)]
    large = {rows for rows in windows if not rows.outer_references and is_costly(rows)}
    if not large:
        return root
    large -= find_recursions(root)
    conditions = conditions_above(root)
    used = _used_columns(root)

    def distribute(original: Relation, rows: Relation) -> Relation:
        if original not in large or not isinstance(rows, Window):
            return rows
        return _distribute(rows, conditions[original], used, catalog)

    return rel.rebuilt(root, distribute)


def _distribute(
    window: Window, conditions: Sequence[Expr], used: set[Column], catalog: Catalog
) -> Relation:
    calls = tuple((column, call) for column, call in window.calls if column in used)
    total_calls = tuple(pair for pair in calls if totals.is_total(pair[1], catalog))
    other_calls = tuple(pair for pair in calls if pair not in total_calls)
    rank_calls = ranks.global_ranks(other_calls, catalog)
    if rank_calls == other_calls and _keeps_only_top_rows(rank_calls, conditions):
        rank_calls = ()
    if not total_calls and not rank_calls:
        return window

    catalog.faults.add(Fault.ONE_TASK)
    source = rel.filtered(window.input, _key_conditions(window, conditions, catalog))
    if total_calls:
        source = totals.readable_twice(source, catalog)
    rows = source
    if remaining := tuple(pair for pair in window.calls if pair not in total_calls + rank_calls):
        rows = Window(rows, remaining)
    rows = ranks.append_ranks(rows, rank_calls, catalog)
    rows = totals.append_totals(rows, source, total_calls)
    return rel.selected(rows, window.columns)


def _keeps_only_top_rows(calls: Calls, conditions: Sequence[Expr]) -> bool:
    """Whether a condition such as ``rank <= 10`` lets the tasks drop most rows early."""
    if not all(call.name in RANKS and call.order == calls[0][1].order for _, call in calls):
        return False
    results = [ex.signed(column) for column, _ in calls]
    for condition in conditions:
        if condition.op in ("<", "<=", "=") and condition.args[0] in results:
            limit = condition.args[1].key
            if limit.isdecimal() and int(limit) <= TOP_ROWS_MAX:
                return True
    return False


def _key_conditions(window: Window, conditions: Sequence[Expr], catalog: Catalog) -> list[Expr]:
    """Return the conditions that keep or drop whole partitions, and so can precede the window."""
    keys = set()
    for key in common_keys(window):
        key_type = catalog.type_of(key)
        # A condition could tell equal keys apart, such as 0.0 and -0.0.
        if not (pat.is_floating(key_type) or pat.is_interval(key_type)):
            keys.add(key)
    return [part for part in conditions if part.columns <= keys and is_movable(part, catalog)]


def _used_columns(root: Relation) -> set[Column]:
    """Return the columns that the query's result may depend on."""
    used = set(root.columns)
    for rows in reversed(list(rel.walk(root))):
        values = rows.expressions
        if isinstance(rows, Project) and not rows.unnests:
            values = [value for column, value in rows.items if column in used]
        used |= ex.columns_in(values)
        for subquery in rows.below[len(rows.inputs) :]:
            used.update(subquery.columns)
    return used
