"""Planning of ``map_partitions``: the partition count, and how each input gets to the workers."""

from __future__ import annotations

import math
from contextlib import closing
from typing import Final

import pyarrow as pa

from laminar.batch.planner.input_cache import InputCache
from laminar.batch.planner.inputs import Partitioning, detect_partitioning
from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.sizing import PARTITIONS_MAX
from laminar.batch.request.spec import JobSpec
from laminar.compute.batches.planning import plan_slices
from laminar.compute.function import BatchFunction, PackedFunction, Query
from laminar.compute.input_plans import InputPlans
from laminar.compute.key_types import aligned
from laminar.compute.plan import ComputePlan, EarlierPlan, InputPlan
from laminar.compute.unshared_categories import Categories, sample_categories
from laminar.errors import UnsupportedKeyError
from laminar.io.memory_budget import MIB
from laminar.io.read.plan import Plan, estimated_bytes
from laminar.io.schema import pack_schema, selected

PARTITIONS_IN_MEMORY: Final = 8
"""This many partitions must fit the memory limit: an engine needs a multiple of its input."""

PARTITION_BYTES_MAX: Final = 64 * MIB

OVERPARTITIONED_MAX: Final = 4
"""A small input is read in place if it has up to this multiple of the default partition count."""


def plan_compute(
    spec: JobSpec,
    packed: PackedFunction,
    cache: InputCache,
    *,
    cautious: bool = False,
    earlier: EarlierPlan | None = None,
) -> ComputePlan:
    """Plan every input; if ``cautious``, conclude nothing from samples.

    Raises what :func:`~laminar.batch.planner.planning.make_plan` raises.
    """
    reading = InputPlans(spec, cache, cautious=cautious, earlier=earlier)
    keys = reading.keys
    function = packed.load()  # fail before the shuffle if it does not load
    if isinstance(function, BatchFunction):
        reading.check_text_uses(function, {})
        return plan_slices(spec, reading, function.batch_rows, earlier)
    if isinstance(function, Query):
        from laminar.compute import query_plan  # DuckDB is slow to import

        reading.fit_query(function)
    specs, plans, stored = reading.specs, reading.plans, reading.schemas()
    try:
        schemas = aligned(stored, keys)
    except UnsupportedKeyError:  # the types of an input without rows are often guesses
        empty = [name for name in keys if _is_empty(specs[name], plans[name])]
        schemas = aligned(stored, keys, empty)
    schemas = {name: reading.for_function(name, schema) for name, schema in schemas.items()}
    reading.check_text_uses(function, schemas)
    query = query_plan.plan_query(function, spec, schemas) if isinstance(function, Query) else None

    if earlier is not None:
        chosen = (earlier.hash, earlier.partitions)
        existing = dict.fromkeys(earlier.in_place.intersection(keys), chosen)
    else:
        sizes = {name: estimated_bytes(plans[name].splits, plans[name].layout) for name in keys}
        existing = {} if cautious else _existing_partitionings(reading, stored, schemas, sizes)
        chosen = _choose(spec, sizes, existing)

    inputs, notes = [], []
    for name, plan in plans.items():
        in_place = existing.get(name) == chosen
        shuffled = name in keys and not in_place
        schema = pack_schema(schemas[name])
        differing, unshared = Categories()
        if shuffled:
            differing, unshared = sample_categories(specs[name], plan, stored[name])
        inputs.append(InputPlan(name, plan, schema, shuffled, reading.needed.get(name), unshared))
        notes += [f"input {name!r}: {note}" for note in plan.notes]
        if query is None:
            notes += [
                f"input {name!r}: column {column!r} has categories that differ within the input, "
                "so its codes differ between partitions, and unused categories may be dropped"
                for column in differing
            ]
        if in_place:
            notes.append(f"input {name!r} is already partitioned by its key and is not shuffled")
        for old, new in zip(stored[name], schemas[name], strict=True):
            if old != new:
                change = f"key {old.name!r} is cast from {old.type} to {new.type}"
                notes.append(f"input {name!r}: {change}")
    return ComputePlan(*chosen, tuple(inputs), tuple(notes), query)


def default_partitions(size_bytes: float, workers: int, memory_limit_bytes: int) -> int:
    """A multiple of ``workers`` for which a partition is a small share of the memory limit."""
    target = min(PARTITION_BYTES_MAX, memory_limit_bytes // PARTITIONS_IN_MEMORY)
    return min(PARTITIONS_MAX, workers * max(1, math.ceil(size_bytes / target / workers)))


def _is_empty(spec: JobSpec, plan: Plan) -> bool:
    with closing(SplitReader(spec, plan.layout, spec.by)) as reader:
        return not any(len(batch) for split in plan.splits for batch in reader.batches(split))


def _existing_partitionings(
    reading: InputPlans,
    stored: dict[str, pa.Schema],
    schemas: dict[str, pa.Schema],
    sizes: dict[str, float],
) -> dict[str, Partitioning]:
    """The partitioning of each input that could be read in place, the largest input first."""
    key_types = {tuple(selected(schemas[name], by).types) for name, by in reading.keys.items()}
    existing = {}
    for name in sorted(sizes, key=lambda name: -sizes[name]):
        if schemas[name] != stored[name]:
            continue
        found = detect_partitioning(reading.specs[name], reading.plans[name], reading.files[name])
        if found and (found[0] == "laminar" or len(key_types) == 1):
            existing[name] = found
    return existing


def _choose(
    spec: JobSpec, sizes: dict[str, float], existing: dict[str, Partitioning]
) -> Partitioning:
    """The first existing partitioning that suits the job, or a new one."""
    if spec.compute and not spec.compute.choose_partitions:
        matching = (candidate for candidate in existing.values() if candidate[1] == spec.partitions)
        return next(matching, ("laminar", spec.partitions))
    total = sum(sizes.values())
    count = default_partitions(total, spec.workers, spec.memory_limit_bytes)
    for candidate in existing.values():
        _, partitions = candidate
        in_place_bytes = sum(sizes[name] for name in existing if existing[name] == candidate)
        # Partitions of an unusual size must save most of the shuffle.
        is_usual = count <= partitions <= OVERPARTITIONED_MAX * count
        is_enough = partitions > max(1, total / spec.memory_limit_bytes)
        if is_enough and (is_usual or 2 * in_place_bytes >= total):
            return candidate
    return "laminar", count
