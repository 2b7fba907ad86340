"""Avoids the shuffle of rows that are already partitioned by the key.

:func:`is_partitioned_by` recognizes such rows while the query runs. For partitioned files, as in a
bucketed join, :func:`mark_stored_keys` finds the exchanges when the query is planned. The stage
planner then drops them, unless it prefers a broadcast::

    Aggregate(final)                        Aggregate(final)
      Exchange(hash k, stored_key=k)   ->     Aggregate(partial)
        Aggregate(partial)                      Scan(partitioned_by=k)
          Scan
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from laminar.query.plan import columns, expressions, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import PROBE_SIDE, Exchange, Expression, Operator, Plan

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
_CHANGES_PARTITIONS: Final = (Kind.UNION, Kind.COALESCE_PARTITIONS, Kind.SORT_PRESERVING_MERGE)


def scanned_key(exchange: Exchange) -> tuple[Operator, tuple[str, ...]] | None:
    """Return the scan below a hash exchange, and the names of the key's columns in its files.

    Returns None unless the key consists of distinct, unchanged columns of one partitionable scan.
    """
    plan = exchange.input
    keys: Sequence[Expression] = exchange.keys
    if not keys or ops.depth(plan) > DEPTH_MAX:
        return None
    while isinstance(plan, Operator) and plan.kind in _KEEPS_PARTITIONS:
        keys = columns.trace(plan, 0, keys)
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


def is_partitioned_by(plan: Plan, keys: Sequence[Expression]) -> bool:
    """Whether each row of ``plan`` is where a hash exchange by ``keys`` would put it."""
    if expressions.UNKNOWN in keys:
        return False
    if not isinstance(plan, Operator):
        return plan.distribution == "hash" and columns.trace(plan, 0, plan.keys) == list(keys)
    if plan.kind in ops.FILE_SCANS:
        sources = map(expressions.as_column, columns.trace(plan, 0, keys))
        return tuple(source and source.name for source in sources) == plan.partitioned_by
    if plan.kind in _CHANGES_PARTITIONS:
        return False
    shares_build_side = plan.kind in ops.JOINS and not properties.is_partitioned_join(plan)
    indexes = [PROBE_SIDE] if shares_build_side else range(len(plan.inputs))
    return any(
        is_partitioned_by(plan.inputs[index], columns.trace(plan, index, keys)) for index in indexes
    )
