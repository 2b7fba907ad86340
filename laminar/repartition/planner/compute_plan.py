"""Planning of ``map_partitions``: the partition count, and how each input gets to the workers."""

from __future__ import annotations

import math
from contextlib import closing
from dataclasses import replace
from itertools import chain
from typing import Final

import pyarrow as pa

from laminar.errors import ConfigError, InputError, UnsupportedKeyError
from laminar.io.memory_budget import MIB
from laminar.io.naming import hash_of, partition_of
from laminar.io.read.discovery import find_sources
from laminar.io.read.inspection import check_report_path
from laminar.io.read.plan import Plan, estimated_bytes
from laminar.io.read.sources import Kinds
from laminar.io.schema import pack_schema, physical_schema, selected, unpack_schema
from laminar.partition.hash_names import HashName
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.repartition.function import Query
from laminar.repartition.planner.key_types import aligned
from laminar.repartition.planner.overlap import check_apart
from laminar.repartition.planner.planning import make_plan
from laminar.repartition.planner.replacing import replacement_notes
from laminar.repartition.planner.split_reader import SplitReader
from laminar.repartition.protocol import ComputePlan, InputPlan, Planned
from laminar.repartition.sizing import PARTITIONS_MAX
from laminar.repartition.spec import Compute, JobSpec

PARTITIONS_IN_MEMORY: Final = 8
"""This many partitions must fit the memory limit: an engine needs a multiple of its input."""

PARTITION_BYTES_MAX: Final = 64 * MIB

SAMPLED_SPLITS: Final = 8

OVERPARTITIONED_MAX: Final = 4
"""A small input is read in place if it has up to this multiple of the default partition count."""

Partitioning = tuple[HashName, int]


def plan_compute(spec: JobSpec, compute: Compute, *, cautious: bool = False) -> Planned:
    """Plan every input; if ``cautious``, conclude nothing from samples.

    Raises what :func:`~laminar.repartition.planner.planning.make_plan` raises.
    """
    specs = spec.input_specs
    files = input_files(spec, specs)
    plans = {name: plan_input(name, one, cautious) for name, one in specs.items()}
    function = compute.function.load()  # fail before the shuffle if it does not load
    needed: dict[str, tuple[str, ...]] = {}
    if isinstance(function, Query):
        from laminar.repartition.planner import query_plan  # DuckDB is slow to import

        needed = query_plan.needed_columns(function, spec, _stored_schemas(specs, plans))
        for name, columns in needed.items():
            specs[name] = with_select(specs[name], columns)
            plans[name] = plan_input(name, specs[name], cautious)
    stored = _stored_schemas(specs, plans)
    keys = {name: one.by for name, one in specs.items() if one.by}
    try:
        schemas = aligned(stored, keys)
    except UnsupportedKeyError:  # the types of an input without rows are often guesses
        schemas = aligned(stored, keys, [it for it in keys if _is_empty(specs[it], plans[it])])
    query = query_plan.plan_query(function, spec, schemas) if isinstance(function, Query) else None

    sizes = {name: estimated_bytes(plans[name].splits, plans[name].layout) for name in keys}
    existing = {
        name: found
        for name in sorted(keys, key=lambda name: -sizes[name])
        if not cautious and schemas[name] == stored[name]
        if (found := _partitioning(specs[name], plans[name], files[name]))
    }
    key_types = {tuple(selected(schemas[name], by).types) for name, by in keys.items()}
    usable = {
        name: it for name, it in existing.items() if it[0] == "laminar" or len(key_types) == 1
    }
    chosen = _choose(spec, compute, sizes, usable)

    inputs, notes = [], []
    for name, plan in plans.items():
        in_place = existing.get(name) == chosen
        shuffled = name in keys and not in_place
        schema = pack_schema(schemas[name])
        inputs.append(InputPlan(plan.layout, plan.splits, schema, shuffled, needed.get(name)))
        notes += [f"input {name!r}: {note}" for note in plan.notes]
        if in_place:
            notes.append(f"input {name!r} is already partitioned by its key and is not shuffled")
        notes += [
            f"input {name!r}: key {old.name!r} is cast from {old.type} to {new.type}"
            for old, new in zip(stored[name], schemas[name], strict=True)
            if old != new
        ]
    moved = [plan for plan, one in zip(plans.values(), inputs, strict=True) if one.shuffled]
    rows = [plan.rows for plan in moved if plan.rows is not None]
    totals = Plan(
        layout=max((one.layout for one in inputs), key=lambda it: (-it.readers, it.unit_bytes)),
        splits=(),
        files=sum(plan.files for plan in plans.values()),
        rows=sum(rows) if len(rows) == len(moved) else None,
        size_bytes=sum(plan.size_bytes for plan in moved),
        notes=(*notes, *replacement_notes(spec, chain(*files.values()))),
    )
    return Planned(totals, ComputePlan(*chosen, tuple(inputs), query))


def with_select(spec: JobSpec, columns: tuple[str, ...] | None) -> JobSpec:
    """The spec of an input that reads only ``columns``, if there are any."""
    return replace(spec, reading=replace(spec.reading, select=columns)) if columns else spec


def default_partitions(size_bytes: float, workers: int, memory_limit_bytes: int) -> int:
    """A multiple of ``workers`` for which a partition is a small share of the memory limit."""
    target = min(PARTITION_BYTES_MAX, memory_limit_bytes // PARTITIONS_IN_MEMORY)
    return min(PARTITIONS_MAX, workers * max(1, math.ceil(size_bytes / target / workers)))


def input_files(spec: JobSpec, specs: dict[str, JobSpec]) -> dict[str, list[str]]:
    """List the files of each input, and refuse a job that would overwrite any of them."""
    # Not from the splits: files that are empty or filtered out have none.
    files = {
        name: [source.name for source in find_sources(one.inputs, Kinds(one.reading.format))]
        for name, one in specs.items()
    }
    every_file = [file for names in files.values() for file in names]
    check_apart(spec, every_file)
    for report in filter(None, (one.reading.bad_rows for one in specs.values())):
        check_report_path(report, (*spec.inputs, *every_file))
        check_apart(replace(spec, reading=replace(spec.reading, bad_rows=report)), ())
    return files


def plan_input(name: str, spec: JobSpec, cautious: bool) -> Plan:
    """Plan one input; errors name it."""
    try:
        return make_plan(spec, whole_csv=cautious)
    except (InputError, ConfigError, UnsupportedKeyError) as error:
        raise type(error)(f"input {name!r}: {error}") from error


def _stored_schemas(specs: dict[str, JobSpec], plans: dict[str, Plan]) -> dict[str, pa.Schema]:
    return {
        name: physical_schema(
            selected(unpack_schema(plan.layout.schema), specs[name].reading.select), ()
        )
        for name, plan in plans.items()
    }


def _is_empty(spec: JobSpec, plan: Plan) -> bool:
    with closing(SplitReader(spec, plan.layout, spec.by)) as reader:
        return not any(len(batch) for split in plan.splits for batch in reader.batches(split))


def _choose(
    spec: JobSpec, compute: Compute, sizes: dict[str, float], existing: dict[str, Partitioning]
) -> Partitioning:
    """The first existing partitioning that suits the job, or a new one."""
    if not compute.choose_partitions:
        matching = (one for one in existing.values() if one[1] == spec.partitions)
        return next(matching, ("laminar", spec.partitions))
    total = sum(sizes.values())
    count = default_partitions(total, spec.workers, spec.memory_limit_bytes)
    for one in existing.values():
        in_place = sum(sizes[name] for name, other in existing.items() if other == one)
        # Partitions of an unusual size must save most of the shuffle.
        usual = count <= one[1] <= OVERPARTITIONED_MAX * count
        if one[1] > max(1, total / spec.memory_limit_bytes) and (usual or 2 * in_place >= total):
            return one
    return "laminar", count


def _partitioning(spec: JobSpec, plan: Plan, files: list[str]) -> Partitioning | None:
    """How the input is partitioned by its key, judging by file names and a sample of rows.

    Workers verify every row before they rely on it.
    """
    if not plan.splits or any(partition_of(split.source) is None for split in plan.splits):
        return None
    count = 1 + max(partition_of(file) or 0 for file in files)
    name = hash_of(plan.splits[0].source)
    with closing(SplitReader(spec, plan.layout, spec.by)) as reader:
        try:
            partitioner = HashPartitioner(spec.by, ["all"], count, hash=name)
            partitioner.check(reader.schema)
        except (ConfigError, UnsupportedKeyError):
            return None  # that hash cannot have been applied to this key
        for split in plan.splits[:: math.ceil(len(plan.splits) / SAMPLED_SPLITS)]:
            batch = next(reader.batches(split), None)
            if batch and (partitioner.vnodes(batch) != partition_of(split.source)).any():
                return None
    return name, count
