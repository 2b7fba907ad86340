"""Chooses the number of partitions of a query's hash exchanges, before any size is measured.

Small partitions are coalesced into tasks later, but a large one cannot be divided. Spare partitions
cost little, so the count follows the largest shuffle that the query is expected to have.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

from laminar.batch.exchange.merge_plan import UNMERGED_READERS_MAX
from laminar.batch.request.sizing import PARTITIONS_MAX
from laminar.query.distribution.estimation.plans import Estimator
from laminar.query.inputs.row_groups import RowGroupPruner
from laminar.query.job import QueryPlan
from laminar.query.memory import Memory
from laminar.query.plan import operators as ops
from laminar.query.plan.operators import Exchange
from laminar.query.tasks.groups import CACHED_TASK_BYTES

PARTITIONS_MIN: Final = 16
"""Spare partitions also serve the workers that join later."""

CACHED_PARTITIONS_MAX: Final = 128
"""With more partitions, the smaller pieces cost more than the smaller hash tables save."""


def partition_count(plan: QueryPlan, pruner: RowGroupPruner, memory: Memory, cores: int) -> int:
    """Choose enough partitions that each fits a task's memory, even if no filter removes a row.

    The expected rows get more, so that a sort or an aggregation of one partition does not spill.
    """
    scanned_bytes = plan.scanned_bytes_max(plan.root)
    needed = scanned_bytes / (memory.engine_bytes / 4 / memory.threads)
    task_bytes = max(1, memory.sort_task_bytes)
    if scanned_bytes > PARTITIONS_MIN * min(task_bytes, CACHED_TASK_BYTES):
        expected_bytes = max(_shuffled_bytes(plan, Estimator(pruner.estimate)), default=0)
        unspilled = min(UNMERGED_READERS_MAX, expected_bytes / task_bytes)
        cached = min(CACHED_PARTITIONS_MAX, expected_bytes / CACHED_TASK_BYTES)
        needed = max(needed, unspilled, cached)
    per_core = math.ceil(max(1, needed) / cores)
    return min(PARTITIONS_MAX, max(PARTITIONS_MIN, cores * per_core))


def _shuffled_bytes(plan: QueryPlan, estimate: Estimator) -> Iterator[float]:
    """Estimate the input of each operator that reads hash exchanges.

    The smaller side of a join decides, because it may be broadcast, or filter the other side.
    """
    for root in filter(None, (plan.root, *plan.shared.values())):
        for operator in ops.walk_operators(root, across=True):
            sides = [side for side in operator.inputs if isinstance(side, Exchange) and side.keys]
            if sides and not any(side.is_implied for side in sides):
                yield len(sides) * min(estimate(side).size_bytes for side in sides)
