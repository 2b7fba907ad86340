"""Orders the stages of a plan, and chooses how to join from the sizes of the finished ones.

The build side of a partitioned join runs first. If it is small, it is broadcast, and the probe side
is not shuffled. Where that would be wrong, its keys filter the probe side before the shuffle. If
both sides are shuffled, the smaller one becomes the build side.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, TypeAlias, TypeGuard, TypeVar

import pyarrow as pa

from laminar.io.schema import physical_schema
from laminar.query.plan import operators as ops
from laminar.query.plan.operators import (
    Distribution,
    Exchange,
    Expression,
    JoinType,
    Kind,
    Operator,
    Plan,
    Read,
)

T = TypeVar("T")

HASH_TABLE_ROW_BYTES: Final = 32
TINY_BYTES: Final = 1 << 20

MATCHED_PROBE_ROWS_ONLY: Final = (
    JoinType.INNER,
    JoinType.LEFT,
    JoinType.LEFT_SEMI,
    JoinType.LEFT_ANTI,
    JoinType.LEFT_MARK,
    JoinType.RIGHT_SEMI,
)
"""Joins whose output does not depend on probe rows without a match."""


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

    @property
    def output_schema(self) -> pa.Schema:
        """``schema`` with plain text in place of views, which keep whole pages in memory."""
        return physical_schema(self.schema, ())


class Size(NamedTuple):
    """The output of a stage."""

    rows: int
    size_bytes: int


Steps: TypeAlias = Generator[Stage, Size | None, T]
"""Yields each stage, and is sent the size of its output, or None if it is not run."""


@dataclass(slots=True)
class _Memory:
    """What the broadcasts of one stage may still use on each worker."""

    free_bytes: int
    depth: int = 0
    """At least that of the stage, to which each broadcast adds the stage of its probe side."""

    def can_absorb(self, probe: Plan) -> TypeGuard[Exchange]:
        return (
            isinstance(probe, Exchange)
            and probe.is_optional
            and self.depth + ops.depth(probe.input) < ops.DEPTH_MAX
        )

    def reserve(self, size: Size) -> bool:
        needed = 2 * size.size_bytes + HASH_TABLE_ROW_BYTES * size.rows  # the batches are joined
        fits = needed <= self.free_bytes
        self.free_bytes -= needed * fits
        return fits


class StagePlanner:
    """``scanned_bytes`` estimates the size of the inputs below a plan."""

    def __init__(
        self, workers: int, broadcast_bytes: int, scanned_bytes: Callable[[Plan], float]
    ) -> None:
        self._workers = workers
        self._broadcast_bytes = broadcast_bytes
        self._scanned_bytes = scanned_bytes
        self._sizes: list[Size | None] = []
        self._further_reads: Counter[int] = Counter()
        """How often the output of a stage is still read, less one."""
        self._shared: tuple[Read, ...] = ()
        self._scalars: list[Read] = []
        """The values of the subqueries that the current stage may use."""
        self._held: list[int] = []
        """The stages of both, which are released last."""

    def stages(
        self, root: Plan | None, schema: pa.Schema, shared: Iterable[Exchange] = ()
    ) -> Steps[None]:
        """The stages of a query whose result has ``schema``."""
        for exchange in shared:
            self._shared += ((yield from self._hold(exchange)),)
        memory = _Memory(self._broadcast_bytes, ops.depth(root) if root else 0)
        plan = root and (yield from self._resolve(root, memory))
        releases = (*self._release(plan), *self._held) if plan else ()
        yield Stage(len(self._sizes) + 1, plan, schema, None, (), releases, self._shared)

    def _hold(self, exchange: Exchange) -> Steps[Read]:
        read = yield from self._exchange(exchange)
        self._held.append(read.stage)
        return read

    def _with_subqueries(self, plan: Operator, memory: _Memory) -> Steps[Plan]:
        scalars = []
        for exchange in plan.inputs[1:]:
            if isinstance(exchange, Exchange):
                scalars.append((yield from self._hold(exchange)))
        self._scalars = scalars
        main = yield from self._resolve(plan.inputs[0], memory)
        self._scalars = []
        return plan.over(main, *scalars)

    def _resolve(self, plan: Plan, memory: _Memory) -> Steps[Plan]:
        """Run the exchanges of one stage, and replace them with reads."""
        if isinstance(plan, Read):
            return plan
        if isinstance(plan, Exchange):
            return (yield from self._exchange(plan))
        if plan.kind is Kind.SCALAR_SUBQUERIES:
            return (yield from self._with_subqueries(plan, memory))
        if ops.is_partitioned_join(plan):
            build, probe = plan.inputs
            if isinstance(build, Exchange):
                return (yield from self._join(plan, build, probe, memory))
        inputs = []
        for one in plan.inputs:
            inputs.append((yield from self._resolve(one, memory)))
        return plan.over(*inputs)

    def _join(self, join: Operator, build: Exchange, probe: Plan, memory: _Memory) -> Steps[Plan]:
        if memory.can_absorb(probe) and self._is_tiny(build, memory):
            tiny = yield from self._exchange(Exchange(build.input, "broadcast", build.schema))
            return (yield from self._broadcast_join(join, tiny, probe, memory))
        built = yield from self._exchange(build)
        size = self._sizes[built.stage - 1]
        if size and size.size_bytes * self._workers <= self._scanned_bytes(probe):
            if memory.can_absorb(probe) and memory.reserve(size):
                shared = yield from self._run(built, build.schema, "broadcast")
                return (yield from self._broadcast_join(join, shared, probe, memory))
            key_bytes = size.size_bytes * len(build.keys) // max(1, len(build.schema))
            if (
                ops.join_type(join) in MATCHED_PROBE_ROWS_ONLY
                and ops.contains(build, Kind.FILTER)  # otherwise most keys have a match
                and _Memory(self._broadcast_bytes).reserve(Size(size.rows, key_bytes))
                and {len(one.keys) for one in ops.hash_exchanges(probe)} == {len(build.keys)}
            ):
                schema = pa.schema((f"key {n}", kind) for n, kind in enumerate(build.key_types))
                keys = ops.project(built, zip(schema.names, build.keys, strict=True))
                self._further_reads[built.stage] += 1
                shared = yield from self._run(keys, schema, "broadcast")
                self._further_reads[shared.stage] += len(ops.hash_exchanges(probe)) - 1
                probe = _filtered(probe, join, shared)
        probe = yield from self._resolve(probe, memory)
        other = self._sizes[probe.stage - 1] if isinstance(probe, Read) else None
        # Only the build side must fit in memory, and DataFusion chose it from estimates.
        if isinstance(probe, Read) and size and other and other.size_bytes < size.size_bytes:
            return ops.swapped(join, built, probe)
        return join.over(built, probe)

    def _broadcast_join(
        self, join: Operator, build: Read, probe: Exchange, memory: _Memory
    ) -> Steps[Plan]:
        memory.depth += ops.depth(probe.input)
        rows = yield from self._resolve(probe.input, memory)
        return ops.with_shared_build_side(join).over(build, rows)

    def _is_tiny(self, build: Exchange, memory: _Memory) -> bool:
        """Whether it is part of a table that is too small to be worth measuring first."""
        kinds = (Kind.PARQUET_SCAN, Kind.FILTER, Kind.PROJECTION)
        if not all(isinstance(it, Operator) and it.kind in kinds for it in ops.walk(build.input)):
            return False
        size = math.ceil(self._scanned_bytes(build))
        return size <= TINY_BYTES and memory.reserve(Size(size // 4, size))

    def _exchange(self, exchange: Exchange) -> Steps[Read]:
        """Keys that are not columns are computed and sent as further columns."""
        memory = _Memory(self._broadcast_bytes, ops.depth(exchange.input))
        for read in ops.walk(exchange.input):
            if isinstance(read, Read) and (size := self._sizes[read.stage - 1]):
                memory.reserve(size)  # keys that filter these rows
        plan, schema = (yield from self._resolve(exchange.input, memory)), exchange.schema
        columns = [(name, ops.column(name, position)) for position, name in enumerate(schema.names)]
        positions = []
        for key, kind in zip(exchange.keys, exchange.key_types, strict=True):
            found = ops.as_column(key)
            positions.append(len(columns) if found is None else found.position)
            if found is None:
                columns.append(("computed key", key))
                schema = schema.append(pa.field("computed key", kind))
        if len(schema) > len(exchange.schema):
            plan = ops.project(plan, columns)
        read = yield from self._run(plan, schema, exchange.distribution, tuple(positions))
        return replace(read, schema=exchange.schema)

    def _run(
        self, plan: Plan, schema: pa.Schema, output: Distribution, keys: tuple[int, ...] = ()
    ) -> Steps[Read]:
        number = len(self._sizes) + 1
        plan = ops.with_subqueries(plan, self._scalars)
        stage = Stage(number, plan, schema, output, keys, self._release(plan), self._shared)
        self._sizes.append((yield stage))
        return Read(number, output, schema)

    def _release(self, plan: Plan) -> tuple[int, ...]:
        reads = [one.stage for one in ops.walk(plan) if isinstance(one, Read)]
        reads = [stage for stage in reads if stage not in self._held]
        self._further_reads.subtract(reads)
        return tuple(stage for stage in dict.fromkeys(reads) if self._further_reads[stage] < 0)


def _filtered(probe: Plan, join: Operator, keys: Read) -> Plan:
    """Drop the rows without one of ``keys`` before each exchange that partitions ``probe``.

    The join is right for any hash function, so a row of such an exchange can affect only probe rows
    with its own key, whatever operators lie between them.
    """
    if isinstance(probe, Operator):
        return probe.over(*(_filtered(one, join, keys) for one in probe.inputs))
    if not isinstance(probe, Exchange) or not probe.keys:
        return probe

    def matching(rows: Plan, expressions: Iterable[Expression]) -> Operator:
        columns = (ops.column(name, position) for position, name in enumerate(keys.schema.names))
        return ops.semi_join(join, keys, rows, zip(columns, expressions, strict=True))

    rows, columns = probe.input, [ops.as_column(key) for key in probe.keys]
    if isinstance(rows, Operator):
        groups = ops.group_keys(rows)
        grouped = [groups[it.position] for it in columns if it and it.position < len(groups)]
        if len(grouped) == len(columns):  # whole groups are dropped, so they need not be computed
            return replace(probe, input=rows.over(matching(rows.inputs[0], grouped)))
    return replace(probe, input=matching(rows, probe.keys))
