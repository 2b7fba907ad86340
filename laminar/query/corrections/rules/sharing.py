"""Lowers the cost of a CTE or view that a query reads several times.

DataFusion computes such a relation again for each reader, with that reader's filters. Laminar can
store it instead, but then no filter reaches its scans.
"""

from __future__ import annotations

from functools import cache
from typing import Final

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.relations import Aggregate, Filter, Join, Project, Relation
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.conditions import (
    conditions_by_reader,
    depends_on_user_call,
    is_movable,
)
from laminar.query.corrections.rules.isolation import find_recursions
from laminar.query.corrections.rules.optimizer.volatility import find_shared_relations, stored
from laminar.query.corrections.rules.sizes import is_large

READERS_MIN: Final = 3
"""Storing all rows of a join can cost as much as computing them a second time."""


def filter_shared_relations(root: Relation, catalog: Catalog) -> Relation:
    """Keep only the rows of a volatile relation that at least one of its readers needs.

    ::

        before: WITH s AS (…) SELECT * FROM s a, s b WHERE a.month = 1 AND b.month = 2
        after:  WITH s AS (… WHERE month = 1 OR month = 2) SELECT * FROM s a, s b WHERE …
    """
    repeated = {rows for rows, readers in rel.readers_of(root).items() if len(readers) > 1}
    if not repeated - {rel.ONE_ROW}:
        return root
    shared = repeated.intersection(find_shared_relations(root, catalog))
    by_reader = conditions_by_reader(root) if shared else {}

    def can_precede_calls(condition: ex.Expr) -> bool:
        # Within OR, a test of a function's result would keep the other tests above the call.
        if catalog.saves_user_calls and depends_on_user_call(condition, catalog):
            catalog.faults.add(Fault.CALL_ORDER)
            return False
        return is_movable(condition, catalog)

    def add_filter(original: Relation, rows: Relation) -> Relation:
        if original not in shared or isinstance(rows, rel.Stored):
            return rows
        needs = [
            ex.all_of(part for part in conditions if can_precede_calls(part))
            for conditions in by_reader[original]
        ]
        if ex.TRUE in needs:
            return rows
        return Filter(rows, ex.chain("OR", list(dict.fromkeys(needs))))

    return rel.rebuilt(root, add_filter)


def store_repeated_joins(root: Relation, catalog: Catalog) -> Relation:
    """Store a filtered join of large tables if three or more readers only aggregate it."""
    readers = rel.readers_of(root)

    @cache
    def is_unfiltered(rows: Relation) -> bool:
        """Whether all rows are needed, so that DataFusion could push nothing into ``rows``."""
        parents = readers[rows]
        return all(
            not isinstance(parent, Filter | Join) and is_unfiltered(parent) for parent in parents
        )

    def is_aggregated(reader: Relation) -> bool:
        if isinstance(reader, Project) and readers[reader]:
            return all(map(is_aggregated, readers[reader]))
        return isinstance(reader, Aggregate)

    chosen = {
        rows
        for rows in rel.walk(root)
        if len(readers[rows]) >= READERS_MIN and _is_filtered_join(rows, catalog)
        if all(map(is_aggregated, readers[rows]))
        and is_unfiltered(rows)
        and is_large(rows, catalog)
    }
    if not chosen or find_recursions(root):
        return root
    catalog.faults.add(Fault.REPEATED)
    return rel.rebuilt(root, lambda original, rows: stored(rows) if original in chosen else rows)


def _is_filtered_join(rows: Relation, catalog: Catalog) -> bool:
    while isinstance(rows, Project):
        # DataFusion omits a column that no reader uses, but a stored one is always computed.
        if not all(is_movable(value, catalog) for value in rows.expressions):
            return False
        rows = rows.input
    if not isinstance(rows, Filter) or not isinstance(rows.input, Join):
        return False
    return any(len(part.columns) == 1 for part in ex.conjuncts(rows.condition))
