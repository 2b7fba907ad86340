"""Finds the exchanges that a query repeats, so that ``stages`` computes their rows once."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

import pyarrow as pa

from laminar.query.plan import building, properties
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import as_column
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import Exchange, Expression, Operator, Plan, Read
from laminar.query.worker.key_values import KeyValues


@dataclass(frozen=True, slots=True)
class Size:
    """The measured size of a stage's output."""

    rows: int
    size_bytes: int
    values: Mapping[int, KeyValues] = field(default_factory=dict)
    """The values of the observed columns, by position."""


@dataclass(slots=True)
class Reusable:
    """An exchange whose output is kept until the last stage."""

    exchange: Exchange
    scalars: Sequence[Read]
    """The subquery results that the exchange runs with. Other values may give other rows."""
    observed: frozenset[object]
    read: Read | None = None
    """None while the stages below the exchange are being planned."""


class StageOutputs:
    """The repeated exchanges of one query."""

    def __init__(self) -> None:
        self._is_enabled = False
        self._occurrences: list[Exchange] = []
        self._reusable: list[Reusable] = []

    def enable_reuse(self, root: Plan) -> None:
        """Count the exchanges of ``root``."""
        self._is_enabled = True
        self._occurrences = list(_shareable_exchanges(root))

    def expect_repeats(self, exchange: Exchange) -> None:
        """Keep the small output of an exchange that the planner has added, and may add again."""
        if self._is_enabled:
            self._occurrences += [_normalize(exchange)] * 2

    def aggregation_readers(self, plan: Plan) -> int:
        """Count the places that share ``plan``, if it is the exchange of an aggregation; or 1."""
        if not isinstance(plan, Exchange) or not isinstance(plan.input, Operator):
            return 1
        if plan.input.kind is not Kind.AGGREGATE or plan.is_implied:
            return 1
        return self.readers(plan)

    def filters_shared_groups(self, plan: Plan) -> bool:
        """Whether the top stage of ``plan`` finishes a repeated aggregation, and filters it."""
        has_filter = any(operator.kind is Kind.FILTER for operator in ops.walk_operators(plan))
        return has_filter and any(self.aggregation_readers(node) > 1 for node in ops.walk(plan))

    def readers(self, exchange: Exchange) -> int:
        """Count the places of the query that can share the output of ``exchange``."""
        count = self._occurrences.count(_normalize(exchange))
        return count if count > 1 and not ops.is_random(exchange) else 1

    def find(
        self, exchange: Exchange, scalars: Sequence[Read], observed: Iterable[Expression]
    ) -> Reusable | None:
        """Return an equal exchange that is already planned, if there is one."""
        exchange = _normalize(exchange)
        # A small input of a join runs again if that gives the values which prune a large one.
        needed = _identities(observed if exchange.distribution == "spread" else ())
        for earlier in self._reusable:
            has_same_rows = earlier.exchange == exchange and earlier.scalars in ((), scalars)
            if has_same_rows and needed <= earlier.observed:
                return earlier
        return None

    def begin(
        self, exchange: Exchange, scalars: Sequence[Read], observed: Iterable[Expression]
    ) -> Reusable | None:
        """Record that an exchange is being planned. Returns None unless the query repeats it."""
        readers = self.readers(exchange)
        if readers == 1:
            return None
        if exchange.distribution != "spread":  # the other readers will not run what is below
            for inner in list(_shareable_exchanges(exchange.input)) * (readers - 1):
                if inner in self._occurrences:
                    self._occurrences.remove(inner)
        self._reusable.append(Reusable(_normalize(exchange), scalars, _identities(observed)))
        return self._reusable[-1]


def _identities(values: Iterable[Expression]) -> frozenset[object]:
    """Identify each column by its position, and any other value by its expression."""
    return frozenset(column.position if (column := as_column(value)) else value for value in values)


def _shareable_exchanges(plan: Plan) -> Iterator[Exchange]:
    for node in ops.walk(plan, across=True):
        if isinstance(node, Exchange) and node.distribution in ("hash", "gather"):
            yield _normalize(node)


def _normalize(exchange: Exchange) -> Exchange:
    """Clear the flag and the aliases that describe the reader of an exchange, and not its rows."""
    rows = exchange.input
    if (
        exchange.distribution == "spread"
        and isinstance(rows, Operator)
        and rows.kind is Kind.PROJECTION
    ):
        values = [("", value) for _, value in properties.named_outputs(rows)]
        schema = pa.schema([("", data_type) for data_type in exchange.schema.types])
        unnamed = replace(rows, message=building.project(rows.inputs[0], values).message)
        exchange = replace(exchange, input=unnamed, schema=schema)
    return replace(exchange, is_optional=False)
