"""Plans joins while the query runs.

The side that is estimated to be smaller runs first. Its keys then filter the other side. If it is
small, it is broadcast, and the other side is not shuffled::

    HashJoin(partitioned)          HashJoin(shared build side)
      Exchange(hash k)       ->      Read(stage 1, broadcast)
        Scan(orders)                 Scan(orders)
      Exchange(hash k)
        Scan(customers)

Adjacent inner joins are first put in order, after their small inputs have been measured.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from laminar.query.distribution.estimation.conditions import estimate_value
from laminar.query.distribution.filters import hazards
from laminar.query.distribution.filters.key_filters import MarkerPlacement
from laminar.query.distribution.filters.pruning import AmongValues, prune_by_values
from laminar.query.distribution.joins.comparisons import (
    Comparison,
    comparisons_of,
    warn_of_many_pairs,
)
from laminar.query.distribution.joins.costs import JoinCosts
from laminar.query.distribution.joins.graph import JoinGraph, join_graph, on_columns
from laminar.query.distribution.joins.order import JoinOrder
from laminar.query.distribution.steps import (
    Measured,
    QueryContext,
    StageRunner,
    StageScope,
    Steps,
    TypedValues,
    interleave,
)
from laminar.query.plan import building, columns, expressions, properties
from laminar.query.plan import operators as ops
from laminar.query.plan.join_types import (
    BY_PROBE_ROW,
    EXISTENCE_SIDE,
    MATCHED_PROBE_ROWS_ONLY,
    can_drop_repeats,
)
from laminar.query.plan.operators import Exchange, KeyFilter, Operator, Plan, Read

FILTER_DEPTH: Final = 4
"""The levels of a stage that are left free for runtime filters."""

FIRST_WAVE_BYTES: Final = 8 << 20
"""Inputs up to this size are measured first, so that their values can prune the larger ones."""


@dataclass(frozen=True, slots=True)
class JoinPlanner:
    """Plans the joins of one query."""

    query: QueryContext
    costs: JoinCosts
    runner: StageRunner

    def resolve(self, join: Operator, scope: StageScope, depth: int) -> Steps[Plan]:
        """Plan the exchanges of a join, below ``depth`` levels of operators in its stage."""
        if (graph := join_graph(join, self.query.functions)) is not None:
            ordered = yield from self._order(graph, scope)
            return (yield from self.runner.resolve(ordered, scope, depth))

        build, probe = join.inputs
        if isinstance(build, Exchange) and not properties.is_partitioned_join(join):
            join = yield from self._run_shared_build_side(join, build, scope)
        elif isinstance(build, Exchange) and isinstance(probe, Exchange):
            if self._runs_first(probe, build):
                join = building.swap_join_sides(join, len(build.schema), len(probe.schema))
                build, probe = probe, build
            if not self.costs.keeps_stored_partitions(build, probe, scope):
                return (yield from self._resolve_partitioned(join, build, probe, scope, depth))
        warn_of_many_pairs(self.query, join)
        sides = (self.runner.resolve(side, scope, depth + 1) for side in join.inputs)
        return join.with_inputs(*(yield from interleave(sides)))

    # -- the order of several joins --------------------------------------------------------------

    def _order(self, graph: JoinGraph, scope: StageScope) -> Steps[Plan]:
        sizes = [self.query.scanned_bytes(source.plan) for source in graph.inputs]
        chosen = [index for index in range(len(sizes)) if self._needs_size(graph, index, sizes)]
        for is_first_wave in (True, False):
            wave = [
                index for index in chosen if (sizes[index] <= FIRST_WAVE_BYTES) == is_first_wave
            ]
            results = yield from interleave(self._run_input(graph, index, scope) for index in wave)
            for index, measured in zip(wave, results, strict=True):
                if measured is not None:
                    self._prune_partners(graph, index, measured)
        return JoinOrder(self.query, graph).plan()

    def _needs_size(self, graph: JoinGraph, index: int, sizes: Sequence[float]) -> bool:
        plan, numbers = graph.inputs[index]
        if self.query.outputs.filters_shared_groups(plan):
            return True  # other joins can then reuse the result
        if index == sizes.index(max(sizes)):
            return False
        if self.costs.is_worth_measuring(plan, max(sizes)):
            return True
        # A cycle often has a join on a column with few values, which must not come first.
        if not graph.has_cycle or self.costs.table_bytes(plan) > self.costs.broadcast_bytes:
            return False
        estimate = self.query.estimate(plan)
        keys = [on_columns(members[0], numbers) for members in graph.keys_of(index).values()]
        return len(keys) > 1 and not any(estimate_value(key, estimate).bounds for key in keys)

    def _run_input(self, graph: JoinGraph, index: int, scope: StageScope) -> Steps[Measured | None]:
        plan, numbers = graph.inputs[index]
        keys = {
            on_columns(members[0], numbers): graph.key_classes[class_index].type
            for class_index, members in graph.keys_of(index).items()
        }
        exchange = Exchange(plan, "spread", graph.schema_of(numbers))
        self.query.outputs.expect_repeats(exchange)
        read = yield from self.runner.run(exchange, scope, keys)
        graph.inputs[index] = graph.inputs[index]._replace(plan=read)
        return (yield from self.runner.measure(read))

    def _prune_partners(self, graph: JoinGraph, index: int, measured: Measured) -> None:
        """Prune all inputs that share a key with a measured one, whenever they are joined."""
        is_fragile = any(condition.can_fail for condition in graph.conditions)
        for class_index, members in graph.keys_of(index).items():
            values = measured.values.get(on_columns(members[0], graph.inputs[index].numbers))
            if values is None:
                continue
            key_class = graph.key_classes[class_index]
            among = AmongValues(values, key_class.type)
            for member in key_class.members:
                [partner] = graph.inputs_of(member)
                plan, numbers = graph.inputs[partner]
                key = on_columns(member, numbers)
                plan = prune_by_values(
                    self.query, plan, key, among, measured, is_fragile=is_fragile
                )
                graph.inputs[partner] = graph.inputs[partner]._replace(plan=plan)

    # -- one join --------------------------------------------------------------------------------

    def _runs_first(self, side: Exchange, other: Exchange) -> bool:
        """Whether ``side`` should be measured before ``other``."""
        if isinstance(side.input, Read) != isinstance(other.input, Read):
            return isinstance(side.input, Read)
        return self.costs.table_bytes(side) < self.costs.table_bytes(other)

    def _run_shared_build_side(
        self, join: Operator, build: Exchange, scope: StageScope
    ) -> Steps[Operator]:
        if properties.join_condition(join) is None or properties.is_null_aware(join):
            return join
        comparisons = list(comparisons_of(self.query, join))
        read = yield from self.runner.run(build, scope, _build_values(comparisons))
        probe = join.inputs[ops.PROBE_SIDE]
        if (measured := (yield from self.runner.measure(read))) is not None:
            probe = self._prune(join, probe, comparisons, measured)
        return join.with_inputs(read, probe)

    def _resolve_partitioned(
        self, join: Operator, build: Exchange, probe: Exchange, scope: StageScope, depth: int
    ) -> Steps[Plan]:
        """Run the build side of a partitioned join, and choose the join strategy by its size."""
        keys = zip(probe.keys, build.keys, build.key_types, strict=True)
        comparisons = [Comparison(key, "Eq", build_key, kind) for key, build_key, kind in keys]
        comparisons += comparisons_of(self.query, join)
        if isinstance(build.input, Read):
            read = build.input
        else:
            read = yield from self.runner.run(build, scope, _build_values(comparisons))
        measured = yield from self.runner.measure(read)

        key_filter = KeyFilter(read, build.keys, probe.keys, properties.nulls_are_equal(join))
        if measured is not None:
            probe = replace(probe, input=self._prune(join, probe.input, comparisons, measured))
            warn_of_many_pairs(self.query, join.with_inputs(read, probe))
            if self._tries_broadcast(join, measured, probe, key_filter, scope):
                probe = self._filter(join, probe, key_filter)
                return (yield from self._broadcast_join(join, measured, probe, scope, depth))

        if read.distribution != "hash":  # it was measured before the joins were ordered
            is_larger = self.costs.table_bytes(read) > self.costs.table_bytes(probe)
            if measured is not None and is_larger and not isinstance(probe.input, Read):
                probe = self._filter(join, probe, key_filter)
                join = building.swap_join_sides(join, len(build.schema), len(probe.schema))
                return (yield from self._resolve_partitioned(join, probe, build, scope, depth))
            read = yield from self.runner.run(build, scope, {})
            yield from self.runner.measure(read)
        if measured is not None:
            probe = self._filter(join, probe, key_filter._replace(build=read))
        probe_rows = yield from self.runner.resolve(probe, scope, depth + 1)
        join = join.with_inputs(read, probe_rows)
        # Only the build side must fit in memory, and it was chosen by an estimate.
        if measured is not None and isinstance(probe_rows, Read):
            other = yield from self.runner.measure(probe_rows)
            if other is not None and other.size.size_bytes < measured.size.size_bytes:
                return building.swap_join_sides(join, len(build.schema), len(probe.schema))
        return join

    def _tries_broadcast(
        self,
        join: Operator,
        build: Measured,
        probe: Exchange,
        key_filter: KeyFilter,
        scope: StageScope,
    ) -> bool:
        """Reserve the memory for a broadcast, if that is correct and cheaper than a shuffle."""
        join_type = properties.join_type(join)
        if not probe.is_optional or join_type not in BY_PROBE_ROW:
            return False
        shuffled_share = 1.0
        if join_type in MATCHED_PROBE_ROWS_ONLY:
            shuffled_share, _ = self.costs.selectivity(key_filter, probe)
        is_cheaper = self.costs.is_worth_a_broadcast(build.size, probe, shuffled_share)
        return is_cheaper and scope.try_reserve(build.size)

    def _broadcast_join(
        self, join: Operator, build: Measured, probe: Exchange, scope: StageScope, depth: int
    ) -> Steps[Plan]:
        """Drop the exchange ``probe``, so that its input runs in the stage of the join."""
        rows: Plan = probe.input
        if depth + ops.depth(rows) + FILTER_DEPTH >= ops.DEPTH_MAX:
            rows = Exchange(rows, "spread", probe.schema)
        rows = yield from self.runner.resolve(rows, scope, depth + 1)
        schema = build.read.schema
        table: Plan = replace(build.read, distribution="broadcast")
        if properties.join_type(join) in EXISTENCE_SIDE and can_drop_repeats(schema):
            table = building.without_repeats(table, expressions.identity_projection(schema.names))
        return building.with_shared_build_side(join).with_inputs(table, rows)

    def _prune(
        self, join: Operator, probe: Plan, comparisons: Iterable[Comparison], build: Measured
    ) -> Plan:
        if properties.join_type(join) not in MATCHED_PROBE_ROWS_ONLY:
            return probe
        is_fragile = hazards.may_fail(join)
        for comparison in comparisons:
            values = build.values.get(comparison.build_value)
            if values is None or (values.has_nulls and properties.nulls_are_equal(join)):
                continue
            among = AmongValues(comparison.allowed(values), comparison.type)
            key = comparison.probe_value
            probe = prune_by_values(self.query, probe, key, among, build, is_fragile=is_fragile)
        return probe

    def _filter(self, join: Operator, probe: Exchange, key_filter: KeyFilter) -> Exchange:
        if properties.join_type(join) not in MATCHED_PROBE_ROWS_ONLY:
            return probe
        # A filter evaluates the keys once more, which must give the same values.
        keys = columns.trace(probe, 0, probe.keys, self.query.functions)
        build_keys = columns.trace(probe, 0, key_filter.build_keys, self.query.functions)
        if expressions.UNKNOWN in keys + build_keys:
            return probe
        scans = (node for node in ops.walk(probe, across=True) if not ops.inputs_of(node))
        probe_rows = max(self.query.estimate(scan).rows for scan in scans)
        placement = MarkerPlacement(self.query, partial(self.costs.appraise, probe_rows=probe_rows))
        return placement.place(probe, key_filter._replace(keys=tuple(keys)))


def _build_values(comparisons: Iterable[Comparison]) -> TypedValues:
    return {comparison.build_value: comparison.type for comparison in comparisons}
