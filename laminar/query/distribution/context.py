"""What the parts of the adaptive planner know of a query, and how they have stages run."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Protocol

from laminar.query.distribution.estimation.model import Estimate
from laminar.query.distribution.estimation.plans import Estimator
from laminar.query.distribution.stage_outputs import StageOutputs
from laminar.query.distribution.steps import Measured, StageScope, Steps, TypedValues
from laminar.query.engine import Engine
from laminar.query.plan.operators import Exchange, Expression, Operator, Plan, Read
from laminar.query.worker.key_values import KeyValues


class ScanPruner(Protocol):
    """The statistics of a query's tables. Expressions refer to the columns of a scan's table.

    A method that prunes returns the same scan object if it excludes nothing.
    """

    shared: dict[int, Estimate]
    """The estimate of each shared query, which the planner adds."""

    @property
    def engine(self) -> Engine:
        """A session on the driver."""

    def estimate(self, scan: Operator) -> Estimate:
        """Estimate the rows that a scan reads, with all columns of its table."""

    def by_condition(self, scan: Operator, condition: Expression) -> Operator:
        """Skip the row groups in which no row meets ``condition``."""

    def by_values(self, scan: Operator, key: Expression, values: KeyValues) -> Operator:
        """Skip the row groups in which ``key`` has none of ``values``, apart from null."""

    def by_rank(self, scan: Operator, key: Expression, rows: float, *, highest: bool) -> Operator:
        """Keep just the row groups with the lowest or ``highest`` keys that have ``rows`` rows."""

    def can_filter_rows(self, scan: Operator, names: Collection[str]) -> bool:
        """Whether a Parquet scan can test these columns, and skip the rows that fail."""

    def has_trusted_indexes(self, scan: Operator) -> bool:
        """Whether the page indexes and Bloom filters of a scan's files are known to be right."""


@dataclass(slots=True)
class QueryContext:
    """The facts that are shared while one query is planned."""

    pruner: ScanPruner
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


class StageRunner(Protocol):
    """The part of ``stages.StagePlanner`` that joins and filters use."""

    def resolve(self, plan: Plan, scope: StageScope, depth: int) -> Steps[Plan]:
        """Plan the exchanges of a part of a stage, below ``depth`` levels of operators."""

    def run(self, exchange: Exchange, scope: StageScope, observed: TypedValues) -> Steps[Read]:
        """Plan the stage below ``exchange``, unless an equal one already computes its rows."""

    def measure(self, read: Read) -> Steps[Measured | None]:
        """Wait for the stage of ``read``. Returns None if the query is only explained."""
