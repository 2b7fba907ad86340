"""Replaces the window calls that would put a large input into one task.

DataFusion's window holds a partition in the memory of one task, whereas a join streams it::

    before: SELECT x / sum(x) OVER (PARTITION BY k) FROM t
    after:  SELECT x / total FROM (SELECT k, sum(x) AS total FROM t GROUP BY k) g
            JOIN t ON g.k IS NOT DISTINCT FROM t.k

:mod:`.ranks` replaces global ranks. DataFusion cannot move a condition into these replacements, nor
drop them if they are unused, so this module does both.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call, Calls
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Join, Project, Relation, Window
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.aggregates.percentiles import needs_list
from laminar.query.corrections.rules.conditions import common_keys, conditions_above, is_movable
from laminar.query.corrections.rules.isolation import find_recursions
from laminar.query.corrections.rules.optimizer.volatility import stored
from laminar.query.corrections.rules.sizes import is_large, scanned_table
from laminar.query.corrections.rules.windows import ranks
from laminar.query.corrections.rules.windows.functions import STATISTICS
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
    total_calls = tuple(pair for pair in calls if _is_total(pair[1], catalog))
    other_calls = tuple(pair for pair in calls if pair not in total_calls)
    rank_calls = ranks.global_ranks(other_calls, catalog)
    if rank_calls == other_calls and _keeps_only_top_rows(rank_calls, conditions):
        rank_calls = ()
    if not total_calls and not rank_calls:
        return window

    catalog.faults.add(Fault.ONE_TASK)
    source = rel.filtered(window.input, _key_conditions(window, conditions, catalog))
    if total_calls:
        source = _readable_twice(source, catalog)
    rows = source
    if remaining := tuple(pair for pair in window.calls if pair not in total_calls + rank_calls):
        rows = Window(rows, remaining)
    rows = ranks.append_ranks(rows, rank_calls, catalog)
    rows = _append_totals(rows, source, total_calls)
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


# --- Totals ---


def _is_total(call: Call, catalog: Catalog) -> bool:
    """Whether a call aggregates its whole partition in any order, by keys that a join can match."""
    is_statistic = call.name.startswith(STATISTICS) or needs_list(call, catalog)
    if call.name in catalog.user_functions or not is_statistic:
        return False
    for key_type in map(catalog.type_of, call.partition):
        if pat.is_nested(key_type):
            return False
    if not call.frame:
        return not call.order
    return call.frame.endswith("BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING")


def _readable_twice(rows: Relation, catalog: Catalog) -> Relation:
    """Store ``rows``, unless a second scan of a few Parquet columns costs less than a copy."""
    for below in rel.walk(rows):
        table = scanned_table(below, catalog)
        if (
            not isinstance(below, rel.Source | Project | rel.Filter | rel.Union)
            or (table is not None and not table.is_plain)
            or any(value.has("SUBQUERY", *catalog.user_functions) for value in below.expressions)
        ):
            return stored(rows)
    return rows


def _append_totals(rows: Relation, source: Relation, calls: Calls) -> Relation:
    """Join ``rows``, which extend those of ``source``, with the results of ``calls``."""
    calls_by_keys: dict[tuple[Column, ...], Calls] = defaultdict(tuple)
    for output, call in calls:
        keys = tuple(column for column in source.columns if column in call.partition)
        aggregate = replace(call, order=(), partition=(), frame=None, ignore_nulls=False)
        calls_by_keys[keys] += ((output, aggregate),)
    for keys, aggregates in calls_by_keys.items():
        groups = rel.Aggregate(source, aggregates, keys)
        group_keys = [key.renamed() for key in keys]
        items = (*zip(group_keys, keys, strict=True), *rel.passthrough_items(groups.call_columns))
        rows = Join("inner", Project(groups, items), rows, ex.null_safe_equal(group_keys, keys))
    return rows
