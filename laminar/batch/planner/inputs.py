"""Planning of named inputs: their files, their plans, and how they are already partitioned."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeAlias, TypeVar

from laminar.batch.planner.overlap import check_apart
from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.spec import JobSpec
from laminar.errors import ConfigError, InputError, UnsupportedKeyError
from laminar.io.naming import hash_of, partition_of
from laminar.io.read.discovery import find_sources
from laminar.io.read.inspection import INSPECTION_THREADS, check_report_path
from laminar.io.read.plan import Plan
from laminar.io.read.sources import Kinds, SourceFile, fingerprint, local_path
from laminar.partition.hash_names import HashName
from laminar.partition.hash_partitioner import HashPartitioner

T = TypeVar("T")

Partitioning: TypeAlias = tuple[HashName, int]

SAMPLED_SPLITS: Final = 8
CACHED_INPUTS_MAX: Final = 64


def input_files(spec: JobSpec, specs: dict[str, JobSpec]) -> dict[str, list[SourceFile]]:
    """List the files of each input, and refuse a job that would overwrite any of them."""
    # Not from the splits: files that are empty or filtered out have none.
    files = {name: find_sources(it.inputs, Kinds(it.reading.format)) for name, it in specs.items()}
    every_file = [file.name for found in files.values() for file in found]
    check_apart(spec, every_file)
    for report in filter(None, (one.reading.bad_rows for one in specs.values())):
        check_report_path(report, (*spec.inputs, *every_file))
        check_apart(replace(spec, reading=replace(spec.reading, bad_rows=report)), ())
    return files


def plan_input(name: str, spec: JobSpec, cautious: bool) -> Plan:
    """Plan one input; errors name it. If ``cautious``, conclude no type from a sample."""
    try:
        return make_plan(spec, whole_csv=cautious)
    except (InputError, ConfigError, UnsupportedKeyError) as error:
        raise type(error)(f"input {name!r}: {error}") from error


@dataclass(slots=True)
class InputCache:
    """What was learned about inputs, for as long as their options and files stay the same."""

    _entries: dict[str, tuple[object, bool, Any]] = field(default_factory=dict)

    def get(
        self,
        name: str,
        spec: JobSpec,
        files: Sequence[SourceFile],
        cautious: bool,
        make: Callable[[], T],
    ) -> T:
        """The result of ``make`` for this input; a ``cautious`` one also serves otherwise."""
        try:
            # Taken first: a file that changes in between has another version the next time.
            version = _version(spec, files)
        except OSError:  # the planner explains it
            return make()
        known, was_cautious, value = self._entries.pop(name, (None, False, None))
        if known != version or cautious > was_cautious or spec.reading.bad_rows is not None:
            was_cautious, value = cautious, make()
        self._entries[name] = version, was_cautious, value
        if len(self._entries) > CACHED_INPUTS_MAX:
            del self._entries[next(iter(self._entries))]
        found: T = value
        return found


def _version(spec: JobSpec, files: Sequence[SourceFile]) -> object:
    names = [file.name for file in files]
    if all(map(local_path, names)):
        fingerprints = list(map(fingerprint, names))
    else:
        with ThreadPoolExecutor(INSPECTION_THREADS) as threads:
            fingerprints = list(threads.map(fingerprint, names))
    return spec.inputs, spec.by, spec.reading, spec.size, list(files), fingerprints


def partitioning(spec: JobSpec, plan: Plan, files: Sequence[SourceFile]) -> Partitioning | None:
    """How the input is partitioned by ``spec.by``, judging by file names and a sample of rows.

    Workers verify every row before they rely on it.
    """
    if not plan.splits or any(partition_of(split.source) is None for split in plan.splits):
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
