"""The vocabulary of adaptive planning: the query, its stages, and coroutines that await sizes."""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol, TypeAlias, TypeVar

import pyarrow as pa

from laminar.io.schema import physical_schema
from laminar.query.distribution.estimation.plans import Estimator
from laminar.query.distribution.stage_outputs import Size, StageOutputs
from laminar.query.inputs.row_groups import RowGroupPruner
from laminar.query.memory import hash_table_bytes
from laminar.query.plan.operators import (
    Distribution,
    Exchange,
    Expression,
    OutputStep,
    Plan,
    Read,
    SortKey,
)
from laminar.query.worker.key_values import KeyValues

T = TypeVar("T")

TypedValues: TypeAlias = Mapping[Expression, pa.DataType]


class BloomTest(NamedTuple):
    """A Bloom filter that the output rows of a stage must pass."""

    stage: int
    """The stage that builds the filter."""
    positions: tuple[int, ...]
    """The output columns that are tested."""


@dataclass(frozen=True, slots=True)
class Stage:
    """Operators that run without an exchange between them."""

    number: int
    plan: Plan | None
    """The operators; None if one task plans and runs the whole query, or the next shared one."""
    schema: pa.Schema
    output: Distribution | None
    """How the output is distributed; None for the result of the query."""
    keys: tuple[int, ...] = ()
    """The positions of the columns that the output is hashed by."""
    releases: tuple[int, ...] = ()
    """The earlier stages whose output no later stage reads."""
    shared: Mapping[int, Read] = field(default_factory=dict)
    """The results of the shared queries that have run, by the numbers that scans refer to."""
    order: tuple[SortKey, ...] = ()
    """The sort key by which this stage forms ranges, or which it samples for the next stage."""
    filters: tuple[BloomTest, ...] = ()
    sample: int | None = None
    """For a range output: the stage whose samples give the boundaries."""
    step: OutputStep | None = None
    observed: Mapping[Expression, int] = field(default_factory=dict)
    """The position of each expression whose values the tasks report to the driver."""

    @property
    def output_schema(self) -> pa.Schema:
        """``schema`` with plain strings in place of views, which keep whole pages in memory."""
        metadata: Any = self.schema.metadata  # only a result has any: its features
        return pa.schema(list(physical_schema(self.schema, ())), metadata)


class Measured(NamedTuple):
    """The output of a finished stage."""

    read: Read
    size: Size
    values: Mapping[Expression, KeyValues]
    """The values of the observed expressions."""


@dataclass(slots=True)
class QueryContext:
    """The facts that are shared while one query is planned."""

    pruner: RowGroupPruner
    scanned_bytes: Callable[[Plan], float]
    """Estimates the size of the inputs below a plan."""
    batch_rows: int
    functions: Collection[str]
    """The user's functions, which may be volatile, or slow even on few rows."""
    observes_values: bool = True
    outputs: StageOutputs = field(default_factory=StageOutputs)
    relied_on: set[int] = field(default_factory=set)
    """The stages whose values are part of later plans, so that a rerun must not change them."""
    warnings: list[str] = field(default_factory=list)
    estimate: Estimator = field(init=False)

    def __post_init__(self) -> None:
        self.estimate = Estimator(self.pruner.estimate)


@dataclass(slots=True)
class StageScope:
    """The memory, subqueries and inputs of the stage that is being planned."""

    free_bytes: int
    """The memory on each worker that is left for the stage's broadcasts."""
    scalars: Sequence[Read] = ()
    """The results of the scalar subqueries that the stage may use."""
    owned: list[int] = field(default_factory=list)
    """The stages that have run for this one. Only it and the stages below it read them."""

    def try_reserve(self, size: Size) -> bool:
        """Reserve memory for the hash table of a broadcast. Returns False if it does not fit."""
        needed_bytes = int(hash_table_bytes(size.rows, size.size_bytes))
        if needed_bytes > self.free_bytes:
            return False
        self.free_bytes -= needed_bytes
        return True


Steps: TypeAlias = Generator[Stage | None, None, T]
"""A planning coroutine: yields each new stage, or None while it waits for a size; returns ``T``."""


class StageRunner(Protocol):
    """The part of ``stages.StagePlanner`` that joins and filters use."""

    def resolve(self, plan: Plan, scope: StageScope, depth: int) -> Steps[Plan]:
        """Plan the exchanges of a part of a stage, below ``depth`` levels of operators."""

    def run(self, exchange: Exchange, scope: StageScope, observed: TypedValues) -> Steps[Read]:
        """Plan the stage below ``exchange``, unless an equal one already computes its rows."""

    def measure(self, read: Read) -> Steps[Measured | None]:
        """Wait for the stage of ``read``. Returns None if the query is only explained."""


def interleave(branches: Iterable[Steps[T]]) -> Steps[list[T]]:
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
