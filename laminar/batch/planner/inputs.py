"""Planning of named inputs: their files, their plans, and how they are already partitioned."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, nullcontext
from dataclasses import replace
from typing import Final, TypeAlias

from laminar.batch.planner.appending import existing_schema
from laminar.batch.planner.input_schema import Stored
from laminar.batch.planner.overlap import check_apart
from laminar.batch.planner.planning import Found, find_files, may_group
from laminar.batch.planner.request import PlanRequest
from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.errors import ConfigError, InputError, UnsupportedKeyError
from laminar.io.commit.tables import open_table
from laminar.io.naming import hash_of, partition_of
from laminar.io.nested import is_text
from laminar.io.read.inspection import check_report_path
from laminar.io.read.plan import Plan
from laminar.io.read.selection import groups_in
from laminar.io.read.sources import SourceFile
from laminar.partition.hash_names import HashName
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.storage.cloud.names import is_remote
from laminar.storage.cloud.request_threads import side_by_side
from laminar.support.task_clock import waiting_for_store

Partitioning: TypeAlias = tuple[HashName, int]

SAMPLED_SPLITS: Final = 8


def input_files(
    spec: JobSpec, specs: Mapping[str, JobSpec], *, has_conditions: bool = False
) -> dict[str, Found]:
    """List the files of each input, and refuse a job that would overwrite any of them.

    A job that ``has_conditions`` besides ``where`` may get groups of files for every input.
    """

    def files_of(input_spec: JobSpec) -> Found:
        may_skip = has_conditions or input_spec.reading.where is not None
        return find_files(PlanRequest(input_spec), grouped=may_skip and may_group(spec))

    # Not from the splits: files that are empty or filtered out have none.
    listed = side_by_side(files_of, specs.values())
    with waiting_for_store() if any(map(is_remote, spec.inputs)) else nullcontext():
        found = dict(zip(specs, listed, strict=True))
    every_file = [file.name for it in found.values() for file in it.files]
    check_apart(spec, every_file)
    for report in filter(None, (one.reading.bad_rows for one in specs.values())):
        check_report_path(report, (*spec.inputs, *every_file))
        check_apart(replace(spec, reading=replace(spec.reading, bad_rows=report)), ())
    return found


def output_texts(spec: JobSpec) -> frozenset[str]:
    """The text columns of the table or output that a job appends to."""
    schema = Stored(open_table(spec.target), existing_schema(spec)).schema
    return frozenset(field.name for field in schema or () if is_text(field.type))


@contextmanager
def naming_input(name: str) -> Iterator[None]:
    """Make the errors of planning name an input."""
    try:
        yield
    except (InputError, ConfigError, UnsupportedKeyError) as error:
        raise type(error)(f"input {name!r}: {error}") from error


def partitioning(spec: JobSpec, plan: Plan, files: Sequence[SourceFile]) -> Partitioning | None:
    """How the input is partitioned by ``spec.by``, judging by file names and a sample of rows.

    Workers verify every row before they rely on it.
    """
    if not plan.splits or any(partition_of(split.source) is None for split in plan.splits):
        return None
    if groups_in(files):  # the number of partitions is not known
        return None
    count = 1 + max(partition_of(file.name) or 0 for file in files)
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
