"""The planning steps that queries and functions share for their named inputs.

These steps list the files of all inputs, and detect an input that needs no shuffle because an
earlier job has already partitioned it by the key.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, nullcontext
from dataclasses import replace
from typing import Final, TypeAlias

from laminar.batch.planner.input_schema import ExistingOutput
from laminar.batch.planner.output.appending import existing_schema
from laminar.batch.planner.output.overlap import check_no_overlap
from laminar.batch.planner.planning import FileListing, find_files, may_group
from laminar.batch.planner.request import PlanRequest
from laminar.batch.planner.split_reader import SplitReader, evenly_spaced
from laminar.batch.request.spec import JobSpec
from laminar.errors import ConfigError, InputError, UnsupportedKeyError
from laminar.io.commit.tables import open_table
from laminar.io.naming import hash_of, partition_of
from laminar.io.nested import is_text
from laminar.io.read.inspection import check_report_path
from laminar.io.read.plan import Plan, Rules
from laminar.io.read.selection import groups_in
from laminar.io.read.sources import SourceFile
from laminar.partition.hash_names import HashName
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.storage.cloud.names import is_remote
from laminar.storage.cloud.request_threads import side_by_side
from laminar.support.task_clock import waiting_for_store

Partitioning: TypeAlias = tuple[HashName, int]
"""The hash function and the number of partitions."""

SAMPLED_SPLITS: Final = 8


def input_files(
    spec: JobSpec,
    specs: Mapping[str, JobSpec],
    *,
    has_conditions: bool = False,
    rules: Rules = Rules.CURRENT,
) -> dict[str, FileListing]:
    """List the files of each input in ``specs``, and refuse a job that would overwrite one.

    The listing of an input with a filter may have groups; see :func:`~.planning.find_files`. Set
    ``has_conditions`` if the job, such as a query, may filter inputs that have no ``where``.
    """

    def list_files(input_spec: JobSpec) -> FileListing:
        may_prune = has_conditions or input_spec.reading.where is not None
        request = PlanRequest(input_spec, rules=rules)
        return find_files(request, grouped=may_prune and may_group(spec))

    has_remote_input = any(map(is_remote, spec.inputs))
    with waiting_for_store() if has_remote_input else nullcontext():
        results = side_by_side(list_files, specs.values())
        listings = dict(zip(specs, results, strict=True))

    # Check the listings and not the splits: files that are empty or filtered out have no split.
    file_names = [file.name for listing in listings.values() for file in listing.files]
    check_no_overlap(spec, file_names)
    for input_spec in specs.values():
        report_path = input_spec.reading.bad_rows
        if report_path:
            check_report_path(report_path, (*spec.inputs, *file_names))
            reading = replace(spec.reading, bad_rows=report_path)
            check_no_overlap(replace(spec, reading=reading), ())
    return listings


def output_texts(spec: JobSpec) -> frozenset[str]:
    """The text columns of the table or output that a job appends to."""
    schema = ExistingOutput(open_table(spec.target), existing_schema(spec)).schema
    if schema is None:
        return frozenset()
    return frozenset(field.name for field in schema if is_text(field.type))


@contextmanager
def naming_input(name: str) -> Iterator[None]:
    """Prefix each planning error of the ``with`` block with the name of the input."""
    try:
        yield
    except (InputError, ConfigError, UnsupportedKeyError) as error:
        raise type(error)(f"input {name!r}: {error}") from error


def detect_partitioning(
    spec: JobSpec, plan: Plan, files: Sequence[SourceFile]
) -> Partitioning | None:
    """Detect how an input is already partitioned by ``spec.by``; None if it does not seem to be.

    The evidence is the file names and a sample of rows, so workers verify every row before they
    rely on the result; see :mod:`laminar.batch.worker.partitioned_input`.
    """
    if not plan.splits or any(partition_of(split.source) is None for split in plan.splits):
        return None
    if groups_in(files):  # the number of partitions is not known
        return None
    partition_count = 1 + max(partition_of(file.name) or 0 for file in files)
    hash_name = hash_of(plan.splits[0].source)
    with closing(SplitReader(spec, plan.layout, spec.by)) as reader:
        try:
            partitioner = HashPartitioner(spec.by, ["all"], partition_count, hash=hash_name)
            partitioner.check(reader.schema)
        except (ConfigError, UnsupportedKeyError):
            return None  # that hash cannot have been applied to this key
        for split, keys in reader.first_batches(evenly_spaced(plan.splits, SAMPLED_SPLITS)):
            if keys and (partitioner.vnodes(keys) != partition_of(split.source)).any():
                return None
    return hash_name, partition_count
