"""Planning of ``map_batches``, on a worker."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from typing import Final

from laminar.batch.planner.row_count import count_rows
from laminar.batch.request.spec import JobSpec
from laminar.compute.batches.slices import REREAD_BYTES, default_slices, equal_slices
from laminar.compute.input_plans import InputPlans
from laminar.compute.plan import ComputePlan, EarlierPlan, InputPlan
from laminar.io.read.plan import estimated_bytes
from laminar.io.schema import pack_schema

COUNTED_SPLITS_MAX: Final = 64
"""One worker counts the splits in turn, and each may take a request."""


def plan_slices(
    spec: JobSpec, reading: InputPlans, batch_rows: int | None, earlier: EarlierPlan | None
) -> ComputePlan:
    """Slice the only input. A resumed run keeps the slices of the ``earlier`` one."""
    ((name, plan),) = reading.plans.items()
    # The function gets plain text, so the size of dictionary indices would say nothing.
    plan = replace(plan, layout=replace(plan.layout, dictionary_columns=()))

    @cache
    def rows_of(number: int) -> int:
        return count_rows(reading.specs[name], plan.layout, [plan.splits[number]])

    if earlier is not None:
        slices = list(earlier.slices)
    elif spec.compute and not spec.compute.choose_partitions:
        slices = equal_slices(list(map(rows_of, range(len(plan.splits)))), spec.partitions)
    else:
        sizes = [estimated_bytes([split], plan.layout) for split in plan.splits]
        if reading.specs[name].reading.where and _is_quick_to_count(sizes):
            # The rows that match may all be in one split.
            counts = list(map(rows_of, range(len(sizes))))
            row_bytes = sum(sizes) / max(1, sum(counts))
            sizes = [rows * row_bytes for rows in counts]
        slices = default_slices(sizes, rows_of, spec.workers, batch_rows or 1)
    schema = pack_schema(reading.for_function(name, reading.schemas()[name]))
    source = InputPlan(name, plan, schema, shuffled=False)
    return ComputePlan("laminar", len(slices), (source,), plan.notes, slices=tuple(slices))


def _is_quick_to_count(sizes: Sequence[float]) -> bool:
    return len(sizes) <= COUNTED_SPLITS_MAX and sum(sizes) <= REREAD_BYTES
