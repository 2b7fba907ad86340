"""The cost model for the choice between a shuffle, a broadcast and a runtime filter."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from laminar.query.distribution.estimation.conditions import estimate_value
from laminar.query.distribution.estimation.model import matches
from laminar.query.distribution.stage_outputs import Size
from laminar.query.distribution.steps import QueryContext, StageScope
from laminar.query.memory import hash_table_bytes
from laminar.query.plan import operators as ops
from laminar.query.plan.operators import Exchange, KeyFilter, Plan
from laminar.query.worker.bloom import word_count

SHUFFLE_COST: Final = 2
"""The CPU time of shuffling a byte, relative to that of building a byte of a hash table."""

SMALL_SHARE: Final = 1 / 8
"""Work on this share of a join's scanned bytes is done even if it may save nothing."""

FREE_TABLE_BYTES: Final = 1 << 20
"""A hash table of this size costs less than a further stage."""

FILTER_MEMORY_DIVISOR: Final = 8
"""A runtime filter may use the memory for broadcasts divided by this number."""

FILTER_SELECTIVITY_MAX: Final = 0.6


@dataclass(frozen=True, slots=True)
class JoinCosts:
    """Compares the ways to run a join whose probe side has not run, and so is only estimated."""

    query: QueryContext
    workers: int
    broadcast_bytes: int
    """The memory on each worker for the broadcasts of one stage."""

    def table_bytes(self, plan: Plan) -> float:
        """Estimate the memory that ``plan`` would need as a build side."""
        estimate = self.query.estimate(plan)
        return hash_table_bytes(estimate.rows, estimate.size_bytes)

    def keeps_stored_partitions(self, build: Exchange, probe: Exchange, scope: StageScope) -> bool:
        """Whether to read the build side by its stored partitions, without a stage of its own.

        A small build side gets a stage anyway if its broadcast would save the probe side's shuffle.
        """
        if not _is_stored(build):
            return False
        if not probe.is_optional or _is_stored(probe):
            return True
        build_bytes = self.query.scanned_bytes(build)
        fits = 4 * build_bytes <= scope.free_bytes
        return not fits or build_bytes * self.workers > self.query.scanned_bytes(probe)

    def is_worth_measuring(self, plan: Plan, largest_bytes: float) -> bool:
        """Whether to run an input before the joins are ordered, to learn what its filters keep."""
        if self.table_bytes(plan) > self._filter_bytes_max:
            return False
        scanned_bytes = self.query.scanned_bytes(plan)
        estimate = self.query.estimate(plan)
        is_filtered = estimate.rows < estimate.table_rows
        share_max = 2 * SMALL_SHARE if is_filtered else SMALL_SHARE**2
        return scanned_bytes <= share_max * largest_bytes

    def is_worth_a_broadcast(self, build: Size, probe: Plan, shuffled_share: float) -> bool:
        """Whether a hash table on every worker costs less than a shuffle of the probe side.

        A runtime filter would let only ``shuffled_share`` of the probe rows reach that shuffle.
        """
        table_bytes = hash_table_bytes(build.rows, build.size_bytes)
        broadcast_cost = (self.workers - 1) * table_bytes + build.size_bytes
        estimate = self.query.estimate(probe)
        # An estimate that is far too low must not cause a large shuffle.
        tolerated_share = SMALL_SHARE**2
        if not self.fits_a_semi_join(build):
            estimate = estimate.filtered(shuffled_share)
        elif shuffled_share <= FILTER_SELECTIVITY_MAX:
            tolerated_share = SMALL_SHARE / 2  # the filter would need the same broadcast
        tolerated_cost = max(FREE_TABLE_BYTES, tolerated_share * self.query.scanned_bytes(probe))
        return broadcast_cost <= max(SHUFFLE_COST * estimate.size_bytes, tolerated_cost)

    def selectivity(self, key_filter: KeyFilter, rows: Plan) -> tuple[float, bool]:
        """Estimate the share of ``rows`` that pass a filter, and say whether statistics show it."""
        target = self.query.estimate(rows)
        build = self.query.estimate(key_filter.build)
        keys = [
            (estimate_value(key, target), estimate_value(build_key, build))
            for key, build_key in zip(key_filter.keys, key_filter.build_keys, strict=True)
        ]
        is_known = len(keys) == 1 and keys[0][0].is_counted
        return matches(target, build, keys).share, is_known

    def appraise(self, key_filter: KeyFilter, rows: Plan, probe_rows: float) -> KeyFilter | None:
        """Give a filter its selectivity on ``rows``; None if it would not pay off there.

        ``probe_rows`` is the size of the probe side's largest table, which a small table that is
        filtered may filter in turn.
        """
        build_rows = self.query.estimate(key_filter.build).rows
        target_rows = self.query.estimate(rows).rows
        if build_rows > max(target_rows / 2, SMALL_SHARE**2 * probe_rows):
            return None
        share, is_known = self.selectivity(key_filter, rows)
        is_free = max(target_rows, build_rows) <= SMALL_SHARE**3 * probe_rows
        # Without statistics, a short list of keys looks like a complete dimension table.
        may_be_selective = not is_known and build_rows <= SMALL_SHARE * target_rows
        if share <= FILTER_SELECTIVITY_MAX or may_be_selective or (is_free and share < 1):
            return key_filter._replace(selectivity=share)
        return None

    def fits_a_semi_join(self, build: Size) -> bool:
        """Whether the build side is small enough to serve as a runtime filter as it is."""
        # It tests a row faster than a Bloom filter does, but every worker builds it.
        bytes_max = max(self._filter_bytes_max, self.broadcast_bytes // (self.workers + 1))
        return int(hash_table_bytes(build.rows, build.size_bytes)) <= bytes_max

    def is_worth_a_bloom_filter(self, build: Size, rows: Plan) -> bool:
        """Whether a Bloom filter of the build keys fits, and costs little beside ``rows``."""
        filter_bytes = 8 * word_count(build.rows)
        if filter_bytes > self._filter_bytes_max:
            return False
        # The build side is read once more to make the filter, and every worker holds a copy.
        cost = build.size_bytes + self.workers * filter_bytes
        return cost <= self.query.estimate(rows).size_bytes

    @property
    def _filter_bytes_max(self) -> int:
        return self.broadcast_bytes // FILTER_MEMORY_DIVISOR


def _is_stored(side: Exchange) -> bool:
    """Whether the files below an exchange already have its partitioning."""
    if not side.is_implied:
        return bool(side.stored_key)
    below = [node for node in ops.walk(side.input) if isinstance(node, Exchange) and node.keys]
    return bool(below) and all(map(_is_stored, below))
