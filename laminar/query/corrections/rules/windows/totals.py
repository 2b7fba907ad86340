"""Computes an aggregate over a whole window partition with a grouping and a join.

DataFusion's window holds the partition in the memory of one task, whereas a join streams it::

    before: SELECT x / sum(x) OVER (PARTITION BY k) FROM t
    after:  SELECT x / total FROM (SELECT k, sum(x) AS total FROM t GROUP BY k) g
            JOIN t ON g.k IS NOT DISTINCT FROM t.k
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace

import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call, Calls
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    Filter,
    Join,
    Project,
    Relation,
    Source,
    Union,
)
from laminar.query.corrections.rules.aggregates.percentiles import needs_list
from laminar.query.corrections.rules.optimizer.volatility import stored
from laminar.query.corrections.rules.sizes import scanned_table
from laminar.query.corrections.rules.windows.functions import STATISTICS


def is_total(call: Call, catalog: Catalog) -> bool:
    """Whether a call aggregates its whole partition in any order, by keys that a join can match."""
    is_statistic = call.name.startswith(STATISTICS) or needs_list(call, catalog)
    if call.name in catalog.user_functions or not is_statistic:
        return False
    for key_type in map(catalog.type_of, call.partition):
        if pat.is_nested(key_type) or pat.is_dictionary(key_type):
            return False
    if not call.frame:
        return not call.order
    return call.frame.endswith("BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING")


def readable_twice(rows: Relation, catalog: Catalog) -> Relation:
    """Store ``rows``, unless a second scan of a few Parquet columns costs less than a copy."""
    for below in rel.walk(rows):
        table = scanned_table(below, catalog)
        if (
            not isinstance(below, Source | Project | Filter | Union)
            or (table is not None and not table.is_plain)
            or any(value.has("SUBQUERY", *catalog.user_functions) for value in below.expressions)
        ):
            return stored(rows)
    return rows


def append_totals(rows: Relation, source: Relation, calls: Calls) -> Relation:
    """Join ``rows``, which extend those of ``source``, with the results of ``calls``."""
    calls_by_keys: dict[tuple[Column, ...], Calls] = defaultdict(tuple)
    for output, call in calls:
        keys = tuple(column for column in source.columns if column in call.partition)
        aggregate = replace(call, order=(), partition=(), frame=None, ignore_nulls=False)
        calls_by_keys[keys] += ((output, aggregate),)
    for keys, aggregates in calls_by_keys.items():
        groups = Aggregate(source, aggregates, keys)
        group_keys = [key.renamed() for key in keys]
        items = (*zip(group_keys, keys, strict=True), *rel.passthrough_items(groups.call_columns))
        rows = Join("inner", Project(groups, items), rows, ex.null_safe_equal(group_keys, keys))
    return rows
