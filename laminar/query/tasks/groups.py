"""Which partitions each task reads: small ones are merged, and large ones are split.

Invariant: the groups cover every partition of every output, whatever was measured. A task that runs
again may give other rows, and the groups must still be right.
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
from laminar.batch.scheduling.task_sizes import FETCH_BYTES, consecutive, task_count
from laminar.query.memory import Memory, hash_table_bytes
from laminar.query.plan import operators as ops
from laminar.query.plan import properties
from laminar.query.plan.cutting import BY_PROBE_ROW
from laminar.query.plan.fields import JoinType, Kind
from laminar.query.plan.operators import Operator, Plan, Read
from laminar.query.worker.feeds import Piece

BY_BUILD_ROW: Final = (
    JoinType.INNER,
    JoinType.LEFT,
    JoinType.LEFT_SEMI,
    JoinType.LEFT_ANTI,
    JoinType.LEFT_MARK,
)
"""Joins whose output for a build row does not depend on other build rows."""

SKEW_FACTOR: Final = 2
"""The probe side of a partition is split if it has this multiple of the most for one task."""

CACHED_TASK_BYTES: Final = 16 << 20
"""With more input, a task's hash tables miss the processor's caches more often."""

REQUEST_BYTES: Final = 2 << 20
"""A request to another worker costs about a sixth of processing this much."""

PIECE_BYTES_MIN: Final = 32 << 10
"""A partition that is split has two pieces, and more only while they have this size."""


@dataclass(frozen=True, slots=True)
class Group:
    """The rows that one task reads of co-partitioned inputs."""

    partitions: range
    size_bytes: int = 0
    pieces: Mapping[int, Piece] = field(default_factory=dict)
    """By stage: the piece of the rows that it reads, unless it reads all."""
    swapped: frozenset[int] = frozenset()
    """The joins, by ``id``, whose sides change places for it."""


class Measured:
    """The sizes of the outputs of one stage."""

    def __init__(self, outputs: Sequence[Output]) -> None:
        handles = [output.handle for output in outputs if output.handle]
        self.size_bytes: list[int] = partition_totals(handles, handles[0].partitions)[1].tolist()
        """By partition."""
        holders = len({handle.node for handle in handles})
        self.read_bytes_min = len(outputs) * FETCH_BYTES + (holders - 1) * REQUEST_BYTES
        """What a task should read, so that its fetches cost little beside its rows."""
        rows, size = sum(it.rows for it in outputs), sum(it.size_bytes for it in outputs)
        self.rows_per_byte = rows / max(1, size)


@dataclass(frozen=True)
class Grouping:
    """Divides the partitions for ``plan``, in which no union separates the partitioned inputs."""

    plan: Plan
    measured: Mapping[int, Measured]
    units: Sequence[range]
    """The partitions, in the smallest runs that all inputs can be read in."""
    in_place_bytes: Sequence[float]
    """By unit: the size of the inputs that are read from files."""
    memory: Memory
    is_result: bool
    """Whether each task writes a file of the result."""

    def groups(self, cores: int, bytes_min: int) -> list[Group]:
        """In the order of the partitions."""
        reads = partitioned_reads(self.plan)
        sizes = [
            in_place + sum(self._size(read, unit) for read in reads)
            for unit, in_place in zip(self.units, self.in_place_bytes, strict=True)
        ]
        share = sum(sizes) / task_count(sum(sizes), self._task_bytes(reads), cores, bytes_min)
        groups: list[Group] = []
        limit = max(self.memory.task_bytes, share)
        for is_large, run in groupby(range(len(sizes)), lambda n: sizes[n] > limit):
            numbers = list(run)
            if is_large:
                groups += (it for n in numbers for it in self._of_large(self.units[n], sizes[n]))
                continue
            own = sizes[numbers[0] : numbers[-1] + 1]
            for part in consecutive(own, max(1, round(sum(own) / (share or 1)))):
                first, last = self.units[numbers[part[0]]], self.units[numbers[part[-1]]]
                groups.append(Group(range(first.start, last.stop), int(sum(own[n] for n in part))))
        return groups

    def _task_bytes(self, reads: Sequence[Read]) -> int:
        """Tasks are small, unless their pieces or the files of the result would then be."""
        if any(read.distribution == "range" for read in reads):
            return self.memory.sort_task_bytes
        if not reads or self.is_result:
            return self.memory.task_bytes
        least = sum(self.measured[read.stage].read_bytes_min for read in reads)
        return min(self.memory.task_bytes, max(CACHED_TASK_BYTES, least))

    def _size(self, read: Read, partitions: range) -> int:
        return sum(self.measured[read.stage].size_bytes[partitions.start : partitions.stop])

    def _table_bytes(self, side: Plan, partitions: range, *, at_most: bool = False) -> float:
        """The memory that ``side`` needs as a build side.

        An aggregation leaves no key hot, and a table is read in place only if its partitions fit.
        """
        if isinstance(side, Read) and side.distribution == "hash":
            size = self._size(side, partitions)
            return hash_table_bytes(size * self.measured[side.stage].rows_per_byte, size)
        if not isinstance(side, Operator) or (side.kind is Kind.AGGREGATE and not at_most):
            return 0
        return sum(self._table_bytes(one, partitions, at_most=at_most) for one in side.inputs)

    @cached_property
    def _joins(self) -> tuple[list[Operator], bool]:
        """The partitioned joins, and whether a partition may be divided among tasks."""
        operators = [node for node in ops.walk(self.plan) if isinstance(node, Operator)]
        joins = list(filter(properties.is_partitioned_join, operators))
        can_split = len(joins) == sum(map(properties.needs_partitioning, operators)) == 1 and (
            len({side.stage for side in joins[0].inputs if isinstance(side, Read)}) == 2
        )
        return joins, can_split

    def _of_large(self, partitions: range, size_bytes: float) -> Iterator[Group]:
        """Only the build side must fit in memory: a hot key streams through on the other side."""
        joins, can_split = self._joins
        swapped = frozenset(
            id(it) for it in joins if self._is_better_swapped(it, partitions, can_split=can_split)
        )
        pieces: dict[int, list[Piece]] = {}
        if can_split:
            pieces = self._pieces(joins[0], partitions, is_swapped=bool(swapped))
        count = math.prod(map(len, pieces.values()))
        for chosen in product(*pieces.values()):
            by_stage = dict(zip(pieces, chosen, strict=True))
            yield Group(partitions, int(size_bytes / count), by_stage, swapped)

    def _is_better_swapped(self, join: Operator, partitions: range, *, can_split: bool) -> bool:
        build = self._table_bytes(join.inputs[0], partitions)
        probe = self._table_bytes(join.inputs[1], partitions, at_most=True)
        limit = self.memory.build_bytes
        # An operator above may rely on the order of the probe side.
        if build <= limit or ops.contains(join.inputs[1], Kind.SORT, Kind.WINDOW):
            return False
        kind = properties.join_type(join)
        if can_split and probe > limit and (kind in BY_BUILD_ROW) != (kind in BY_PROBE_ROW):
            return kind in BY_PROBE_ROW  # neither fits, so build the one that can be split
        return probe < build

    def _pieces(
        self, join: Operator, partitions: range, *, is_swapped: bool
    ) -> dict[int, list[Piece]]:
        """Split each side whose rows the join treats one by one; a piece meets all of the other."""
        kind, (build, probe) = properties.join_type(join), partitioned_reads(join)
        can_split = [kind in BY_BUILD_ROW, kind in BY_PROBE_ROW]
        if is_swapped:
            build, probe, can_split = probe, build, can_split[::-1]
        # Each piece of the probe side builds the table again, which must be the smaller cost.
        probe_bytes = max(SKEW_FACTOR * self.memory.task_bytes, self._size(build, partitions), 1)
        counts = (
            math.ceil(self._table_bytes(build, partitions) / max(1, self.memory.build_bytes)),
            self._size(probe, partitions) // probe_bytes,
        )
        pieces = {}
        for read, wanted, is_allowed in zip((build, probe), counts, can_split, strict=True):
            count = min(wanted, max(2, self._size(read, partitions) // PIECE_BYTES_MIN))
            if is_allowed and count > 1:
                pieces[read.stage] = [Piece(number, count) for number in range(count)]
        return pieces


def partitioned_reads(plan: Plan) -> list[Read]:
    """Those of which each task reads some partitions."""
    reads = (one for one in ops.walk(plan) if isinstance(one, Read))
    return [read for read in reads if read.distribution in ("hash", "range")]
