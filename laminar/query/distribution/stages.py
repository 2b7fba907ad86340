"""Turns exchanges into stages while the query runs, adapting to the sizes of finished stages.

``joins`` chooses how each join runs, and ``filters`` uses finished stages to narrow later scans. An
exchange is omitted if its input turns out to be partitioned by its keys.

The planner is a generator, which waits only where it needs a size. Stages that need none are
planned at once, and the inputs of an operator are interleaved, so independent stages overlap.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

import pyarrow as pa

from laminar.query.distribution.filters import key_filters, pruning
from laminar.query.distribution.filters.condition_order import order_conditions
from laminar.query.distribution.filters.row_filters import add_row_filters
from laminar.query.distribution.filters.top_k import bound_top_k
from laminar.query.distribution.in_place import is_partitioned_by, scan_by_partition
from laminar.query.distribution.joins.costs import JoinCosts
from laminar.query.distribution.joins.planner import FILTER_DEPTH, JoinPlanner
from laminar.query.distribution.stage_outputs import Size
from laminar.query.distribution.steps import (
    BloomTest,
    Measured,
    QueryContext,
    Stage,
    StageScope,
    Steps,
    TypedValues,
    interleave,
)
from laminar.query.memory import Memory
from laminar.query.plan import building, columns, expressions, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import Kind
from laminar.query.plan.literals import has_literals
from laminar.query.plan.operators import (
    Exchange,
    Expression,
    KeyFilter,
    Operator,
    Plan,
    Read,
    TieBreaker,
)

TINY_BYTES: Final = 1 << 20
"""Up to this size, one task finishes all partitions of a hash exchange."""

SINGLE_SORT_BYTES: Final = 16 << 20
"""Up to this size, sorting a result in one task is faster than partitioning it by range."""

_ADDS_NO_ROWS: Final = (Kind.AGGREGATE, Kind.PROJECTION, Kind.FILTER, Kind.SORT)
_UNNUMBERED: Final = 0


class StagePlanner:
    """Plans the stages of one query. The caller runs them, and reports their :attr:`sizes`."""

    def __init__(self, query: QueryContext, workers: int, memory: Memory) -> None:
        self.sizes: dict[int, Size | None] = {}
        """The size of each complete stage, by number. A caller that runs no stage enters None."""
        self._query = query
        self._costs = JoinCosts(query, workers, memory.broadcast_bytes)
        self._joins = JoinPlanner(query, self._costs, self)
        self._stages: list[Stage] = []
        self._shared: Mapping[int, Read] = {}
        self._result_scope = self._new_scope(())
        """The scope of the last stage, which owns the outputs that any stage may read."""
        self._bloom_stages: dict[int, int] = {}
        """The stage that builds the Bloom filter of a stage's keys, by the number of the latter."""

    def stages(
        self, root: Plan | None, schema: pa.Schema, shared: Mapping[int, Exchange]
    ) -> Steps[None]:
        """Yield the stages of the ``shared`` queries and of ``root``, whose result has ``schema``.

        After a None, planning can continue once :attr:`sizes` has a new entry.
        """
        scope = self._result_scope
        if root is not None and not self._query.functions:
            self._query.outputs.enable_reuse(root)
        for number, exchange in shared.items():
            if exchange.is_single_task:
                stage = Stage(_UNNUMBERED, None, exchange.schema, "spread")
                read = yield from self._emit(stage, self._new_scope(()))
                scope.owned.append(read.stage)
            else:
                read = yield from self.run(exchange, scope, {})
            self._shared = {**self._shared, number: read}
            yield from self.measure(read)
            self._query.pruner.shared[number] = self._query.estimate(read)
        plan = None if root is None else (yield from self.resolve(root, scope, depth=0))
        yield from self._emit(Stage(_UNNUMBERED, plan, schema, output=None), scope)

    def resolve(self, plan: Plan, scope: StageScope, depth: int) -> Steps[Plan]:
        """Plan the exchanges of a part of a stage, and return it with reads in their place."""
        if isinstance(plan, Read):
            return plan
        if isinstance(plan, Exchange):
            return (yield from self._resolve_exchange(plan, scope, depth))
        if plan.kind is Kind.SCALAR_SUBQUERIES:
            return (yield from self._resolve_subqueries(plan, scope, depth))
        if plan.kind in ops.JOINS:
            return (yield from self._joins.resolve(plan, scope, depth))
        plan = yield from bound_top_k(self._query, self, plan, scope)
        inputs = (self.resolve(child, scope, depth + 1) for child in plan.inputs)
        return plan.with_inputs(*(yield from interleave(inputs)))

    def _resolve_subqueries(self, plan: Operator, scope: StageScope, depth: int) -> Steps[Plan]:
        """Run scalar subqueries, and then their main query, pruned by their values."""
        main_query, *children = plan.inputs
        subqueries = [child for child in children if isinstance(child, Exchange)]
        compared = pruning.subqueries_in_filters(main_query)
        runs = []
        for position, subquery in enumerate(subqueries):
            result = subquery.schema.field(0)
            observed = {expressions.column(result.name, 0): result.type}
            runs.append(self.run(subquery, scope, observed if position in compared else {}))
        scalars = yield from interleave(runs)
        results = {}
        for position in compared:
            if (measured := (yield from self.measure(scalars[position]))) is not None:
                results[position] = measured
        main_query = pruning.prune_by_subqueries(self._query, main_query, results)
        scope.scalars = scalars
        main_query = yield from self.resolve(main_query, scope, depth + 1)
        scope.scalars = ()
        return plan.with_inputs(main_query, *scalars)

    def _resolve_exchange(self, exchange: Exchange, scope: StageScope, depth: int) -> Steps[Plan]:
        """Run the stage below ``exchange``, or inline it into its only reader if it is tiny.

        ::

            Exchange(gather)
              Aggregate(final)      ->    Aggregate(final)
                Exchange(hash k)            Read(stage 1, gather)
        """
        if exchange.stored_key:
            unshuffled = scan_by_partition(exchange.input, exchange.stored_key)
            return (yield from self.resolve(unshuffled, scope, depth))
        is_repeated = self._query.outputs.readers(exchange) > 1
        if (exchange.is_optional or exchange.is_implied) and not is_repeated:
            return (yield from self._run_unless_partitioned(exchange, scope, depth))
        hash_input = self._input_of_inlinable_stage(exchange, depth)
        if hash_input is not None:
            read = yield from self.run(hash_input, scope, {})
            measured = yield from self.measure(read)
            if measured and measured.size.size_bytes <= min(TINY_BYTES, SINGLE_SORT_BYTES):
                return building.with_leaf(exchange.input, replace(read, distribution="gather"))
            exchange = replace(exchange, input=building.with_leaf(exchange.input, read))
        if exchange.distribution == "range":
            read = yield from self._run_range_exchange(exchange, scope)
            return replace(read, offset_column=exchange.offset_column)
        return (yield from self.run(exchange, scope, {}))

    def _run_unless_partitioned(
        self, exchange: Exchange, scope: StageScope, depth: int
    ) -> Steps[Plan]:
        inner = self._new_scope(scope.scalars)
        rows = yield from self.resolve(exchange.input, inner, depth=0)
        used_bytes = self._costs.broadcast_bytes - inner.free_bytes
        is_shallow = depth + ops.depth(rows) + FILTER_DEPTH < ops.DEPTH_MAX
        if is_shallow and used_bytes <= scope.free_bytes and is_partitioned_by(rows, exchange.keys):
            scope.free_bytes -= used_bytes
            scope.owned += inner.owned
            return rows
        read = yield from self._send(exchange, rows, inner, {})
        scope.owned.append(read.stage)
        return read

    def _input_of_inlinable_stage(self, exchange: Exchange, depth: int) -> Exchange | None:
        """Return the hash exchange whose size decides whether to inline ``exchange.input``."""
        if self._query.functions or exchange.distribution not in ("gather", "merge", "range"):
            return None
        node = exchange.input
        while isinstance(node, Operator) and node.kind in _ADDS_NO_ROWS:
            [node] = node.inputs
        if not isinstance(node, Exchange) or not node.keys or node.stored_key or node.is_implied:
            return None
        return node if depth + ops.depth(exchange.input) < ops.DEPTH_MAX else None

    # -- range partitioning ----------------------------------------------------------------------

    def _run_range_exchange(self, exchange: Exchange, scope: StageScope) -> Steps[Read]:
        """Partition rows by range, in two stages, because the boundaries need a sample of all rows.

        A Parquet table is scanned twice. Any other input is computed once, and kept unsorted.
        """
        stage = Stage(_UNNUMBERED, exchange.input, exchange.schema, "range")
        stage = replace(stage, order=exchange.order, step=exchange.step)
        inner = self._new_scope(scope.scalars)
        sample_stage = yield from self._sample_table(exchange, scope)
        if sample_stage is None:
            spread = replace(exchange, distribution="spread", offset_column=None)
            unsorted = yield from self.run(spread, inner, {})
            measured = yield from self.measure(unsorted)
            size = None if measured is None else measured.size
            if size is not None and (size.size_bytes <= SINGLE_SORT_BYTES or size.rows == 0):
                scope.owned += inner.owned
                return replace(unsorted, distribution="gather")
            stage = replace(stage, plan=unsorted, step=None)
            sample_stage = unsorted.stage
            inner.scalars = ()
        read = yield from self._emit(replace(stage, sample=sample_stage), inner)
        scope.owned.append(read.stage)
        return read

    def _sample_table(self, exchange: Exchange, scope: StageScope) -> Steps[int | None]:
        """Sample the sort keys of a large Parquet table, which cost little to read twice.

        Returns the number of the sampling stage; None for any other input, or without rows.
        """
        positions = [key.position for key in exchange.order]
        key_scan = None if self._query.functions else _scan_of_columns(exchange.input, positions)
        if key_scan is None or self._query.scanned_bytes(exchange.input) <= SINGLE_SORT_BYTES:
            return None
        key_schema = pa.schema(map(exchange.schema.field, positions))
        # A tie breaker is the last key.
        step = TieBreaker(len(positions) - 1) if isinstance(exchange.step, TieBreaker) else None
        order = tuple(key._replace(position=index) for index, key in enumerate(exchange.order))
        stage = Stage(_UNNUMBERED, key_scan, key_schema, "sample", order=order, step=step)
        sample = yield from self._emit(stage, self._new_scope(scope.scalars))
        scope.owned.append(sample.stage)
        measured = yield from self.measure(sample)
        if measured is not None and measured.size.rows == 0:
            return None
        return sample.stage

    # -- emitting stages -------------------------------------------------------------------------

    def run(self, exchange: Exchange, scope: StageScope, observed: TypedValues) -> Steps[Read]:
        """Plan the stage below ``exchange``, unless an equal one already computes its rows."""
        if (earlier := self._query.outputs.find(exchange, scope.scalars, observed)) is not None:
            while earlier.read is None:
                yield None
            return replace(earlier.read, schema=exchange.schema)
        reusable = self._query.outputs.begin(exchange, scope.scalars, observed)
        inner = self._new_scope(scope.scalars)
        rows = yield from self.resolve(exchange.input, inner, depth=0)
        read = yield from self._send(exchange, rows, inner, observed)
        if reusable is not None:
            reusable.read = read
            scope = self._result_scope
        scope.owned.append(read.stage)
        return read

    def measure(self, read: Read) -> Steps[Measured | None]:
        """Wait for the stage of ``read``. Returns None if the query is only explained."""
        while read.stage not in self.sizes:
            yield None
        size = self.sizes[read.stage]
        if size is None:
            return None
        self._query.estimate.correct_stage(read, size)
        observed = self._stages[read.stage - 1].observed
        values = {value: size.values[position] for value, position in observed.items()}
        # A reader that reuses the stage may have other names for its columns.
        for position, name in enumerate(read.schema.names):
            if position in size.values:
                values[expressions.column(name, position)] = size.values[position]
        return Measured(read, size, values)

    def _send(
        self, exchange: Exchange, rows: Plan, scope: StageScope, observed: TypedValues
    ) -> Steps[Read]:
        """Emit the stage that sends the resolved plan ``rows`` into ``exchange``."""
        observed = {
            value: value_type
            for value, value_type in observed.items()
            if self._query.observes_values and has_literals(value_type)
        }
        read = yield from self._emit(_stage_for(exchange, rows, observed), scope)
        return replace(read, schema=exchange.schema, keys=exchange.keys)  # without computed keys

    def _emit(self, stage: Stage, scope: StageScope) -> Steps[Read]:
        """Number ``stage``, yield it to the caller, and return a read of its output."""
        marked = stage.plan
        if marked is not None:
            stage = yield from self._apply_filters(stage, marked, scope)
        number = len(self._stages) + 1
        blooms = [self._bloom_stages[owned] for owned in scope.owned if owned in self._bloom_stages]
        stage = replace(stage, number=number, releases=(*scope.owned, *blooms), shared=self._shared)
        self._stages.append(stage)
        self._query.estimate.add_stage(number, marked)
        yield stage
        return Read(number, stage.output or "gather", stage.schema)

    def _apply_filters(self, stage: Stage, marked: Plan, scope: StageScope) -> Steps[Stage]:
        """Replace the markers of a stage with semi joins and Bloom filters."""

        def try_reserve(key_filter: KeyFilter) -> bool:
            size = self.sizes[key_filter.build.stage]
            return bool(size and self._costs.fits_a_semi_join(size) and scope.try_reserve(size))

        marked = key_filters.add_semi_joins(marked, try_reserve)
        plan = key_filters.without_markers(marked)
        outputs = [value for _, value in expressions.identity_projection(stage.schema.names)]
        tests = []
        for build, build_keys, keys, *_ in key_filters.filters_on_output(marked, outputs):
            size = self.sizes[build.stage]
            can_build = stage.output is not None and build_keys == build.keys
            if size and can_build and self._costs.is_worth_a_bloom_filter(size, plan):
                bloom_stage = yield from self._build_bloom_filter(build)
                tests.append(BloomTest(bloom_stage, tuple(map(outputs.index, keys))))
        plan = ops.rewrite(plan, partial(order_conditions, self._query))
        plan = ops.rewrite(plan, partial(add_row_filters, self._query))
        plan = building.with_subqueries(plan, scope.scalars)
        return replace(stage, plan=plan, filters=tuple(tests))

    def _build_bloom_filter(self, build: Read) -> Steps[int]:
        if build.stage not in self._bloom_stages:
            # The schema of the stage, unlike that of ``build``, includes computed keys.
            source = self._stages[build.stage - 1]
            rows = Read(build.stage, "hash", source.schema)
            stage = Stage(_UNNUMBERED, rows, source.schema, "bloom", source.keys)
            bloom = yield from self._emit(stage, self._new_scope(()))
            self._bloom_stages[build.stage] = bloom.stage
        return self._bloom_stages[build.stage]

    def _new_scope(self, scalars: Sequence[Read]) -> StageScope:
        return StageScope(self._costs.broadcast_bytes, scalars)


def _stage_for(exchange: Exchange, plan: Plan, observed: TypedValues) -> Stage:
    """Build the stage that sends ``plan`` into ``exchange``. Computed keys become extra columns."""
    schema = exchange.schema
    sent = expressions.identity_projection(schema.names)
    positions: dict[Expression, int] = {}
    key_types = dict(zip(exchange.keys, exchange.key_types, strict=True))
    for key, key_type in {**key_types, **observed}.items():
        column = expressions.as_column(key)
        if column is not None:
            positions[key] = column.position
        else:
            positions[key] = len(sent)
            sent.append(("computed key", key))
            schema = schema.append(pa.field("computed key", key_type))
    if len(schema) > len(exchange.schema):
        plan = building.project(plan, sent)
    return Stage(
        _UNNUMBERED,
        plan,
        schema,
        exchange.distribution,
        keys=tuple(positions[key] for key in exchange.keys),
        order=exchange.order,
        step=exchange.step,
        observed={value: positions[value] for value in observed},
    )


def _scan_of_columns(plan: Plan, positions: Sequence[int]) -> Operator | None:
    """Build a scan of only some columns of ``plan``, if that projects a whole Parquet table."""
    if not isinstance(plan, Operator):
        return None
    if plan.kind is Kind.PARQUET_SCAN and scans.limit_of(plan) is None:
        scanned = scans.output_columns(plan)
        return scans.with_projection(plan, [scanned[position] for position in positions])
    if plan.kind is not Kind.PROJECTION:
        return None
    outputs = properties.named_outputs(plan)
    values = [outputs[position][1] for position in positions]
    node: Plan = plan.inputs[0]
    while isinstance(node, Operator) and node.kind in (Kind.PROJECTION, Kind.PARQUET_SCAN):
        values = columns.trace(node, 0, values)
        if expressions.UNKNOWN in values:
            break
        if node.kind is Kind.PARQUET_SCAN:
            names = (outputs[position][0] for position in positions)
            return scans.with_projection(node, zip(names, values, strict=True))
        [node] = node.inputs
    return None
