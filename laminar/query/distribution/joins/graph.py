"""Takes adjacent inner joins apart, so that ``order`` can join their inputs in any order.

The columns of all inputs are numbered consecutively, and all expressions refer to those numbers::

    HashJoin(b = c)                   inputs       A(a0, x1), B(b2, y3), C(c4)
      HashJoin(a = b, x < y)    ->    key classes  {a0, b2, c4}
        A, B                          conditions   x1 < y3
      C

Invariant: no order evaluates an expression that can fail on a row that the query's order has not.
A join with such a key therefore stays an input, and such a condition waits for all the inputs that
were joined before it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeGuard

import pyarrow as pa

from laminar.query.plan import columns, expressions, properties
from laminar.query.plan.fallibility import can_fail
from laminar.query.plan.fields import JoinType, Kind
from laminar.query.plan.operators import Exchange, Expression, Operator, Plan


class Input(NamedTuple):
    """A relation that is joined."""

    plan: Plan
    numbers: range
    """The numbers of its columns."""


class KeyClass(NamedTuple):
    """Expressions that are equal in every row of the result. Each uses columns of one input."""

    members: list[Expression]
    type: pa.DataType


class Condition(NamedTuple):
    """A condition on the columns of several inputs."""

    expression: Expression
    inputs: frozenset[int]
    """The indexes of the inputs that must be joined before it is tested."""
    can_fail: bool


@dataclass(slots=True)
class JoinGraph:
    """An inner join of any number of inputs."""

    inputs: list[Input] = field(default_factory=list)
    fields: list[pa.Field[Any]] = field(default_factory=list)
    """The columns of all inputs, by number."""
    key_classes: list[KeyClass] = field(default_factory=list)
    equated_inputs: list[frozenset[int]] = field(default_factory=list)
    """The pairs of inputs whose keys the query itself compares."""
    conditions: list[Condition] = field(default_factory=list)
    """In the order in which the query tests them."""
    outputs: list[tuple[str, Expression]] = field(default_factory=list)

    @property
    def has_cycle(self) -> bool:
        """Whether the inputs have more equalities between them than it takes to join them."""
        return sum(len(key_class.members) - 1 for key_class in self.key_classes) >= len(self.inputs)

    def inputs_of(self, expression: Expression) -> frozenset[int]:
        """The indexes of the inputs whose columns ``expression`` uses."""
        numbers = numbers_in([expression])
        indexed = enumerate(self.inputs)
        return frozenset(
            index for index, source in indexed if not numbers.isdisjoint(source.numbers)
        )

    def schema_of(self, numbers: Iterable[int]) -> pa.Schema:
        """The schema of a plan that emits these columns."""
        return pa.schema([self.fields[number] for number in numbers])

    def keys_of(self, index: int) -> dict[int, list[Expression]]:
        """The keys of an input, by the index of their class."""
        keys: dict[int, list[Expression]] = {}
        own_numbers = set(self.inputs[index].numbers)
        for class_index, key_class in enumerate(self.key_classes):
            for member in key_class.members:
                if numbers_in([member]) <= own_numbers:
                    keys.setdefault(class_index, []).append(member)
        return keys


def numbers_in(values: Iterable[Expression]) -> set[int]:
    """The numbers of the columns that any of ``values`` uses."""
    return {column.position for value in values for column in expressions.columns_in(value).columns}


def on_columns(value: Expression, numbers: Sequence[int]) -> Expression:
    """Translate an expression of a graph for a plan that emits the columns ``numbers``."""
    return expressions.substitute_columns(
        value, lambda column: expressions.column(column.name, numbers.index(column.position))
    )


def join_graph(join: Operator, functions: Collection[str]) -> JoinGraph | None:
    """Return the graph of ``join`` and the joins directly below; None if it has only one order."""
    reader = _GraphReader(functions)
    if not reader.is_movable(join):
        return None
    values = reader.read_join(join)
    graph = reader.graph
    members = (member for key_class in graph.key_classes for member in key_class.members)
    if len(graph.inputs) <= 2 or any(len(graph.inputs_of(member)) != 1 for member in members):
        return None
    names = [column.name for column in columns.output_columns(join) or ()]
    graph.outputs = list(zip(names, values, strict=True))
    return graph


class _GraphReader:
    """Each ``read`` method adds to the graph, and returns the value of each output column."""

    def __init__(self, functions: Collection[str]) -> None:
        self.graph = JoinGraph()
        self._functions = functions

    def is_movable(self, plan: Plan) -> TypeGuard[Operator]:
        """Whether ``plan`` is an inner join that may change places with its neighbours."""
        if not isinstance(plan, Operator) or plan.kind is not Kind.HASH_JOIN or plan.is_placed:
            return False
        if properties.join_type(plan) is not JoinType.INNER:
            return False
        if properties.stops_early(plan) or properties.nulls_are_equal(plan):
            return False
        for side in plan.inputs:
            if not isinstance(side, Exchange) or not side.is_optional or side.stored_key:
                return False
            if not self._are_safe(side.keys, side):
                return False
        condition = properties.join_condition(plan)
        return condition is None or self._is_known(condition.expression)

    def read_join(self, join: Operator) -> Sequence[Expression]:
        first_input = len(self.graph.inputs)
        build, probe = (side for side in join.inputs if isinstance(side, Exchange))
        sides = self._read_side(build), self._read_side(probe)
        for build_key, probe_key, key_type in zip(
            build.keys, probe.keys, build.key_types, strict=True
        ):
            members = [_substitute(build_key, sides[0]), _substitute(probe_key, sides[1])]
            self._add_key_class(KeyClass(members, key_type))
            build_input, probe_input = map(self.graph.inputs_of, members)
            self.graph.equated_inputs.append(build_input | probe_input)
        if (condition := properties.join_condition(join)) is not None:
            operands = [sides[side][position] for side, position in condition.sources]
            joined_inputs = frozenset(range(first_input, len(self.graph.inputs)))
            self._add_condition(_substitute(condition.expression, operands), joined_inputs)
        return columns.join_outputs(join, *sides, expressions.UNKNOWN)

    def _read_side(self, side: Exchange) -> Sequence[Expression]:
        projections = []
        node = side.input
        while isinstance(node, Operator) and node.kind is Kind.PROJECTION:
            values = [value for _, value in properties.named_outputs(node)]
            if not self._are_safe(values, node.inputs[0]):
                break
            projections.append(values)
            node = node.inputs[0]
        if not self.is_movable(node):
            return self._read_input(side)
        outputs = self.read_join(node)
        for values in reversed(projections):
            outputs = [_substitute(value, outputs) for value in values]
        return outputs

    def _read_input(self, side: Exchange) -> Sequence[Expression]:
        first_number = len(self.graph.fields)
        self.graph.fields += side.schema
        numbers = range(first_number, len(self.graph.fields))
        self.graph.inputs.append(Input(side.input, numbers))
        return list(map(expressions.column, side.schema.names, numbers))

    def _add_key_class(self, new: KeyClass) -> None:
        members = []
        for key_class in self.graph.key_classes.copy():
            if not set(key_class.members).isdisjoint(new.members):
                self.graph.key_classes.remove(key_class)
                members += key_class.members
        members = list(dict.fromkeys(members + new.members))
        self.graph.key_classes.append(KeyClass(members, new.type))

    def _add_condition(self, expression: Expression, joined_inputs: frozenset[int]) -> None:
        if can_fail(expression, [column.type for column in self.graph.fields]):
            self.graph.conditions.append(Condition(expression, joined_inputs, can_fail=True))
            return
        for part in expressions.conjuncts(expression):
            inputs = self.graph.inputs_of(part)
            self.graph.conditions.append(Condition(part, inputs, can_fail=False))

    def _are_safe(self, values: Iterable[Expression], rows: Plan) -> bool:
        """Whether ``values`` cannot fail, and can be inlined because each uses one column once."""
        types = columns.output_types(rows)
        for value in values:
            if expressions.as_column(value) is None:
                used = expressions.columns_in(value).columns
                uses = sum(value.count(expressions.same_column(column)) for column in used)
                if uses > 1 or can_fail(value, types) or not self._is_known(value):
                    return False
        return True

    def _is_known(self, value: Expression) -> bool:
        """Whether replacing the columns of ``value`` loses nothing, not even a barrier."""
        copy = expressions.substitute_columns(value, expressions.same_column, self._functions)
        return expressions.columns_in(copy).determines_value and b"random" not in value


def _substitute(value: Expression, inputs: Sequence[Expression]) -> Expression:
    return expressions.substitute_columns(value, lambda column: inputs[column.position])
