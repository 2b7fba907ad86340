"""Gives a construct that cannot be distributed a query, and thus a stage, of its own.

One task runs that query. The operators above and below it are distributed::

    before: WITH RECURSIVE days AS (...) SELECT sum(x) FROM days JOIN sales USING (day)
    after:  WITH RECURSIVE days AS (...) SELECT day FROM days;  -- kept as the table "shared"
            SELECT sum(x) FROM shared JOIN sales USING (day)
"""

from __future__ import annotations

from laminar.errors import UnsupportedKeyError
from laminar.partition.hashing import check_key_type
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    CallOperator,
    Filter,
    Join,
    Relation,
    Sort,
    Union,
    Window,
)
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.optimizer.volatility import find_recursive_steps, stored
from laminar.query.corrections.rules.sizes import is_large, scanned_table


def isolate_single_tasks(root: Relation, catalog: Catalog) -> Relation:
    """Store the output and the expensive inputs of each part that must run in one task."""
    bottom_up = list(rel.walk(root))
    single = find_recursions(root)
    for rows in bottom_up:
        # The keys of a join may be in the conditions above it, so a chain of joins stays together.
        reads_join = any(isinstance(child, Join) and child in single for child in rows.inputs)
        if _needs_one_task(rows, catalog) or (reads_join and isinstance(rows, Filter | Join)):
            single.add(rows)
    if not single or not any(scanned_table(rows, catalog) for rows in bottom_up):
        return root

    boundaries = {root} & single
    for parent in bottom_up:
        for child in parent.below:
            if parent not in single:
                is_boundary = child in single
            else:
                is_boundary = child not in single and _is_expensive(child, catalog)
            if is_boundary:
                boundaries.add(child)

    def store(original: Relation, rows: Relation) -> Relation:
        return stored(rows) if original in boundaries else rows

    catalog.faults.add(Fault.ONE_TASK)
    return rel.rebuilt(root, store)


def find_recursions(root: Relation) -> set[Relation]:
    """Return the recursive CTEs, their steps, and the operators up to a limit that may end them.

    A recursion without a condition is valid below a ``LIMIT``, but its rows cannot be stored.
    """
    bottom_up = list(rel.walk(root))
    found = find_recursive_steps(bottom_up)
    unlimited: set[Relation] = set()
    for rows in bottom_up:
        if isinstance(rows, Union) and rows.work_table is not None:
            found.add(rows)
            unlimited.add(rows)
        elif not unlimited.isdisjoint(rows.below) and not _reads_all_rows_first(rows):
            if isinstance(rows, Sort) and rows.limit is not None:
                found.add(rows)
            else:
                unlimited.add(rows)
    for rows in reversed(bottom_up):
        if rows in found:
            found.update(unlimited.intersection(rows.below))
    return found


def _reads_all_rows_first(rows: Relation) -> bool:
    if isinstance(rows, Sort):
        return bool(rows.keys)
    return isinstance(rows, Aggregate) and bool(rows.calls)


def _needs_one_task(rows: Relation, catalog: Catalog) -> bool:
    """Whether an operator has a key without a hash, or a ``FILTER`` that serialization loses."""
    keys: list[Expr] = []
    if isinstance(rows, Window):
        for _, call in rows.calls:
            if call.condition != ex.TRUE:
                return True
            keys += call.partition
    elif isinstance(rows, Aggregate):
        keys += rows.keys
    elif isinstance(rows, Join):
        keys += [part.args[0] for part in ex.conjuncts(rows.condition) if part.op == "="]
    return not all(_has_hash(key, catalog) for key in keys)


def _has_hash(key: Expr, catalog: Catalog) -> bool:
    try:
        check_key_type(catalog.type_of(key), "key")
    except UnsupportedKeyError:
        return False
    return True


def _is_expensive(rows: Relation, catalog: Catalog) -> bool:
    """Whether ``rows`` joins, groups or sorts a large table. A plain scan needs no copy."""
    if isinstance(rows, Join):
        return False  # its keys may be in the filter above it
    for below in rel.walk(rows):
        is_heavy = isinstance(below, Join | CallOperator | Sort)
        if is_heavy and any(is_large(child, catalog) for child in below.inputs):
            return True
    return False
