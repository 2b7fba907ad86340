"""Orders the joins of a graph greedily: the two parts with the smallest result are joined next.

Only parts with a common key are joined, so the order never adds a cross join. The estimates
know nothing of hot keys, so two tables that refer to a third are not joined with each other first.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations

import pyarrow as pa

from laminar.query.distribution.estimation.conditions import DEFAULT_SELECTIVITY, estimate_value
from laminar.query.distribution.estimation.model import ColumnEstimate, Estimate, joined
from laminar.query.distribution.joins.graph import Condition, JoinGraph, numbers_in, on_columns
from laminar.query.distribution.steps import QueryContext
from laminar.query.plan import building, expressions
from laminar.query.plan.fields import Schema
from laminar.query.plan.operators import BUILD_SIDE, PROBE_SIDE, Exchange, Expression, Plan
from laminar.query.plan.properties import JoinCondition


@dataclass(frozen=True, slots=True, eq=False)
class _Part:
    """An input, or the join of several."""

    plan: Plan
    inputs: frozenset[int]
    numbers: Sequence[int]
    """The graph's numbers of the columns that the plan emits."""
    keys: Mapping[int, Sequence[Expression]]
    """The members of each key class that other parts still have to match."""
    key_estimates: Mapping[int, ColumnEstimate]
    estimate: Estimate


class JoinOrder:
    """Builds the plan of one graph."""

    def __init__(self, query: QueryContext, graph: JoinGraph) -> None:
        self._query = query
        self._graph = graph
        self._untested = list(graph.conditions)
        self._parts = [
            self._make_part(source.plan, frozenset([index]), source.numbers, graph.keys_of(index))
            for index, source in enumerate(graph.inputs)
        ]

    def plan(self) -> Plan:
        """Return a plan with the graph's output columns."""
        while len(self._parts) > 1:
            pairs = combinations(self._parts, 2)
            connected = [pair for pair in pairs if _common_classes(*pair)]
            first, second = min(connected, key=lambda pair: self.rank(*pair))
            self._parts.remove(first)
            self._parts.remove(second)
            self._parts.append(self._join(first, second))
        [result] = self._parts
        outputs = [(name, on_columns(value, result.numbers)) for name, value in self._graph.outputs]
        return building.project(result.plan, outputs)

    def rank(self, first: _Part, second: _Part) -> tuple[bool, float]:
        """The pair with the lowest rank is joined next."""
        return self._joins_foreign_keys(first, second), self._cost(first, second)

    def _joins_foreign_keys(self, first: _Part, second: _Part) -> bool:
        """Whether the common keys seem to identify the rows of a third part.

        A placeholder such as user 0, which that part lacks, would give a quadratic result.
        """
        classes = _common_classes(first, second)

        def has_primary_key(part: _Part) -> bool:
            return any(part.key_estimates[index].is_dense for index in classes)

        if has_primary_key(first) or has_primary_key(second):
            return False
        if any(has_primary_key(part) for part in self._parts if part.keys.keys() >= set(classes)):
            return True
        equated = self._graph.equated_inputs
        return not any(pair & first.inputs and pair & second.inputs for pair in equated)

    def _cost(self, first: _Part, second: _Part) -> float:
        """The estimated size of a join's result, plus that of its build side."""
        keys = [
            (first.key_estimates[index], second.key_estimates[index])
            for index in _common_classes(first, second)
        ]
        rows = joined(first.estimate, second.estimate, keys).rows
        if self._testable(first.inputs | second.inputs):
            rows *= DEFAULT_SELECTIVITY
        row_bytes = first.estimate.row_bytes + second.estimate.row_bytes
        build_bytes = min(first.estimate.size_bytes, second.estimate.size_bytes)
        return rows * row_bytes + build_bytes

    def _testable(self, inputs: frozenset[int]) -> list[Condition]:
        return [condition for condition in self._untested if condition.inputs <= inputs]

    def _join(self, first: _Part, second: _Part) -> _Part:
        inputs = first.inputs | second.inputs
        conditions = self._testable(inputs)
        self._untested = [condition for condition in self._untested if condition not in conditions]
        # Each test sees only the rows that have passed the tests before it.
        tests = [condition.expression for condition in conditions if condition.can_fail]
        if safe := [condition.expression for condition in conditions if not condition.can_fail]:
            tests.insert(0, expressions.binary("And", *safe))

        keys = self._remaining_keys(first, second)
        later_uses = [value for _, value in self._graph.outputs] + tests[1:]
        later_uses += [condition.expression for condition in self._untested]
        later_uses += [member for members in keys.values() for member in members]
        needed = numbers_in(later_uses)
        available = [*first.numbers, *second.numbers]
        projection = [position for position, number in enumerate(available) if number in needed]
        numbers = [available[position] for position in projection]

        condition = self._join_condition(tests[0], first, second) if tests else None
        plan = building.inner_join(*self._exchanges(first, second), condition, projection)
        for test in tests[1:]:
            test_on_join = on_columns(test, numbers)
            plan = building.filter_rows(plan, test_on_join, len(numbers), self._query.batch_rows)
        return self._make_part(plan, inputs, numbers, keys)

    def _remaining_keys(self, first: _Part, second: _Part) -> dict[int, Sequence[Expression]]:
        keys = {**first.keys, **second.keys}
        for index in _common_classes(first, second):
            # The join has made the members equal. The smaller side tells more about the values.
            smaller = min(first, second, key=lambda part: part.estimate.rows)
            keys[index] = smaller.keys[index][:1]
        open_classes = {index for part in self._parts for index in part.keys}
        return {index: members for index, members in keys.items() if index in open_classes}

    def _exchanges(self, first: _Part, second: _Part) -> tuple[Exchange, Exchange]:
        """Partition both parts by keys that make all members of their common classes equal."""
        pairs: list[tuple[Expression, Expression]] = []
        key_types: list[pa.DataType] = []
        for index in _common_classes(first, second):
            left, right = first.keys[index], second.keys[index]
            pairs += [(left[0], member) for member in right]
            pairs += [(member, right[0]) for member in left[1:]]
            key_types += [self._graph.key_classes[index].type] * (len(pairs) - len(key_types))

        def exchange(part: _Part, side: int) -> Exchange:
            keys = tuple(on_columns(pair[side], part.numbers) for pair in pairs)
            schema = self._graph.schema_of(part.numbers)
            return Exchange(part.plan, "hash", schema, keys, tuple(key_types), is_optional=True)

        return exchange(first, BUILD_SIDE), exchange(second, PROBE_SIDE)

    def _join_condition(self, test: Expression, build: _Part, probe: _Part) -> JoinCondition:
        used = numbers_in([test])
        numbers = []
        sources = []
        for side, part in enumerate((build, probe)):
            for position, number in enumerate(part.numbers):
                if number in used:
                    numbers.append(number)
                    sources.append((side, position))
        schema = self._query.pruner.engine.encoded_schema(self._graph.schema_of(numbers))
        fields = schema.messages(Schema.COLUMNS)
        return JoinCondition(on_columns(test, numbers), sources, fields)

    def _make_part(
        self,
        plan: Plan,
        inputs: frozenset[int],
        numbers: Sequence[int],
        keys: Mapping[int, Sequence[Expression]],
    ) -> _Part:
        estimate = self._query.estimate(plan)
        key_estimates = {
            index: estimate_value(on_columns(members[0], numbers), estimate)
            for index, members in keys.items()
        }
        return _Part(plan, inputs, numbers, keys, key_estimates, estimate)


def _common_classes(first: _Part, second: _Part) -> list[int]:
    return sorted(first.keys.keys() & second.keys.keys())
