"""Orders the stages of a plan, and chooses how to join from the sizes of the finished ones.

The build side of a partitioned join runs first. If it is small, it is broadcast, and the probe side
is not shuffled. Where that would be wrong, its keys filter the probe side before the shuffle. If
both sides are shuffled, the smaller one becomes the build side.

The planner waits only where it needs a size. Stages that need none are planned at once, and the
inputs of an operator advance side by side, so independent stages overlap.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, TypeAlias, TypeGuard, TypeVar

import pyarrow as pa

from laminar.io.schema import physical_schema
from laminar.query.memory import Memory, hash_table_bytes
from laminar.query.plan import building, expressions, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.estimates import FILTER_SHARE
from laminar.query.plan.fields import Kind
from laminar.query.plan.in_place import by_partition
from laminar.query.plan.key_filters import KeyFilter, can_filter, has_key_filter, with_filters
from laminar.query.plan.operators import Distribution, Exchange, Operator, Plan, Read, SortKey
from laminar.query.worker.bloom import word_count

T = TypeVar("T")

TINY_BYTES: Final = 1 << 20

SINGLE_SORT_BYTES: Final = 16 << 20
"""One task sorts a result up to this size sooner than ranges can be made of it."""

SHUFFLE_COST: Final = 2
"""The CPU time of shuffling a byte, over that of a byte of a hash table."""

DIRECT_FILTER_SHARE: Final = 8
"""A build side up to this fraction of the memory for broadcasts filters rows as it is."""

_ADDING_NO_ROWS: Final = (Kind.AGGREGATE, Kind.PROJECTION, Kind.FILTER, Kind.SORT)


@dataclass(frozen=True, slots=True)
class Stage:
    """Operators that run without an exchange between them."""

    number: int
    plan: Plan | None
    """None for the whole query, which one task plans and runs."""
    schema: pa.Schema
    output: Distribution | None
    """None for the result of the query."""
    keys: tuple[int, ...] = ()
    releases: tuple[int, ...] = ()
    """The stages whose output no later stage reads."""
    shared: tuple[Read, ...] = ()
    """The results of the shared queries that have run, which scans refer to by position."""
    order: tuple[SortKey, ...] = ()
    """The key of its ranges, or of those that the next stage may make."""
    filters: tuple[int, ...] = ()
    """The stages with Bloom filters that its keys must pass."""
    sample: int | None = None
    """For ranges: the stage whose samples give their boundaries."""

    @property
    def output_schema(self) -> pa.Schema:
        """``schema`` with plain text in place of views, which keep whole pages in memory."""
        return physical_schema(self.schema, ())


class Size(NamedTuple):
    """The output of a stage."""

    rows: int
    size_bytes: int


Steps: TypeAlias = Generator[Stage | None, None, T]
"""Yields each stage, and None while it waits for the size of one."""


@dataclass(slots=True)
class _Scope:
    """The stage that is being planned."""

    free_bytes: int
    """What its broadcasts may still use on each worker."""
    depth: int = 0
    """At least that of the stage, to which each broadcast adds the stage of its probe side."""
    scalars: Sequence[Read] = ()
    """The values of the subqueries that it may use."""

    def can_absorb(self, probe: Plan) -> TypeGuard[Exchange]:
        return (
            isinstance(probe, Exchange)
            and probe.is_optional
            and self.depth + ops.depth(probe.input) < ops.DEPTH_MAX
        )

    def reserve(self, size: Size) -> bool:
        needed = int(hash_table_bytes(*size))
        fits = needed <= self.free_bytes
        self.free_bytes -= needed * fits
        return fits


class StagePlanner:
    """``scanned_bytes`` estimates the size of the inputs below a plan."""

    def __init__(
        self,
        workers: int,
        memory: Memory,
        scanned_bytes: Callable[[Plan], float],
        *,
        has_functions: bool = False,
    ) -> None:
        self.sizes: dict[int, Size | None] = {}
        """The caller adds that of each complete stage, or None if it does not run the stages."""
        self._workers = workers
        self._broadcast_bytes = memory.broadcast_bytes
        self._scanned_bytes = scanned_bytes
        self._has_functions = has_functions  # they may be volatile, or slow on few rows
        self._stages: list[Stage] = []
        self._further_reads: Counter[int] = Counter()
        """How often the output of a stage is still read, less one."""
        self._shared: tuple[Read, ...] = ()
        self._held: list[int] = []
        """The stages of shared queries and subqueries, which are released last."""
        self._repeated: list[Exchange] = []
        self._reusable: list[tuple[Exchange, Sequence[Read], Read]] = []

    def stages(
        self, root: Plan | None, schema: pa.Schema, shared: Iterable[Exchange] = ()
    ) -> Steps[None]:
        """The stages of a query whose result has ``schema``."""
        self._repeated = _repeated(root) if root and not self._has_functions else []
        for exchange in shared:
            self._shared += ((yield from self._hold(exchange)),)
        scope = _Scope(self._broadcast_bytes, ops.depth(root) if root else 0)
        plan = root and (yield from self._resolve(root, scope))
        releases = (*self._release(plan), *dict.fromkeys(self._held)) if plan else ()
        yield Stage(len(self._stages) + 1, plan, schema, None, (), releases, self._shared)

    def _measure(self, read: Read) -> Steps[Size | None]:
        while read.stage not in self.sizes:
            yield None
        return self.sizes[read.stage]

    def _hold(self, exchange: Exchange) -> Steps[Read]:
        read = yield from self._exchange(exchange, ())
        self._held.append(read.stage)
        return read

    def _resolve(self, plan: Plan, scope: _Scope) -> Steps[Plan]:
        """Plan the exchanges of one stage, and replace them with reads."""
        if isinstance(plan, Read):
            return plan
        if isinstance(plan, Exchange):
            if plan.stored_key:
                return (yield from self._resolve(by_partition(plan.input, plan.stored_key), scope))
            return (yield from self._moved(plan, scope))
        if plan.kind is Kind.SCALAR_SUBQUERIES:
            exchanges = (one for one in plan.inputs[1:] if isinstance(one, Exchange))
            scope.scalars = scalars = yield from _side_by_side(map(self._hold, exchanges))
            main = yield from self._resolve(plan.inputs[0], scope)
            scope.scalars = ()
            return plan.over(main, *scalars)
        if properties.is_partitioned_join(plan):
            build, probe = plan.inputs
            if isinstance(build, Exchange) and not self._stays_in_place(build, probe, scope):
                return (yield from self._join(plan, build, probe, scope))
        inputs = yield from _side_by_side(self._resolve(one, scope) for one in plan.inputs)
        return plan.over(*inputs)

    def _moved(self, exchange: Exchange, scope: _Scope) -> Steps[Plan]:
        """A stage that would have one task, and one reader, becomes part of that reader."""
        if below := self._only_input(exchange, scope):
            read = yield from self._exchange(below, scope.scalars)
            size = yield from self._measure(read)
            if size and size.size_bytes <= min(TINY_BYTES, SINGLE_SORT_BYTES):
                return _over(exchange.input, replace(read, distribution="gather"))
            exchange = replace(exchange, input=_over(exchange.input, read))
        if exchange.distribution == "range":
            return (yield from self._ranges(exchange, scope))
        return (yield from self._exchange(exchange, scope.scalars))

    def _only_input(self, exchange: Exchange, scope: _Scope) -> Exchange | None:
        """The hash exchange below operators that add no rows, if one task may take them all."""
        if self._has_functions or exchange.distribution not in ("gather", "merge", "range"):
            return None
        plan = exchange.input
        while isinstance(plan, Operator) and plan.kind in _ADDING_NO_ROWS:
            [plan] = plan.inputs
        if not isinstance(plan, Exchange) or not plan.keys or plan.stored_key:
            return None
        return plan if scope.depth + ops.depth(exchange.input) < ops.DEPTH_MAX else None

    def _stays_in_place(self, build: Exchange, probe: Plan, scope: _Scope) -> bool:
        """Unless a broadcast of it would spare the other side its shuffle."""
        if scope.can_absorb(probe) and not probe.stored_key:
            size = self._scanned_bytes(build)
            if 4 * size <= scope.free_bytes and size * self._workers <= self._scanned_bytes(probe):
                return False
        return bool(build.stored_key)

    def _join(self, join: Operator, build: Exchange, probe: Plan, scope: _Scope) -> Steps[Plan]:
        filters = can_filter(join, build)
        if scope.can_absorb(probe) and self._is_tiny(build, scope):
            whole = Exchange(build.input, "broadcast", build.schema)
            tiny = yield from self._exchange(whole, scope.scalars)
            keys = KeyFilter(join, tiny, build.keys) if filters else None
            return (yield from self._broadcast_join(join, tiny, probe, scope, keys))
        built = yield from self._exchange(build, scope.scalars)
        size = yield from self._measure(built)
        keys, exchanges = None, ops.hash_exchanges(probe)
        if size and self._is_worth_sending(size, probe, filters=filters):
            shared = replace(built, distribution="broadcast")
            if filters and _Scope(self._broadcast_bytes // DIRECT_FILTER_SHARE).reserve(size):
                keys = KeyFilter(join, shared, build.keys)
            if scope.can_absorb(probe) and scope.reserve(size):
                return (yield from self._broadcast_join(join, shared, probe, scope, keys))
        if size and filters and {len(one.keys) for one in exchanges} == {len(build.keys)}:
            all_move = not any(one.stored_key for one in exchanges)
            if keys is not None:
                self._further_reads[built.stage] += len(exchanges)
                probe = with_filters(probe, keys.before)
            elif all_move and self._is_worth_a_bloom_filter(size, probe):
                probe = yield from self._with_bloom_filter(built, probe)
        probe = yield from self._resolve(probe, scope)
        joined = join.over(built, probe)
        # Only the build side must fit in memory, and DataFusion chose it from estimates.
        if size and isinstance(probe, Read):
            other = yield from self._measure(probe)
            if other and other.size_bytes < size.size_bytes:
                return building.swapped(joined, len(built.schema), len(probe.schema))
        return joined

    def _is_worth_sending(self, build: Size, probe: Plan, *, filters: bool) -> bool:
        """Whether a hash table on every worker costs less than a shuffle of the probe side."""
        saved = SHUFFLE_COST * self._scanned_bytes(probe)
        is_reduced = ops.contains(probe, Kind.HASH_JOIN) and ops.contains(probe, Kind.FILTER)
        if filters or is_reduced or has_key_filter(probe):
            saved *= FILTER_SHARE  # most of its rows would not reach the shuffle
        return (self._workers - 1) * hash_table_bytes(*build) + build.size_bytes <= saved

    def _is_worth_a_bloom_filter(self, build: Size, probe: Plan) -> bool:
        """The build side is read once more to make the filter, and every worker holds that."""
        size_bytes = 8 * word_count(build.rows)
        fits = size_bytes <= self._broadcast_bytes // DIRECT_FILTER_SHARE
        return (
            fits and build.size_bytes + self._workers * size_bytes <= self._scanned_bytes(probe) / 2
        )

    def _with_bloom_filter(self, built: Read, probe: Plan) -> Steps[Plan]:
        written = self._stages[built.stage - 1]
        self._further_reads[built.stage] += 1
        rows = Read(built.stage, "hash", written.schema)
        bloom = yield from self._run(Stage(0, rows, written.schema, "bloom", written.keys), ())
        self._further_reads[bloom.stage] += len(ops.hash_exchanges(probe)) - 1
        return with_filters(probe, lambda it: replace(it, filters=(*it.filters, bloom.stage)))

    def _broadcast_join(
        self, join: Operator, build: Read, probe: Exchange, scope: _Scope, keys: KeyFilter | None
    ) -> Steps[Plan]:
        if filtered := keys and keys.before_other_joins(probe):
            self._further_reads[build.stage] += 1
            probe = filtered
        scope.depth += ops.depth(probe.input)
        rows = yield from self._resolve(probe.input, scope)
        return building.with_shared_build_side(join).over(build, rows)

    def _is_tiny(self, build: Exchange, scope: _Scope) -> bool:
        """Whether it is part of a table that is too small to be worth measuring first."""
        kinds = (Kind.PARQUET_SCAN, Kind.FILTER, Kind.PROJECTION)
        if not all(isinstance(it, Operator) and it.kind in kinds for it in ops.walk(build.input)):
            return False
        size = math.ceil(self._scanned_bytes(build))
        return size <= TINY_BYTES and scope.reserve(Size(size // 4, size))

    def _ranges(self, exchange: Exchange, scope: _Scope) -> Steps[Read]:
        """Boundaries need a sample of all rows, so any but a table's are first kept as they are."""
        if (sample := (yield from self._scanned_sample(exchange, scope))) is not None:
            scanning = Stage(0, exchange.input, exchange.schema, "range", order=exchange.order)
            return (yield from self._run(replace(scanning, sample=sample), scope.scalars))
        rows = yield from self._exchange(replace(exchange, distribution="spread"), scope.scalars)
        size = yield from self._measure(rows)
        if size and (size.size_bytes <= SINGLE_SORT_BYTES or not size.rows):
            return replace(rows, distribution="gather")
        moving = Stage(0, rows, rows.schema, "range", order=exchange.order, sample=rows.stage)
        return (yield from self._run(moving, ()))

    def _scanned_sample(self, exchange: Exchange, scope: _Scope) -> Steps[int | None]:
        """The stage that samples a large Parquet table: its keys cost little to read twice."""
        scan = exchange.input
        if self._has_functions or not _is_whole_parquet_scan(scan):
            return None
        if self._scanned_bytes(scan) <= SINGLE_SORT_BYTES:
            return None
        positions = [key.position for key in exchange.order]
        keys = scans.with_output_columns(scan, positions)
        schema = pa.schema(map(exchange.schema.field, positions))
        order = tuple(key._replace(position=at) for at, key in enumerate(exchange.order))
        read = yield from self._run(Stage(0, keys, schema, "sample", order=order), scope.scalars)
        self._held.append(read.stage)
        size = yield from self._measure(read)
        return read.stage if size is None or size.rows else None

    def _exchange(self, exchange: Exchange, scalars: Sequence[Read]) -> Steps[Read]:
        """Rows that the query needs twice are computed once."""
        plain = replace(exchange, is_optional=False)
        for earlier, its_scalars, read in self._reusable:
            if earlier == plain and its_scalars in ((), scalars):
                return read
        read = yield from self._new_exchange(exchange, scalars)
        if plain in self._repeated:
            self._reusable.append((plain, scalars, read))
            self._held.append(read.stage)
        return read

    def _new_exchange(self, exchange: Exchange, scalars: Sequence[Read]) -> Steps[Read]:
        """Keys that are not columns are computed and sent as further columns."""
        scope = _Scope(self._broadcast_bytes, ops.depth(exchange.input), scalars)
        for read in ops.walk(exchange.input):
            if isinstance(read, Read) and (size := self.sizes.get(read.stage)):
                scope.reserve(size)  # keys that filter these rows
        plan, schema = (yield from self._resolve(exchange.input, scope)), exchange.schema
        columns = [
            (name, expressions.column(name, position)) for position, name in enumerate(schema.names)
        ]
        positions = []
        for key, kind in zip(exchange.keys, exchange.key_types, strict=True):
            found = expressions.as_column(key)
            positions.append(len(columns) if found is None else found.position)
            if found is None:
                columns.append(("computed key", key))
                schema = schema.append(pa.field("computed key", kind))
        if len(schema) > len(exchange.schema):
            plan = building.project(plan, columns)
        stage = Stage(0, plan, schema, exchange.distribution, tuple(positions))
        read = yield from self._run(
            replace(stage, order=exchange.order, filters=exchange.filters), scalars
        )
        return replace(read, schema=exchange.schema)

    def _run(self, stage: Stage, scalars: Sequence[Read]) -> Steps[Read]:
        """Complete ``stage``, which has no number yet."""
        number, plan = (
            len(self._stages) + 1,
            stage.plan and building.with_subqueries(stage.plan, scalars),
        )
        releases = self._release(plan, stage.filters)
        self._stages.append(
            replace(stage, number=number, plan=plan, releases=releases, shared=self._shared)
        )
        yield self._stages[-1]
        return Read(number, stage.output or "gather", stage.schema)

    def _release(self, plan: Plan | None, filters: Sequence[int] = ()) -> tuple[int, ...]:
        reads = [
            *filters,
            *(it.stage for it in (ops.walk(plan) if plan else ()) if isinstance(it, Read)),
        ]
        reads = [stage for stage in reads if stage not in self._held]
        self._further_reads.subtract(reads)
        return tuple(stage for stage in dict.fromkeys(reads) if self._further_reads[stage] < 0)


def _is_whole_parquet_scan(plan: Plan) -> TypeGuard[Operator]:
    if not isinstance(plan, Operator) or plan.kind is not Kind.PARQUET_SCAN:
        return False
    return scans.limit_of(plan) is None


def _over(operators: Plan, rows: Read) -> Plan:
    """A chain of operators, with ``rows`` in place of the exchange at its end."""
    if isinstance(operators, Operator):
        return operators.over(_over(operators.inputs[0], rows))
    return rows


def _repeated(root: Plan) -> list[Exchange]:
    """The hash exchanges that occur several times, and would give the same rows each time."""
    nodes = ops.walk(root, across=True)
    found = [replace(it, is_optional=False) for it in nodes if isinstance(it, Exchange) and it.keys]
    return [it for n, it in enumerate(found) if it in found[:n] and not ops.is_random(it)]


def _side_by_side(branches: Iterable[Steps[T]]) -> Steps[list[T]]:
    """Advance each branch as far as it can go, and wait only when all do."""
    unfinished, results = dict(enumerate(branches)), {}
    while True:
        for number, branch in list(unfinished.items()):
            try:
                while stage := next(branch):
                    yield stage
            except StopIteration as end:
                results[number] = end.value
                del unfinished[number]
        if not unfinished:
            return [results[number] for number in sorted(results)]
        yield None
