"""Turns exchanges into stages while the query runs, adapting to the sizes of finished stages.

The build side of a partitioned join runs first. If it is small, it is broadcast, and the probe side
is not shuffled::

    HashJoin(partitioned)          HashJoin(shared build side)
      Exchange(hash k)       ->      Read(stage 1, broadcast)
        Scan(customers)              Scan(orders)
      Exchange(hash k)
        Scan(orders)

Where that would be wrong, the build keys filter the probe side before the shuffle. If both sides
are shuffled, the smaller one becomes the build side.

The planner is a generator, which waits only where it needs a size. Stages that need none are
planned at once, and the inputs of an operator are interleaved, so independent stages overlap.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final, TypeAlias, TypeGuard, TypeVar

import pyarrow as pa

from laminar.io.schema import physical_schema
from laminar.query.distribution.in_place import scan_by_partition
from laminar.query.distribution.join_costs import JoinCosts, StageScope
from laminar.query.distribution.key_filters import (
    KeyFilter,
    can_filter,
    filter_exchanges,
    with_bloom_filter,
)
from laminar.query.distribution.stage_outputs import Size, StageOutputs
from laminar.query.memory import Memory
from laminar.query.plan import building, expressions, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import Distribution, Exchange, Operator, Plan, Read, SortKey

T = TypeVar("T")

TINY_BYTES: Final = 1 << 20
"""Up to this size, a table is broadcast unmeasured, and one task finishes all hash partitions."""

SINGLE_SORT_BYTES: Final = 16 << 20
"""Up to this size, sorting a result in one task is faster than partitioning it by range."""

_ADDS_NO_ROWS: Final = (Kind.AGGREGATE, Kind.PROJECTION, Kind.FILTER, Kind.SORT)
_UNNUMBERED: Final = 0


@dataclass(frozen=True, slots=True)
class Stage:
    """Operators that run without an exchange between them."""

    number: int
    plan: Plan | None
    """The operators; None if one task plans and runs the whole query."""
    schema: pa.Schema
    output: Distribution | None
    """How the output is distributed; None for the result of the query."""
    keys: tuple[int, ...] = ()
    """The positions of the columns that the output is hashed by."""
    releases: tuple[int, ...] = ()
    """The earlier stages whose output no later stage reads."""
    shared: tuple[Read, ...] = ()
    """The results of the shared queries that have run, which scans refer to by position."""
    order: tuple[SortKey, ...] = ()
    """The sort key by which this stage forms ranges, or which it samples for the next stage."""
    filters: tuple[int, ...] = ()
    """The stages whose Bloom filters the key of an output row must pass."""
    sample: int | None = None
    """For a range output: the stage whose samples give the boundaries."""

    @property
    def output_schema(self) -> pa.Schema:
        """``schema`` with plain strings in place of views, which keep whole pages in memory."""
        return physical_schema(self.schema, ())


Steps: TypeAlias = Generator[Stage | None, None, T]
"""A planning coroutine: yields each new stage, or None while it waits for a size; returns ``T``."""


class StagePlanner:
    """Plans the stages of one query. The caller runs them, and reports their :attr:`sizes`.

    ``scanned_bytes`` estimates the size of the inputs below a plan. ``has_functions`` says that the
    query has user-defined functions, which may be volatile, or slow even on few rows.
    """

    def __init__(
        self,
        workers: int,
        memory: Memory,
        scanned_bytes: Callable[[Plan], float],
        *,
        has_functions: bool = False,
    ) -> None:
        self.sizes: dict[int, Size | None] = {}
        """The size of each complete stage, by number. A caller that runs no stage enters None."""
        self._costs = JoinCosts(workers, memory.broadcast_bytes, scanned_bytes)
        self._has_functions = has_functions
        self._stages: list[Stage] = []
        self._outputs = StageOutputs()
        self._shared: tuple[Read, ...] = ()

    def stages(
        self, root: Plan | None, schema: pa.Schema, shared: Iterable[Exchange] = ()
    ) -> Steps[None]:
        """Yield the stages of the ``shared`` queries and of ``root``, whose result has ``schema``.

        After a None, planning can continue once :attr:`sizes` has a new entry.
        """
        if root is not None and not self._has_functions:
            self._outputs.enable_reuse(root)
        for exchange in shared:
            read = yield from self._run_and_pin(exchange)
            self._shared += (read,)
        plan = None
        releases: tuple[int, ...] = ()
        if root is not None:
            scope = StageScope(self._costs.broadcast_bytes, ops.depth(root))
            plan = yield from self._resolve(root, scope)
            releases = self._outputs.record_reads(plan) + self._outputs.pinned
        number = len(self._stages) + 1
        yield Stage(number, plan, schema, output=None, releases=releases, shared=self._shared)

    def _resolve(self, plan: Plan, scope: StageScope) -> Steps[Plan]:
        """Plan the exchanges of one stage, and return the stage with reads in their place."""
        if isinstance(plan, Read):
            return plan
        if isinstance(plan, Exchange):
            if plan.stored_key:
                unshuffled = scan_by_partition(plan.input, plan.stored_key)
                return (yield from self._resolve(unshuffled, scope))
            return (yield from self._resolve_exchange(plan, scope))
        if plan.kind is Kind.SCALAR_SUBQUERIES:
            subqueries = [child for child in plan.inputs[1:] if isinstance(child, Exchange)]
            scalars = yield from _interleave(map(self._run_and_pin, subqueries))
            scope.scalars = scalars
            main_query = yield from self._resolve(plan.inputs[0], scope)
            scope.scalars = ()
            return plan.with_inputs(main_query, *scalars)
        if properties.is_partitioned_join(plan):
            build, probe = plan.inputs
            keeps_partitions = self._costs.keeps_stored_partitions
            if isinstance(build, Exchange) and not keeps_partitions(build, probe, scope):
                return (yield from self._resolve_join(plan, build, probe, scope))
        inputs = yield from _interleave(self._resolve(child, scope) for child in plan.inputs)
        return plan.with_inputs(*inputs)

    def _resolve_exchange(self, exchange: Exchange, scope: StageScope) -> Steps[Plan]:
        """Run the stage below ``exchange``, or inline it into its only reader if it is tiny.

        ::

            Exchange(gather)
              Aggregate(final)      ->    Aggregate(final)
                Exchange(hash k)            Read(stage 1, gather)
        """
        hash_input = self._input_of_inlinable_stage(exchange, scope)
        if hash_input is not None:
            read = yield from self._run_or_reuse(hash_input, scope.scalars)
            size = yield from self._wait_for_size(read)
            if size is not None and size.size_bytes <= min(TINY_BYTES, SINGLE_SORT_BYTES):
                return _replace_leaf(exchange.input, replace(read, distribution="gather"))
            exchange = replace(exchange, input=_replace_leaf(exchange.input, read))
        if exchange.distribution == "range":
            return (yield from self._run_range_exchange(exchange, scope))
        return (yield from self._run_or_reuse(exchange, scope.scalars))

    def _input_of_inlinable_stage(self, exchange: Exchange, scope: StageScope) -> Exchange | None:
        """Return the hash exchange whose size decides whether to inline ``exchange.input``."""
        if self._has_functions or exchange.distribution not in ("gather", "merge", "range"):
            return None
        node = exchange.input
        while isinstance(node, Operator) and node.kind in _ADDS_NO_ROWS:
            [node] = node.inputs
        if not isinstance(node, Exchange) or not node.keys or node.stored_key:
            return None
        if not scope.has_room_for(exchange.input):
            return None
        return node

    # -- joins -----------------------------------------------------------------------------------

    def _resolve_join(
        self, join: Operator, build: Exchange, probe: Plan, scope: StageScope
    ) -> Steps[Plan]:
        """Run the build side of a partitioned join, and choose the join strategy by its size."""
        costs = self._costs
        filters_probe = can_filter(join, build)
        key_filter = None

        # A tiny table is not worth measuring first.
        if scope.can_absorb(probe) and costs.try_reserve_unmeasured(build, scope, TINY_BYTES):
            unhashed = Exchange(build.input, "broadcast", build.schema)
            broadcast = yield from self._run_or_reuse(unhashed, scope.scalars)
            if filters_probe:
                key_filter = KeyFilter(join, broadcast, build.keys)
            return (yield from self._broadcast_join(join, broadcast, probe, scope, key_filter))

        build_read = yield from self._run_or_reuse(build, scope.scalars)
        size = yield from self._wait_for_size(build_read)
        if size is None:
            probe = yield from self._resolve(probe, scope)
            return join.with_inputs(build_read, probe)

        if costs.is_worth_a_broadcast(size, probe, filters_probe=filters_probe):
            broadcast = replace(build_read, distribution="broadcast")
            if filters_probe and costs.fits_a_semi_join(size):
                key_filter = KeyFilter(join, broadcast, build.keys)
            if scope.can_absorb(probe) and scope.try_reserve(size.rows, size.size_bytes):
                return (yield from self._broadcast_join(join, broadcast, probe, scope, key_filter))

        if filters_probe and _is_hashed_by_whole_key(probe, len(build.keys)):
            probe = yield from self._add_runtime_filter(build_read, size, probe, key_filter)
        probe = yield from self._resolve(probe, scope)
        join = join.with_inputs(build_read, probe)
        # Only the build side must fit in memory, and DataFusion chose it from estimates.
        if isinstance(probe, Read):
            probe_size = yield from self._wait_for_size(probe)
            if probe_size is not None and probe_size.size_bytes < size.size_bytes:
                return building.swap_join_sides(join, len(build_read.schema), len(probe.schema))
        return join

    def _broadcast_join(
        self,
        join: Operator,
        build: Read,
        probe: Exchange,
        scope: StageScope,
        key_filter: KeyFilter | None,
    ) -> Steps[Plan]:
        """Drop the exchange ``probe``, so that its input runs in the stage of the join."""
        if key_filter is not None:
            filtered_probe = key_filter.filter_nested_build_side(probe)
            if filtered_probe is not None:
                self._outputs.expect_extra_reads(build.stage, 1)
                probe = filtered_probe
        scope.depth += ops.depth(probe.input)
        probe_rows = yield from self._resolve(probe.input, scope)
        return building.with_shared_build_side(join).with_inputs(build, probe_rows)

    def _add_runtime_filter(
        self, build: Read, build_size: Size, probe: Plan, key_filter: KeyFilter | None
    ) -> Steps[Plan]:
        """Filter the exchanges of ``probe`` by ``key_filter``, or else by a cheap Bloom filter."""
        exchanges = ops.hash_exchanges(probe)
        if key_filter is not None:
            self._outputs.expect_extra_reads(build.stage, len(exchanges))
            return filter_exchanges(probe, key_filter.filter_exchange)
        skips_a_shuffle = any(exchange.stored_key for exchange in exchanges)
        if skips_a_shuffle or not self._costs.is_worth_a_bloom_filter(build_size, probe):
            return probe

        # The schema of the stage, unlike that of ``build``, includes computed keys.
        build_stage = self._stages[build.stage - 1]
        build_rows = Read(build.stage, "hash", build_stage.schema)
        self._outputs.expect_extra_reads(build.stage, 1)
        stage = Stage(_UNNUMBERED, build_rows, build_stage.schema, "bloom", build_stage.keys)
        bloom = yield from self._emit(stage, scalars=())
        self._outputs.expect_extra_reads(bloom.stage, len(exchanges) - 1)
        return with_bloom_filter(probe, bloom.stage)

    # -- range partitioning ----------------------------------------------------------------------

    def _run_range_exchange(self, exchange: Exchange, scope: StageScope) -> Steps[Read]:
        """Partition rows by range, in two stages, because the boundaries need a sample of all rows.

        A Parquet table is scanned twice. Any other input is computed once, and kept unsorted.
        """
        stage = Stage(_UNNUMBERED, exchange.input, exchange.schema, "range", order=exchange.order)
        sample_stage = yield from self._sample_table(exchange, scope)
        if sample_stage is not None:
            return (yield from self._emit(replace(stage, sample=sample_stage), scope.scalars))
        spread = replace(exchange, distribution="spread")
        unsorted = yield from self._run_or_reuse(spread, scope.scalars)
        size = yield from self._wait_for_size(unsorted)
        if size is not None and (size.size_bytes <= SINGLE_SORT_BYTES or size.rows == 0):
            return replace(unsorted, distribution="gather")
        stage = replace(stage, plan=unsorted, sample=unsorted.stage)
        return (yield from self._emit(stage, scalars=()))

    def _sample_table(self, exchange: Exchange, scope: StageScope) -> Steps[int | None]:
        """Sample the sort keys of a large Parquet table, which cost little to read twice.

        Returns the number of the sampling stage; None for any other input, or without rows.
        """
        scan = exchange.input
        if self._has_functions or not _is_unlimited_parquet_scan(scan):
            return None
        if self._costs.scanned_bytes(scan) <= SINGLE_SORT_BYTES:
            return None
        positions = [key.position for key in exchange.order]
        key_scan = scans.with_output_columns(scan, positions)
        key_schema = pa.schema(map(exchange.schema.field, positions))
        order = tuple(key._replace(position=index) for index, key in enumerate(exchange.order))
        stage = Stage(_UNNUMBERED, key_scan, key_schema, "sample", order=order)
        sample = yield from self._emit(stage, scope.scalars)
        self._outputs.pin(sample.stage)
        size = yield from self._wait_for_size(sample)
        if size is not None and size.rows == 0:
            return None
        return sample.stage

    # -- emitting stages -------------------------------------------------------------------------

    def _run_and_pin(self, exchange: Exchange) -> Steps[Read]:
        """Run a shared query or a scalar subquery, whose result any later stage may read."""
        read = yield from self._run_or_reuse(exchange, scalars=())
        self._outputs.pin(read.stage)
        return read

    def _run_or_reuse(self, exchange: Exchange, scalars: Sequence[Read]) -> Steps[Read]:
        """Run ``exchange``, unless an equal exchange already computes its rows."""
        read = self._outputs.find_reusable(exchange, scalars)
        if read is None:
            read = yield from self._run_exchange(exchange, scalars)
            self._outputs.keep_if_repeated(exchange, scalars, read)
        return read

    def _run_exchange(self, exchange: Exchange, scalars: Sequence[Read]) -> Steps[Read]:
        """Emit the stage below ``exchange``, after all stages that it reads."""
        scope = StageScope(self._costs.broadcast_bytes, ops.depth(exchange.input), scalars)
        # The semi joins of key filters already use some of the stage's memory.
        for filter_keys in ops.reads(exchange.input):
            size = self.sizes.get(filter_keys.stage)
            if size is not None:
                scope.try_reserve(size.rows, size.size_bytes)
        plan = yield from self._resolve(exchange.input, scope)
        read = yield from self._emit(_stage_for(exchange, plan), scalars)
        return replace(read, schema=exchange.schema)  # without computed keys

    def _emit(self, stage: Stage, scalars: Sequence[Read]) -> Steps[Read]:
        """Number ``stage``, yield it to the caller, and return a read of its output."""
        number = len(self._stages) + 1
        plan = stage.plan
        if plan is not None:
            plan = building.with_subqueries(plan, scalars)
        releases = self._outputs.record_reads(plan, stage.filters)
        stage = replace(stage, number=number, plan=plan, releases=releases, shared=self._shared)
        self._stages.append(stage)
        yield stage
        return Read(number, stage.output or "gather", stage.schema)

    def _wait_for_size(self, read: Read) -> Steps[Size | None]:
        while read.stage not in self.sizes:
            yield None
        return self.sizes[read.stage]


def _stage_for(exchange: Exchange, plan: Plan) -> Stage:
    """Build the stage that sends ``plan`` into ``exchange``. Computed keys become extra columns."""
    schema = exchange.schema
    columns = expressions.identity_projection(schema.names)
    key_positions = []
    for key, key_type in zip(exchange.keys, exchange.key_types, strict=True):
        column = expressions.as_column(key)
        if column is not None:
            key_positions.append(column.position)
        else:
            key_positions.append(len(columns))
            columns.append(("computed key", key))
            schema = schema.append(pa.field("computed key", key_type))
    if len(schema) > len(exchange.schema):
        plan = building.project(plan, columns)
    return Stage(
        _UNNUMBERED,
        plan,
        schema,
        exchange.distribution,
        keys=tuple(key_positions),
        order=exchange.order,
        filters=exchange.filters,
    )


def _is_hashed_by_whole_key(probe: Plan, key_count: int) -> bool:
    """Whether ``probe`` has hash exchanges, and each of them has as many keys as the join."""
    key_counts = {len(exchange.keys) for exchange in ops.hash_exchanges(probe)}
    return key_counts == {key_count}


def _is_unlimited_parquet_scan(plan: Plan) -> TypeGuard[Operator]:
    if not isinstance(plan, Operator) or plan.kind is not Kind.PARQUET_SCAN:
        return False
    return scans.limit_of(plan) is None


def _replace_leaf(chain: Plan, read: Read) -> Plan:
    """Put ``read`` in place of the exchange at the bottom of a chain of single-input operators."""
    if isinstance(chain, Operator):
        return chain.with_inputs(_replace_leaf(chain.inputs[0], read))
    return read


def _interleave(branches: Iterable[Steps[T]]) -> Steps[list[T]]:
    """Advance each branch as far as it can go, wait only when all do, and return their results."""
    unfinished = dict(enumerate(branches))
    results = {}
    while True:
        for index, branch in list(unfinished.items()):
            try:
                while stage := next(branch):
                    yield stage
            except StopIteration as stop:
                results[index] = stop.value
                del unfinished[index]
        if not unfinished:
            return [results[index] for index in sorted(results)]
        yield None
