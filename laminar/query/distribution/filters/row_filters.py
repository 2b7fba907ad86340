"""Late materialization: a Parquet scan tests selective conditions before it decodes other columns.

Skipping scattered rows is slower than decoding them, unless few rows pass. The filter or the join
above the scan stays in the plan, so the scan is free to let any row through.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from laminar.query.distribution.estimation.conditions import DEFAULT_SELECTIVITY, selectivity
from laminar.query.distribution.filters.indexes import use_indexes
from laminar.query.distribution.steps import QueryContext
from laminar.query.plan import columns, expressions, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import Column
from laminar.query.plan.fallibility import can_fail
from laminar.query.plan.fields import Kind
from laminar.query.plan.literals import OTHER_TYPE
from laminar.query.plan.operators import Expression, Operator

SELECTIVITY_MAX: Final = 0.03
"""Up to this fraction of passing rows, skipping is faster than decoding."""

WIDE_ROW_BYTES: Final = 200
"""With this much to skip in each row, even a condition of unknown selectivity is worth the risk."""

SCAN_ROWS_MIN: Final = 40_000
"""Planning a test, or one more value of a list, costs as much as it saves on this many rows."""


def offer(query: QueryContext, scan: Operator, conditions: Sequence[Expression]) -> Operator:
    """Let a scan skip the rows that fail ``conditions``, if they are few enough to be worth it."""
    if not conditions or not all(can_test(query, scan, test) for test in conditions):
        return scan
    table = query.pruner.estimate(scan)
    if table.rows < SCAN_ROWS_MIN or selectivity(table, conditions) > SELECTIVITY_MAX:
        return scan
    return scans.with_predicates(scan, [*scans.predicates_of(scan), *conditions])


def can_test(query: QueryContext, scan: Operator, condition: Expression) -> bool:
    """Whether a scan may evaluate ``condition`` on any of its rows."""
    if scan.kind is not Kind.PARQUET_SCAN or scans.limit_of(scan) is not None:
        return False
    types = [column.type for column in columns.file_columns(scan)]
    use = expressions.columns_in(condition)
    if not use.columns or not query.pruner.can_filter_rows(scan, use.names):
        return False
    are_flat = all(types[column.position] != OTHER_TYPE for column in use.columns)
    return are_flat and not can_fail(condition, types)


def test_first(query: QueryContext, scan: Operator, conditions: Sequence[Expression]) -> Operator:
    """Make a scan decode only the rows that meet ``conditions``, and its own predicates."""
    # As one test, because each test makes its own pass. The predicates still skip pages.
    first = expressions.without_statistics(expressions.binary("And", *conditions))
    predicates = [test for test in scans.predicates_of(scan) if can_test(query, scan, test)]
    return scans.with_row_filter(scan, [first, *predicates])


def add_row_filters(query: QueryContext, scan: Operator) -> Operator:
    """Let a scan use its indexes, and late materialization where it may pay off."""
    if scan.kind not in ops.FILE_SCANS:
        return scan
    if not scans.has_row_filter(scan) and (conditions := _choose_conditions(query, scan)):
        scan = test_first(query, scan, conditions)
    return use_indexes(query, scan)


def _choose_conditions(query: QueryContext, scan: Operator) -> list[Expression]:
    """Choose the most selective predicates, as few as make a row filter worthwhile; or none."""
    by_columns: dict[frozenset[Column], list[Expression]] = defaultdict(list)
    for predicate in scans.predicates_of(scan):
        if can_test(query, scan, predicate):
            by_columns[expressions.columns_in(predicate).columns].append(predicate)
    if not by_columns or query.estimate(scan).size_bytes < SCAN_ROWS_MIN * WIDE_ROW_BYTES:
        return []
    table = query.pruner.estimate(scan)
    scanned = scans.scanned_columns(scan)
    row_bytes = sum(
        table.column(position).value_bytes
        for position, column in enumerate(columns.file_columns(scan))
        if column.name in scanned
    )
    chosen: list[Expression] = []
    tested: frozenset[Column] = frozenset()
    for used in sorted(by_columns, key=lambda used: selectivity(table, by_columns[used])):
        chosen += by_columns[used]
        tested |= used
        estimates = [table.column(column.position) for column in tested]
        tested_bytes = sum(estimate.value_bytes for estimate in estimates)
        share = selectivity(table, chosen)
        if not all(estimate.bounds for estimate in estimates):  # the share is only a guess
            share = max(share, DEFAULT_SELECTIVITY)
        if is_worthwhile(share, tested_bytes, row_bytes - tested_bytes):
            return chosen
    return []


def is_worthwhile(passing_share: float, tested_bytes: float, other_bytes: float) -> bool:
    """Whether to test some bytes of each row first, in order to skip the others."""
    if other_bytes >= WIDE_ROW_BYTES:
        return passing_share <= DEFAULT_SELECTIVITY
    return passing_share <= SELECTIVITY_MAX and other_bytes >= 2 * tested_bytes
