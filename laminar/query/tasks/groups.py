"""Which partitions each task reads: small ones are merged, and large ones are split.

Invariant: the groups cover every partition of every output, whatever was measured. A task that runs
again may give other rows, and the groups must still be right.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby, product
from typing import Final

from laminar.batch.protocol import Output
from laminar.batch.task_sizes import consecutive, task_count
from laminar.query.memory import Memory, hash_table_bytes
from laminar.query.plan import operators as ops
from laminar.query.plan import properties
from laminar.query.plan.cutting import BY_PROBE_ROW
from laminar.query.plan.fields import JoinType, Kind
from laminar.query.plan.operators import Operator, Plan, Read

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


@dataclass(frozen=True, slots=True)
class Group:
    """The rows that one task reads of co-partitioned inputs."""

    partitions: range
    size_bytes: int = 0
    sources: Mapping[int, range] = field(default_factory=dict)
    """By stage: the tasks whose outputs it reads, unless it reads those of all."""
    swapped: frozenset[int] = frozenset()
    """The joins, by ``id``, whose sides change places for it."""


class Measured:
    """The sizes of the outputs of one stage."""

    def __init__(self, outputs: Sequence[Output]) -> None:
        self._handles = [output.handle for output in outputs if output.handle]
        self.size_bytes: Counter[int] = Counter()
        for handle in self._handles:
            self.size_bytes.update(handle.partition_bytes)
        rows, size = sum(it.rows for it in outputs), sum(it.size_bytes for it in outputs)
        self.rows_per_byte = rows / max(1, size)

    def by_task(self, partitions: range) -> list[int]:
        """The bytes that each task has written to ``partitions``."""
        return [handle.select(partitions).size_bytes for handle in self._handles]


@dataclass(frozen=True, slots=True)
class Grouping:
    """Divides the partitions for ``plan``, in which no union separates the partitioned inputs."""

    plan: Plan
    measured: Mapping[int, Measured]
    units: Sequence[range]
    """The partitions, in the smallest runs that all inputs can be read in."""
    in_place_bytes: Sequence[float]
    """By unit: the size of the inputs that are read from files."""
    memory: Memory

    def groups(self, cores: int, bytes_min: int) -> list[Group]:
        """In the order of the partitions."""
        reads = partitioned_reads(self.plan)
        sizes = [
            in_place + sum(self._size(read, unit) for read in reads)
            for unit, in_place in zip(self.units, self.in_place_bytes, strict=True)
        ]
        share = sum(sizes) / task_count(sum(sizes), self.memory.task_bytes, cores, bytes_min)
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

    def _size(self, read: Read, partitions: range) -> int:
        sizes = self.measured[read.stage].size_bytes
        return sum(sizes[partition] for partition in partitions)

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

    def _of_large(self, partitions: range, size_bytes: float) -> Iterator[Group]:
        """Only the build side must fit in memory: a hot key streams through on the other side."""
        operators = [it for it in ops.walk(self.plan) if isinstance(it, Operator)]
        joins = [it for it in operators if properties.is_partitioned_join(it)]
        can_split = len(joins) == sum(map(properties.needs_partitioning, operators)) == 1 and (
            len({side.stage for side in joins[0].inputs if isinstance(side, Read)}) == 2
        )
        swapped = frozenset(
            id(it) for it in joins if self._is_better_swapped(it, partitions, can_split=can_split)
        )
        pieces: dict[int, list[range]] = {}
        if can_split:
            pieces = self._pieces(joins[0], partitions, is_swapped=bool(swapped))
        count = math.prod(map(len, pieces.values()))
        for chosen in product(*pieces.values()):
            sources = dict(zip(pieces, chosen, strict=True))
            yield Group(partitions, int(size_bytes / count), sources, swapped)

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
    ) -> dict[int, list[range]]:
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
        return {
            read.stage: consecutive(self.measured[read.stage].by_task(partitions), count)
            for read, count, is_allowed in zip((build, probe), counts, can_split, strict=True)
            if is_allowed and count > 1
        }


def partitioned_reads(plan: Plan) -> list[Read]:
    """Those of which each task reads some partitions."""
    reads = (one for one in ops.walk(plan) if isinstance(one, Read))
    return [read for read in reads if read.distribution in ("hash", "range")]
