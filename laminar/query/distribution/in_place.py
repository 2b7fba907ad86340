"""Avoids the shuffle of files that are already partitioned by the key, as in a bucketed join.

:func:`mark_stored_keys` finds such exchanges when the query is planned. The stage planner then
drops them, unless it prefers a broadcast::

    Aggregate(final)                        Aggregate(final)
      Exchange(hash k, stored_key=k)   ->     Aggregate(partial)
        Aggregate(partial)                      Scan(partitioned_by=k)
          Scan
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from laminar.query.plan import expressions, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.columns import trace
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import Exchange, Expression, Operator, Plan

DEPTH_MAX: Final = 6
"""The most levels of operators below an exchange that is dropped. These operators join the stage
above, in which ``cutting`` has left only a margin."""

_KEEPS_PARTITIONS: Final = (
    Kind.PROJECTION,
    Kind.FILTER,
    Kind.COOPERATIVE,
    Kind.AGGREGATE,
    *ops.FILE_SCANS,
)


def scanned_key(exchange: Exchange) -> tuple[Operator, tuple[str, ...]] | None:
    """Return the scan below a hash exchange, and the names of the key's columns in its files.

    Returns None unless the key consists of distinct, unchanged columns of one partitionable scan.
    """
    plan = exchange.input
    keys: Sequence[Expression] = exchange.keys
    if not keys or ops.depth(plan) > DEPTH_MAX:
        return None
    while isinstance(plan, Operator) and plan.kind in _KEEPS_PARTITIONS:
        keys = trace(plan, 0, keys)
        if plan.kind in ops.FILE_SCANS:
            names = tuple(column.name for column in filter(None, map(expressions.as_column, keys)))
            if scans.leaf_partitions(plan) > 1 and len(set(names)) == len(keys):
                return plan, names
            return None
        plan = plan.inputs[0]
    return None


def mark_stored_keys(
    plan: Plan, is_partitioned: Callable[[Operator, tuple[str, ...]], bool]
) -> Plan:
    """Set ``stored_key`` on each exchange for whose scan and key ``is_partitioned`` is true."""
    if isinstance(plan, Exchange) and (scan_and_key := scanned_key(plan)) is not None:
        scan, key = scan_and_key
        if is_partitioned(scan, key):
            return replace(plan, stored_key=key)
    inputs = [mark_stored_keys(child, is_partitioned) for child in ops.inputs_of(plan)]
    return ops.with_inputs(plan, inputs)


def scan_by_partition(plan: Plan, key: tuple[str, ...]) -> Plan:
    """Make the scan in the input of a marked exchange read its files by stored partition."""
    if not isinstance(plan, Operator):
        return plan
    if plan.kind in ops.FILE_SCANS:
        return replace(plan, partitioned_by=key)
    return plan.with_inputs(scan_by_partition(plan.inputs[0], key))
