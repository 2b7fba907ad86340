"""What the planning task tells the driver, and the driver the other tasks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from laminar.batch.request.spec import JobSpec
from laminar.compute.batches.slices import Slice
from laminar.io.read.plan import Division, Plan, Rules, Split
from laminar.partition.hash_names import HashName

PLANNING: Final = 0
"""The number of the first stage."""


@dataclass(frozen=True, slots=True)
class InputPlan:
    """One input of a function."""

    name: str
    plan: Plan
    schema: str
    """The packed schema that the function receives."""
    shuffled: bool
    """False if the input is broadcast or already partitioned: each call reads what it needs."""
    select: tuple[str, ...] | None = None
    """The columns that a query needs, if they are fewer than the user selected."""
    unshared_categories: tuple[str, ...] = ()
    """The categorical columns that are shuffled as plain values."""

    def without_splits(self) -> InputPlan:
        """A small copy, for a stage whose tasks get their splits as arguments."""
        return replace(self, plan=replace(self.plan, splits=()))


@dataclass(frozen=True, slots=True)
class QueryPlan:
    """How workers run the query of ``laminar map``."""

    time_zone: str = "UTC"
    schema: str = ""
    """The packed schema of the result; empty if it is known only once the query has run."""
    origins: tuple[tuple[str, int] | None, ...] = ()
    """For each result column that keeps its type: its input, and its position there."""


@dataclass(frozen=True, slots=True)
class ComputePlan:
    """How the inputs of a function are partitioned."""

    hash: HashName
    partitions: int
    inputs: tuple[InputPlan, ...]
    notes: tuple[str, ...]
    query: QueryPlan | None = None
    slices: tuple[Slice, ...] = ()
    """For ``map_batches``: the input rows of each partition."""

    @property
    def shuffled(self) -> list[Plan]:
        """The read plans of the inputs that are shuffled."""
        return [source.plan for source in self.inputs if source.shuffled]


@dataclass(frozen=True, slots=True)
class EarlierPlan:
    """The decisions that a resumed run keeps, whatever its workers."""

    hash: HashName
    partitions: int
    in_place: frozenset[str]
    """The inputs that were not shuffled. Only their finished partitions have been verified."""
    rules: Rules
    typed_columns: Mapping[str, tuple[str, ...]]
    """By input, the columns that were not text."""
    division: Division = ()
    slices: tuple[Slice, ...] = ()
    """For ``map_batches``: the splits of the input, and the slices that refer to them."""


def describe_files(splits: Sequence[Split]) -> str:
    """The files of a task, for messages."""
    files = list(dict.fromkeys(split.source for split in splits))
    if len(files) > 1:
        return f"one of {len(files):,} files, {files[0]} to {files[-1]}"
    return "".join(files)


def with_select(spec: JobSpec, columns: tuple[str, ...] | None) -> JobSpec:
    """The spec of an input that reads only ``columns``, if there are any."""
    return replace(spec, reading=replace(spec.reading, select=columns)) if columns else spec
