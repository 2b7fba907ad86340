"""Assigns shuffle partitions to tasks: coalesces small partitions, and splits skewed ones.

The input of one task is a :class:`Group`. For a join in which partition 3 has a hot key::

    partition   0   1   2  |       3        |       3        |  4   5
    rows           all     |  piece 0 of 2  |  piece 1 of 2  |   all
                 task 0    |     task 1     |     task 2     |  task 3

Invariant: the groups cover every partition of every output, even one that was measured as empty. A
task that runs again may give other rows, and the groups must still be correct.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import groupby, product
from typing import Final

from laminar.batch.exchange.shares import partition_totals
from laminar.batch.protocol import Output
from laminar.batch.scheduling.task_sizes import FETCH_BYTES, split_by_size, task_count
from laminar.query.memory import Memory, hash_table_bytes
from laminar.query.plan import operators as ops
from laminar.query.plan import properties
from laminar.query.plan.fields import Kind
from laminar.query.plan.join_types import BY_BUILD_ROW, BY_PROBE_ROW
from laminar.query.plan.operators import Operator, Plan, Read
from laminar.query.worker.feeds import Piece

SKEW_FACTOR: Final = 2
"""The probe side of a partition is split into pieces of at least this many times a task's input."""

CACHED_TASK_BYTES: Final = 16 << 20
"""The preferred input of a task. With more, its hash tables miss the CPU's caches more often."""

REQUEST_BYTES: Final = 2 << 20
"""A request to another worker costs about a sixth as much as processing this many bytes."""

PIECE_BYTES_MIN: Final = 32 << 10
"""A partition is split into more than two pieces only if each of them has at least this size."""


@dataclass(frozen=True, slots=True)
class Group:
    """The rows that one task reads from co-partitioned inputs."""

    partitions: range
    size_bytes: int = 0
    pieces: Mapping[int, Piece] = field(default_factory=dict)
    """The piece that the task reads of each split input, by stage. Other inputs are read whole."""
    swapped_joins: frozenset[int] = frozenset()
    """The ``id`` of each join whose build and probe sides are swapped for this task."""


class OutputSizes:
    """The measured sizes of one stage's output, summed over its tasks."""

    def __init__(self, outputs: Sequence[Output]) -> None:
        handles = [output.handle for output in outputs if output.handle]
        partition_bytes = partition_totals(handles, handles[0].partitions)[1]
        self.partition_bytes: list[int] = partition_bytes.tolist()

        other_workers = len({handle.node for handle in handles}) - 1
        self.read_bytes_min = len(outputs) * FETCH_BYTES + other_workers * REQUEST_BYTES
        """The least that a task should read, so that the overhead of its fetches is small."""

        total_rows = sum(output.rows for output in outputs)
        total_bytes = sum(output.size_bytes for output in outputs)
        self.rows_per_byte = total_rows / max(1, total_bytes)


@dataclass(frozen=True)
class Grouping:
    """Forms the groups for a ``plan`` without unions, whose inputs are therefore co-partitioned."""

    plan: Plan
    output_sizes: Mapping[int, OutputSizes]
    """The sizes of the shuffled inputs, by stage."""
    units: Sequence[range]
    """All partitions, in the shortest runs in which every input can be read."""
    stored_bytes: Sequence[float]
    """For each unit, the size of the inputs that are read from already partitioned files."""
    memory: Memory
    writes_files: bool
    """Whether each task writes a file of the query's result."""

    def groups(self, cores: int, bytes_min: int) -> list[Group]:
        """Return the group of each task, in the order of the partitions."""
        reads = partitioned_reads(self.plan)
        unit_bytes = []
        for unit, stored_bytes in zip(self.units, self.stored_bytes, strict=True):
            shuffled_bytes = sum(self._read_bytes(read, unit) for read in reads)
            unit_bytes.append(stored_bytes + shuffled_bytes)
        total_bytes = sum(unit_bytes)
        tasks = task_count(total_bytes, self._task_bytes_max(reads), cores, bytes_min)
        target_bytes = total_bytes / tasks
        unit_bytes_max = max(self.memory.task_bytes, target_bytes)

        def is_oversized(index: int) -> bool:
            return unit_bytes[index] > unit_bytes_max

        groups: list[Group] = []
        for are_oversized, run in groupby(range(len(self.units)), is_oversized):
            indexes = list(run)
            if are_oversized:
                for index in indexes:
                    groups += self._split_oversized(self.units[index], unit_bytes[index])
            else:
                span = slice(indexes[0], indexes[-1] + 1)
                groups += _coalesce(self.units[span], unit_bytes[span], target_bytes)
        return groups

    def _task_bytes_max(self, reads: Sequence[Read]) -> int:
        """Prefer small tasks, unless their fetches or the files of the result would be small."""
        bytes_max = self.memory.task_bytes
        if any(map(properties.holds_input, ops.walk_operators(self.plan))):
            bytes_max = self.memory.sort_task_bytes
        if not reads or self.writes_files:
            return bytes_max
        read_bytes_min = sum(self.output_sizes[read.stage].read_bytes_min for read in reads)
        return min(bytes_max, max(CACHED_TASK_BYTES, read_bytes_min))

    def _read_bytes(self, read: Read, partitions: range) -> int:
        partition_bytes = self.output_sizes[read.stage].partition_bytes
        return sum(partition_bytes[partitions.start : partitions.stop])

    # -- skewed joins ----------------------------------------------------------------------------

    @cached_property
    def _joins(self) -> list[Operator]:
        return list(filter(properties.is_partitioned_join, ops.walk_operators(self.plan)))

    @cached_property
    def _can_split(self) -> bool:
        """Whether several tasks may share a partition.

        One join must be all that relies on the partitioning, and must read two stages directly.
        """
        dependents = list(filter(properties.needs_partitioning, ops.walk_operators(self.plan)))
        if len(self._joins) != 1 or len(dependents) != 1:
            return False
        build, probe = self._joins[0].inputs
        return isinstance(build, Read) and isinstance(probe, Read) and build.stage != probe.stage

    def _split_oversized(self, partitions: range, size_bytes: float) -> Iterator[Group]:
        """Yield a group for each combination of a build piece and a probe piece, or just one."""
        swapped = frozenset(id(join) for join in self._joins if self._should_swap(join, partitions))
        pieces_by_stage: dict[int, list[Piece]] = {}
        if self._can_split:
            pieces_by_stage = self._split_join(self._joins[0], partitions, is_swapped=bool(swapped))
        group_count = math.prod(map(len, pieces_by_stage.values()))
        for combination in product(*pieces_by_stage.values()):
            pieces = dict(zip(pieces_by_stage, combination, strict=True))
            yield Group(partitions, int(size_bytes / group_count), pieces, swapped)

    def _should_swap(self, join: Operator, partitions: range) -> bool:
        """Whether the build side does not fit in memory, and the probe side is better to build.

        A hot key needs no memory on the probe side, whose rows are streamed.
        """
        build, probe = join.inputs
        build_bytes = self._hash_table_bytes(build, partitions)
        if build_bytes <= self.memory.build_bytes:
            return False
        if ops.contains(probe, Kind.SORT, Kind.WINDOW):
            return False  # an operator above may rely on the order of the probe side
        probe_bytes = self._hash_table_bytes(probe, partitions, upper_bound=True)
        if self._can_split and probe_bytes > self.memory.build_bytes:
            # Neither side fits. If just one of them can be split, build that one.
            can_split_build, can_split_probe = _splittable_sides(join)
            if can_split_build != can_split_probe:
                return can_split_probe
        return probe_bytes < build_bytes

    def _split_join(
        self, join: Operator, partitions: range, *, is_swapped: bool
    ) -> dict[int, list[Piece]]:
        """Return the pieces of each side of ``join`` that should be split, by stage.

        In a left join, for example, each task gets some left rows and all right rows.
        """
        build, probe = partitioned_reads(join)
        can_split_build, can_split_probe = _splittable_sides(join)
        if is_swapped:
            build, probe = probe, build
            can_split_build, can_split_probe = can_split_probe, can_split_build

        wanted_counts = []
        if can_split_build:
            table_bytes = self._hash_table_bytes(build, partitions)
            wanted_counts.append((build, math.ceil(table_bytes / max(1, self.memory.build_bytes))))
        if can_split_probe:
            # Each probe piece builds the hash table again, which must be the smaller cost.
            build_bytes = self._read_bytes(build, partitions)
            piece_bytes = max(SKEW_FACTOR * self.memory.task_bytes, build_bytes, 1)
            wanted_counts.append((probe, self._read_bytes(probe, partitions) // piece_bytes))

        pieces = {}
        for read, wanted_count in wanted_counts:
            count_max = max(2, self._read_bytes(read, partitions) // PIECE_BYTES_MIN)
            count = min(wanted_count, count_max)
            if count > 1:
                pieces[read.stage] = [Piece(number, count) for number in range(count)]
        return pieces

    def _hash_table_bytes(
        self, side: Plan, partitions: range, *, upper_bound: bool = False
    ) -> float:
        """Estimate the memory that ``side`` would need as a build side.

        An aggregation leaves no key hot, so its input counts only for an ``upper_bound``. Stored
        partitions never count, because they are used only if they fit.
        """
        if isinstance(side, Read) and side.distribution == "hash":
            size_bytes = self._read_bytes(side, partitions)
            rows = size_bytes * self.output_sizes[side.stage].rows_per_byte
            return hash_table_bytes(rows, size_bytes)
        if not isinstance(side, Operator):
            return 0
        if side.kind is Kind.AGGREGATE and not upper_bound:
            return 0
        total = 0.0
        for child in side.inputs:
            total += self._hash_table_bytes(child, partitions, upper_bound=upper_bound)
        return total


def partitioned_reads(plan: Plan) -> list[Read]:
    """Return the reads of ``plan`` whose rows are partitioned by hash or by range."""
    return [read for read in ops.reads(plan) if read.distribution in ("hash", "range")]


def _coalesce(
    units: Sequence[range], unit_bytes: Sequence[float], target_bytes: float
) -> Iterator[Group]:
    """Combine neighbouring units into groups of about ``target_bytes``."""
    group_count = max(1, round(sum(unit_bytes) / (target_bytes or 1)))
    for run in split_by_size(unit_bytes, group_count):
        first_unit = units[run[0]]
        last_unit = units[run[-1]]
        size_bytes = sum(unit_bytes[run.start : run.stop])
        yield Group(range(first_unit.start, last_unit.stop), int(size_bytes))


def _splittable_sides(join: Operator) -> tuple[bool, bool]:
    """Whether the build rows, and whether the probe rows, may be divided among tasks."""
    join_type = properties.join_type(join)
    return join_type in BY_BUILD_ROW, join_type in BY_PROBE_ROW
