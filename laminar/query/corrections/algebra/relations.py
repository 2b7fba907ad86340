"""The relational operators of the algebra, and the functions that build and traverse plans.

``SELECT k, sum(v) FROM t WHERE v > 0 GROUP BY k`` is bound to this plan::

    Project  k, sum
      Aggregate  keys: k, calls: sum(v)
        Filter  v > 0
          Source  t

Operators are immutable and compare by identity. A plan is a directed acyclic graph: a relation
that is read twice, such as a CTE, is one object with two parents.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import chain
from typing import Final, Literal, Self, TypeAlias, TypeVar

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.calls import RUNNING_ROWS, Call, Calls, Change, Key
from laminar.query.corrections.algebra.expressions import TRUE, Column, Expr, Subquery

# --- Operators ---

JoinKind: TypeAlias = Literal["inner", "left", "right", "full", "semi", "anti"]
R = TypeVar("R", bound="Relation")
C = TypeVar("C", bound="CallOperator")


class Relation:
    """The base class of all operators, each of which produces a multiset of rows."""

    @property
    def inputs(self) -> tuple[Relation, ...]:
        """The relations that the operator reads, not counting subqueries in its expressions."""
        return ()

    @property
    def columns(self) -> tuple[Column, ...]:
        """The output columns."""
        return self.inputs[0].columns

    @property
    def expressions(self) -> list[Expr]:
        """The expressions that the operator evaluates on the columns of its inputs."""
        return []

    def nodes(self) -> Iterator[Expr]:
        """Yield all nodes of the operator's expressions, parents first."""
        return chain.from_iterable(value.walk() for value in self.expressions)

    def with_inputs(self, *inputs: Relation) -> Self:
        """Return a copy of this operator with other inputs."""
        if not inputs:
            return self
        return replace(self, input=inputs[0])  # type: ignore[type-var]

    def mapped(self, change: Change) -> Self:
        """Return this operator with ``change`` applied to its items, condition or calls."""
        return self

    @cached_property
    def outer_references(self) -> frozenset[Column]:
        """The outer references: columns of enclosing queries that are read here or below."""
        used = ex.columns_in(self.expressions)
        for child in self.inputs:
            used.update(child.outer_references)
        # Subtract last, because the right side of a lateral join reads columns of the left side.
        for child in self.inputs:
            used.difference_update(child.columns)
        return frozenset(used)

    @cached_property
    def below(self) -> tuple[Relation, ...]:
        """The operator's children: first its inputs, then the relation of each subquery once."""
        subqueries = [node.relation for node in self.nodes() if isinstance(node, Subquery)]
        return (*self.inputs, *dict.fromkeys(subqueries))

    @cached_property
    def descendants(self) -> tuple[Relation, ...]:
        """All relations below this one, children first. Most rules visit them and change none."""
        return tuple(_children_first(self))[:-1]


@dataclass(frozen=True, eq=False)
class Source(Relation):
    """A leaf of a plan, such as a table, a table function or a list of ``VALUES``."""

    text: str
    """The SQL that follows ``FROM``."""
    fields: tuple[tuple[Column, str], ...]
    """Each output column, with the SQL that selects it from the source."""
    is_work_table: bool = False
    """Whether the source holds the rows of the previous iteration of a recursive CTE."""

    @cached_property
    def columns(self) -> tuple[Column, ...]:
        return tuple(column for column, _ in self.fields)


ONE_ROW: Final = Source("", ())
"""The input of a ``SELECT`` without ``FROM``: one row with no columns."""


@dataclass(frozen=True, eq=False)
class Unary(Relation):
    """An operator with one input."""

    input: Relation

    @property
    def inputs(self) -> tuple[Relation, ...]:
        return (self.input,)


@dataclass(frozen=True, eq=False)
class Project(Unary):
    """A projection, which computes a select list."""

    items: tuple[tuple[Column, Expr], ...]
    """Each output column with its expression, which may contain ``unnest``."""

    @cached_property
    def columns(self) -> tuple[Column, ...]:
        return tuple(column for column, _ in self.items)

    @property
    def expressions(self) -> list[Expr]:
        return [value for _, value in self.items]

    @property
    def only_renames(self) -> bool:
        """Whether every item is a plain column, so that the projection computes nothing."""
        return all(isinstance(value, Column) for value in self.expressions)

    @property
    def unnests(self) -> bool:
        """Whether an item contains ``unnest``, which can change the number of rows."""
        return any(value.has("unnest", "unnest_outer") for value in self.expressions)

    def mapped(self, change: Change) -> Self:
        items = tuple((column, change(value)) for column, value in self.items)
        return replace(self, items=items)


@dataclass(frozen=True, eq=False)
class Stored(Project):
    """A materialized projection, whose rows are computed once and kept for all its readers."""


@dataclass(frozen=True, eq=False)
class Filter(Unary):
    """A filter, as written with ``WHERE``, ``HAVING`` or ``QUALIFY``."""

    condition: Expr

    @property
    def expressions(self) -> list[Expr]:
        return [self.condition]

    def mapped(self, change: Change) -> Self:
        return replace(self, condition=change(self.condition))


@dataclass(frozen=True, eq=False)
class CallOperator(Unary):
    """The base class of :class:`Aggregate` and :class:`Window`, the operators that have calls.

    Invariant: every expression within a call is a constant or a column of the input.
    """

    calls: Calls = ()

    @property
    def call_columns(self) -> list[Column]:
        """The columns that hold the results of the calls."""
        return [column for column, _ in self.calls]

    @property
    def expressions(self) -> list[Expr]:
        return [call.expression for _, call in self.calls]

    def mapped(self, change: Change) -> Self:
        calls = tuple((column, call.mapped(change)) for column, call in self.calls)
        return replace(self, calls=calls)


@dataclass(frozen=True, eq=False)
class Aggregate(CallOperator):
    """An aggregation, whose output is the grouping keys and then a column for each call."""

    keys: tuple[Column, ...] = ()
    """The grouping keys: columns of the input, which keep their identity in the output."""
    sets: tuple[tuple[Column, ...], ...] = ()
    """The grouping sets; empty for a plain ``GROUP BY``."""

    @cached_property
    def columns(self) -> tuple[Column, ...]:
        return (*self.keys, *self.call_columns)

    @property
    def expressions(self) -> list[Expr]:
        return [*self.keys, *super().expressions]


@dataclass(frozen=True, eq=False)
class Window(CallOperator):
    """An operator that appends a column to its input for each call of a window function."""

    @cached_property
    def columns(self) -> tuple[Column, ...]:
        return (*self.input.columns, *self.call_columns)


@dataclass(frozen=True, eq=False)
class Sort(Unary):
    """Any combination of ``ORDER BY``, ``LIMIT`` and ``OFFSET``."""

    keys: tuple[Key, ...] = ()
    """The sort keys, whose values are columns of the input; empty for a plain limit."""
    limit: int | None = None
    offset: int = 0

    @property
    def expressions(self) -> list[Expr]:
        return [key.value for key in self.keys]

    @property
    def drops_rows(self) -> bool:
        """Whether the sort has a limit or an offset."""
        return self.limit is not None or self.offset > 0


@dataclass(frozen=True, eq=False)
class Join(Relation):
    """A join. The right side may read the columns of the left side, as with ``LATERAL``."""

    kind: JoinKind
    left: Relation
    right: Relation
    condition: Expr = TRUE

    @property
    def inputs(self) -> tuple[Relation, ...]:
        return self.left, self.right

    @cached_property
    def columns(self) -> tuple[Column, ...]:
        if self.kind in ("semi", "anti"):
            return self.left.columns
        return self.left.columns + self.right.columns

    @property
    def expressions(self) -> list[Expr]:
        return [self.condition]

    def with_inputs(self, *inputs: Relation) -> Self:
        return replace(self, left=inputs[0], right=inputs[1])

    def mapped(self, change: Change) -> Self:
        return replace(self, condition=change(self.condition))


@dataclass(frozen=True, eq=False)
class Union(Relation):
    """``UNION ALL``, which matches the columns of its branches by position; or a recursive CTE."""

    branches: tuple[Relation, ...]
    outputs: tuple[Column, ...]
    work_table: Source | None = None
    """In a recursive CTE, the source from which the last branch reads the previous iteration."""
    distinct: bool = False
    """Whether a recursive CTE removes duplicates. No other union does."""

    @property
    def inputs(self) -> tuple[Relation, ...]:
        return self.branches

    @property
    def columns(self) -> tuple[Column, ...]:
        return self.outputs

    @property
    def items(self) -> Iterator[tuple[Column, Expr]]:
        """Each output column with its column in a branch, for all branches."""
        for branch in self.branches:
            yield from zip(self.outputs, branch.columns, strict=True)

    @property
    def expressions(self) -> list[Expr]:
        return [column for _, column in self.items]

    def with_inputs(self, *inputs: Relation) -> Self:
        return replace(self, branches=inputs)


# --- Building plans ---


def passthrough_items(columns: Iterable[Column]) -> tuple[tuple[Column, Expr], ...]:
    """Return the items of a projection that passes ``columns`` through unchanged."""
    return tuple((column, column) for column in columns)


def selected(rows: Relation, columns: Sequence[Column]) -> Relation:
    """Project ``rows`` to ``columns``, unless these are its output already."""
    if rows.columns == tuple(columns):
        return rows
    return Project(rows, passthrough_items(columns))


def projected(rows: Relation, columns: Iterable[Column], values: Mapping[Column, Expr]) -> Project:
    """Project ``rows`` to ``columns``. Those in ``values`` are computed, and the others passed."""
    return Project(rows, tuple((column, values.get(column, column)) for column in columns))


def renamed(rows: Relation, values: Iterable[Expr] | None = None) -> Project:
    """Project ``values``, by default all columns of ``rows``, into new columns.

    The new columns keep the two sides apart when a relation is joined with itself.
    """
    if values is None:
        values = rows.columns
    items = tuple((column_for(value), value) for value in values)
    return Project(rows, items)


def column_for(value: Expr) -> Column:
    """Create a column for ``value``, named after the first column that ``value`` reads."""
    for node in value.walk():
        if isinstance(node, Column):
            return Column(node.name, value)
    return Column("value", value)


def append_columns(rows: Relation, values: Iterable[Expr]) -> tuple[Relation, list[Column]]:
    """Append a column to ``rows`` for each value that is not yet one of its columns.

    Returns the relation, and the column of each value. Equal values share a column.
    """
    column_by_value: dict[Expr, Column] = {column: column for column in rows.columns}
    value_columns = []
    for value in values:
        if value not in column_by_value:
            column_by_value[value] = column_for(value)
        value_columns.append(column_by_value[value])
    if len(column_by_value) > len(rows.columns):
        items = tuple((column, value) for value, column in column_by_value.items())
        rows = Project(rows, items)
    return rows, value_columns


def filtered(rows: Relation, conditions: Iterable[Expr]) -> Relation:
    """Keep the rows that meet all conditions. Without a condition, no filter is added."""
    condition = ex.all_of(conditions)
    if condition == TRUE:
        return rows
    return Filter(rows, condition)


def with_calls(operator: C, calls: Iterable[tuple[Column, Call]]) -> C:
    """Copy an aggregation or a window with other calls, which may contain any expressions.

    These move to a projection: ``sum(a * b)`` becomes ``sum(x)`` over ``a * b AS x``.
    """
    calls = list(calls)
    operands = [arg for _, call in calls for arg in call.expression.args if not arg.is_constant]
    rows, columns = append_columns(operator.input, operands)
    column_by_operand = dict(zip(operands, columns, strict=True))

    def to_column(operand: Expr) -> Expr:
        return column_by_operand.get(operand, operand)

    plain_calls = tuple((column, call.mapped(to_column)) for column, call in calls)
    return replace(operator, input=rows, calls=plain_calls)


def aggregated(
    rows: Relation, calls: Iterable[tuple[Column, Call]], keys: Iterable[Column] = ()
) -> Aggregate:
    """Group ``rows`` by ``keys`` and compute ``calls``, which may contain any expressions."""
    return with_calls(Aggregate(rows, keys=tuple(keys)), calls)


def regrouped(rows: Aggregate, values: Iterable[Expr]) -> tuple[Aggregate, dict[Column, Column]]:
    """Copy an aggregation with another value for each key, and map each old key to the new one."""
    below, columns = append_columns(rows.input, values)
    keys = dict(zip(rows.keys, columns, strict=True))
    calls = dict(rows.calls)
    for column, call in rows.calls:
        if call.name == "grouping":  # its arguments must be grouping keys
            calls[column] = call.mapped(lambda value: value.replaced(keys))
    sets = tuple(tuple(keys[key] for key in grouping_set) for grouping_set in rows.sets)
    return Aggregate(below, tuple(calls.items()), tuple(keys.values()), sets), keys


def resorted(rows: Sort, values: Iterable[Expr]) -> Relation:
    """Copy a sort with another value for each key. The directions and output columns stay."""
    sort_input, columns = append_columns(rows.input, values)
    keys = (key._replace(value=column) for key, column in zip(rows.keys, columns, strict=True))
    return selected(replace(rows, input=sort_input, keys=tuple(keys)), rows.columns)


def append_row_number(
    rows: Relation, partition: Iterable[Expr], order: Iterable[Key] = ()
) -> tuple[Relation, Column]:
    """Append ``row_number()`` over a window, and return the relation and the new column."""
    call = Call("row_number", order=tuple(order), partition=tuple(partition), frame=RUNNING_ROWS)
    window = with_calls(Window(rows), [call.with_result_column()])
    return window, window.columns[-1]


def union(branches: Sequence[Relation]) -> Union:
    """Build the ``UNION ALL`` of ``branches``, with new output columns."""
    outputs = []
    for columns in zip(*(branch.columns for branch in branches), strict=True):
        # The call is not SQL: from it, the catalog infers the common type of the branches.
        outputs.append(Column(columns[0].name, ex.call("UNION", *columns)))
    return Union(tuple(branches), tuple(outputs))


def converted_branches(branches: Sequence[Relation], convert: Change) -> Sequence[Relation]:
    """Let ``convert`` change each column of a union, which it gets as a node ``UNION(…)``."""
    by_column = list(zip(*(branch.columns for branch in branches), strict=True))
    converted = [convert(ex.call("UNION", *columns)).args for columns in by_column]
    if converted == by_column:
        return branches
    return list(map(renamed, branches, zip(*converted, strict=True)))


# --- Traversing plans ---


def walk(root: Relation) -> Iterator[Relation]:
    """Yield each relation of a plan once, children first, including those of subqueries."""
    return chain(root.descendants, [root])


def readers_of(root: Relation) -> dict[Relation, list[Relation]]:
    """Map each relation of a plan to the operators that read it, once for each reference."""
    readers = defaultdict(list)
    for parent in walk(root):
        for child in parent.below:
            readers[child].append(parent)
    return readers


def _children_first(root: Relation) -> Iterator[Relation]:
    seen = {root}
    stack = [(root, iter(root.below))]
    while stack:
        relation, remaining_children = stack[-1]
        child = next(remaining_children, None)
        if child is None:
            stack.pop()
            yield relation
        elif child not in seen:
            seen.add(child)
            stack.append((child, iter(child.below)))


def transformed(root: Relation, change: Callable[[Relation], Relation]) -> Relation:
    """Rewrite a plan bottom-up. ``change`` gets each relation once, and must keep its columns."""
    return rebuilt(root, lambda _original, rows: change(rows))


def rebuilt(root: Relation, change: Callable[[Relation, Relation], Relation]) -> Relation:
    """Rewrite a plan bottom-up, by calling ``change(original, rows)`` once for each relation.

    ``rows`` is the relation with its children already rewritten. ``original`` is the relation as it
    was, by which ``change`` can look up the results of an earlier analysis.
    """
    rewritten: dict[Relation, Relation] = {}
    changed: set[Relation] = set()

    def update_subquery(node: Expr) -> Expr:
        if isinstance(node, Subquery):
            return Subquery(node.kind, rewritten[node.relation], node.args, node.comparison)
        return node

    for original in walk(root):
        rows = original
        if not changed.isdisjoint(original.below):
            new_inputs = [rewritten[child] for child in original.inputs]
            rows = original.with_inputs(*new_inputs)
            has_subqueries = len(original.below) > len(new_inputs)
            if has_subqueries:
                rows = rows.mapped(lambda value: value.mapped(update_subquery))
        rewritten[original] = change(original, rows)
        if rewritten[original] is not original:
            changed.add(original)
    return rewritten[root]
