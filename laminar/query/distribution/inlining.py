"""Runs a shared query in the stage of its only reader, so that its rows are not stored.

::

    Filter                        Filter
      Scan(shared query 0)   ->     Projection(the columns of the scan)
                                      Window
                                        Sort
                                          Exchange(range)
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

import pyarrow as pa

from laminar.query.distribution.cutting import is_deep
from laminar.query.inputs.store import shared_number
from laminar.query.plan import building, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.operators import Exchange, Operator, Plan


def inline_shared(
    number: int, root: Plan, shared: Mapping[int, Exchange], schema_of: Callable[[Plan], pa.Schema]
) -> tuple[Plan, dict[int, Exchange]]:
    """Return the cut plans without the shared query ``number``, if that has ranked ranges."""
    inlined = shared[number]
    readers = [
        node
        for plan in (root, *shared.values())
        for node in ops.walk_operators(plan, across=True)
        if shared_number(node) == number
    ]
    if len(readers) != 1 or not _can_replace(readers[0], inlined, schema_of):
        return root, dict(shared)
    [scan] = readers
    rows = building.project(inlined.input, scans.output_columns(scan))

    def substitute(plan: Plan) -> Plan:
        if plan is scan:
            return rows
        return ops.with_inputs(plan, list(map(substitute, ops.inputs_of(plan))))

    new_root = substitute(root)
    others = {
        other: replace(exchange, input=substitute(exchange.input))
        for other, exchange in shared.items()
        if other != number
    }
    for plan in (new_root, *others.values()):
        for node in ops.walk(plan, across=True):
            if is_deep(node) and any(below is rows for below in ops.walk(node)):
                return root, dict(shared)
    return new_root, others


def _can_replace(scan: Operator, shared: Exchange, schema_of: Callable[[Plan], pa.Schema]) -> bool:
    exchanges = [node for node in ops.walk(shared.input) if isinstance(node, Exchange)]
    if [exchange.offset_column is None for exchange in exchanges] != [False]:
        return False  # one task ranks all rows, or the query has scalar subqueries of its own
    return scans.limit_of(scan) is None and schema_of(shared.input).types == shared.schema.types
