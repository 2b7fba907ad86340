"""Finds the exchanges whose rows come from files that are already partitioned by the same key."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from laminar.query.plan import expressions, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.columns import source
from laminar.query.plan.operators import Exchange, Operator, Plan

DEPTH_MAX: Final = 6
"""These operators join the stage above, for which the cutter has left only so much room."""


def scanned_key(exchange: Exchange) -> tuple[Operator, tuple[str, ...]] | None:
    """The scan below a hash exchange, and its columns that are the key, if they are unchanged."""
    plan, columns = exchange.input, [expressions.as_column(key) for key in exchange.keys]
    while columns and isinstance(plan, Operator) and ops.depth(plan) <= DEPTH_MAX:
        columns = [found and found[1] for found in (it and source(plan, it) for it in columns)]
        if None in columns or len(plan.inputs) > 1:
            break
        if plan.kind in ops.FILE_SCANS:
            names = tuple(column.name for column in columns if column)
            is_divisible = scans.leaf_partitions(plan) > 1 and len(set(names)) == len(names)
            return (plan, names) if is_divisible else None
        plan = plan.inputs[0]
    return None


def marked(plan: Plan, is_partitioned: Callable[[Operator, tuple[str, ...]], bool]) -> Plan:
    """``plan``, whose exchanges record the keys by which their scans are partitioned."""
    if isinstance(plan, Operator):
        return plan.over(*(marked(one, is_partitioned) for one in plan.inputs))
    if not isinstance(plan, Exchange):
        return plan
    if (found := scanned_key(plan)) and is_partitioned(*found):
        return replace(plan, stored_key=found[1])
    return replace(plan, input=marked(plan.input, is_partitioned))


def by_partition(plan: Plan, key: tuple[str, ...]) -> Plan:
    """The input of a marked exchange, whose scan then has a partition for each group."""
    if not isinstance(plan, Operator):
        return plan
    if plan.kind in ops.FILE_SCANS:
        return replace(plan, partitioned_by=key)
    *filtering, rows = plan.inputs
    return plan.over(*filtering, by_partition(rows, key))
