"""The cost model by which ``stages`` chooses between a shuffle, a broadcast and a runtime filter.

Memory limits the choice too: the broadcasts of one stage share the budget of a :class:`StageScope`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, TypeGuard

from laminar.query.distribution.estimates import FILTER_SELECTIVITY
from laminar.query.distribution.key_filters import has_key_filter
from laminar.query.distribution.stage_outputs import Size
from laminar.query.memory import hash_table_bytes
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import Exchange, Operator, Plan, Read
from laminar.query.worker.bloom import word_count

SHUFFLE_COST: Final = 2
"""The CPU time of shuffling a byte, relative to that of building a byte of a hash table."""

FILTER_MEMORY_DIVISOR: Final = 8
"""A runtime filter may use the memory for broadcasts divided by this number."""

_FILTERED_SCAN_KINDS: Final = (Kind.PARQUET_SCAN, Kind.FILTER, Kind.PROJECTION)


@dataclass(slots=True)
class StageScope:
    """The memory, depth and subqueries of the stage that is being planned."""

    free_bytes: int
    """The memory on each worker that is left for the stage's broadcasts."""
    depth: int
    """An upper bound of the stage's depth. Each broadcast join adds its probe side's operators."""
    scalars: Sequence[Read] = ()
    """The results of the scalar subqueries that the stage may use."""

    def has_room_for(self, plan: Plan) -> bool:
        """Whether the stage stays within the depth limit if it also runs ``plan``."""
        return self.depth + ops.depth(plan) < ops.DEPTH_MAX

    def can_absorb(self, probe: Plan) -> TypeGuard[Exchange]:
        """Whether ``probe`` is an exchange whose input a broadcast would let run in this stage."""
        return isinstance(probe, Exchange) and probe.is_optional and self.has_room_for(probe.input)

    def try_reserve(self, rows: int, size_bytes: int) -> bool:
        """Reserve memory for the hash table of a broadcast. Returns False if it does not fit."""
        needed_bytes = int(hash_table_bytes(rows, size_bytes))
        if needed_bytes > self.free_bytes:
            return False
        self.free_bytes -= needed_bytes
        return True


@dataclass(frozen=True, slots=True)
class JoinCosts:
    """Compares the ways to run a join whose probe side has not run, and so is only estimated."""

    workers: int
    broadcast_bytes: int
    """The memory on each worker for the broadcasts of one stage."""
    scanned_bytes: Callable[[Plan], float]

    def keeps_stored_partitions(self, build: Exchange, probe: Plan, scope: StageScope) -> bool:
        """Whether to read the build side by its stored partitions, without a stage of its own.

        A small build side gets a stage anyway if its broadcast would save the probe side's shuffle.
        """
        if scope.can_absorb(probe) and not probe.stored_key:
            build_bytes = self.scanned_bytes(build)
            fits = 4 * build_bytes <= scope.free_bytes
            if fits and build_bytes * self.workers <= self.scanned_bytes(probe):
                return False
        return bool(build.stored_key)

    def try_reserve_unmeasured(self, build: Exchange, scope: StageScope, bytes_max: int) -> bool:
        """Reserve memory to broadcast ``build``, if it only scans a table up to ``bytes_max``."""
        for node in ops.walk(build.input):
            if not isinstance(node, Operator) or node.kind not in _FILTERED_SCAN_KINDS:
                return False
        size_bytes = math.ceil(self.scanned_bytes(build))
        assumed_rows = size_bytes // 4
        return size_bytes <= bytes_max and scope.try_reserve(assumed_rows, size_bytes)

    def is_worth_a_broadcast(self, build: Size, probe: Plan, *, filters_probe: bool) -> bool:
        """Whether a hash table on every worker costs less than a shuffle of the probe side."""
        shuffle_cost = SHUFFLE_COST * self.scanned_bytes(probe)
        has_filtered_join = ops.contains(probe, Kind.HASH_JOIN) and ops.contains(probe, Kind.FILTER)
        if filters_probe or has_filtered_join or has_key_filter(probe):
            shuffle_cost *= FILTER_SELECTIVITY  # most probe rows would not reach the shuffle
        table_bytes = hash_table_bytes(build.rows, build.size_bytes)
        broadcast_cost = (self.workers - 1) * table_bytes + build.size_bytes
        return broadcast_cost <= shuffle_cost

    def fits_a_semi_join(self, build: Size) -> bool:
        """Whether the build side is small enough to serve as a runtime filter as it is."""
        return int(hash_table_bytes(build.rows, build.size_bytes)) <= self._filter_bytes_max

    def is_worth_a_bloom_filter(self, build: Size, probe: Plan) -> bool:
        """Whether a Bloom filter of the build keys fits, and costs little beside the probe side."""
        filter_bytes = 8 * word_count(build.rows)
        if filter_bytes > self._filter_bytes_max:
            return False
        # The build side is read once more to make the filter, and every worker holds a copy.
        cost = build.size_bytes + self.workers * filter_bytes
        return cost <= self.scanned_bytes(probe) / 2

    @property
    def _filter_bytes_max(self) -> int:
        return self.broadcast_bytes // FILTER_MEMORY_DIVISOR
