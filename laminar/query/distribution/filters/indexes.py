"""Lets a Parquet scan skip rows by page indexes and Bloom filters, where that is known to be safe.

DataFusion uses no statistics unless this module permits it. It permits a comparison of a column
with literals, and ``IS NOT NULL``, if the column's type has no NaN and the files come from a tested
writer. ``tests/query/filters/test_incomplete_statistics.py`` must cover whatever is added.
"""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa

from laminar.io.read.where.bounds import is_ordered
from laminar.query.distribution.steps import QueryContext
from laminar.query.plan import columns, expressions, scans
from laminar.query.plan.expressions import Parsed
from laminar.query.plan.fields import Node
from laminar.query.plan.operators import Expression, Operator


def use_indexes(query: QueryContext, scan: Operator) -> Operator:
    """Turn on the indexes of a finished scan, and hide all but its safe predicates from them."""
    predicates = scans.predicates_of(scan)
    if not predicates or not query.pruner.has_trusted_indexes(scan):
        return scan
    types = [column.type for column in columns.file_columns(scan)]
    safe = [predicate for predicate in predicates if _is_safe(predicate, types)]
    if not safe:
        return scan
    if not scans.has_row_filter(scan):
        return scans.with_indexes(scan, safe)
    tests = [test if test in safe else expressions.without_statistics(test) for test in predicates]
    return scans.with_indexes(scan, tests)


def has_only_safe_predicates(scan: Operator) -> bool:
    """Whether DataFusion may also test the predicates of a scan on the bounds of row groups."""
    types = [column.type for column in columns.file_columns(scan)]
    return all(_is_safe(predicate, types) for predicate in scans.predicates_of(scan))


def _is_safe(condition: Expression, types: Sequence[pa.DataType]) -> bool:
    parsed = Parsed.of(condition)
    if parsed.operator in ("And", "Or"):
        return all(_is_safe(operand, types) for operand in parsed.operands)
    is_list = parsed.node is Node.IN_LIST and not parsed.is_negated
    is_not_null = parsed.node is Node.IS_NOT_NULL  # right even if a null count is taken for zero
    if not (is_list or is_not_null) and parsed.operator not in expressions.MIRRORED:
        return False
    values = parsed.children  # without the literals
    return len(values) == 1 and _has_safe_bounds(values[0], types)


def _has_safe_bounds(value: Expression, types: Sequence[pa.DataType]) -> bool:
    """Whether ``value`` is a column whose type is ordered, or an integer column with a cast."""
    parsed = Parsed.of(value)
    is_cast = parsed.node is Node.CAST
    column = expressions.as_column(parsed.operands[0] if is_cast else value)
    if column is None or column.position >= len(types):  # not stored in the files
        return False
    stored_type = types[column.position]
    if is_cast:
        return pa.types.is_integer(stored_type) and pa.types.is_integer(parsed.target_type)
    return is_ordered(stored_type)
