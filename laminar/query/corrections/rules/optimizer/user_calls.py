"""Calls a user's function once for each row, however often the query uses the result.

DataFusion takes every function for cheap, but a Python function may run a model.

An extracted call cannot move, so a fallible expression may see rows that DataFusion would have
dropped first. A query that fails with ``Fault.CALL_ORDER`` therefore runs again without this rule.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr, lineage_columns
from laminar.query.corrections.algebra.relations import Filter, Join, Project, Relation, Sort, Union
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import behind_fence, unknown
from laminar.query.corrections.rules.conditions import depends_on_user_call
from laminar.query.corrections.rules.optimizer.fallibility import can_fail
from laminar.query.corrections.rules.optimizer.volatility import REPEATING_OPERANDS

_LAZY_OPERATORS: Final = ("CASE", "coalesce", "nvl", "nvl2", "ifnull")
"""Operators that evaluate only their first operand for all rows."""

_SHORT_CIRCUITS: Final = ("AND", "OR", "IN", *_LAZY_OPERATORS)

_UNPADDED_SIDES: Final = {"inner": (0, 1), "left": (0,), "semi": (0,), "anti": (0,), "right": (1,)}
"""The inputs whose columns each kind of join never replaces with nulls."""


def call_functions_once(root: Relation, catalog: Catalog) -> Relation:
    """Compute each call whose result is reused as a column that DataFusion cannot inline.

    DataFusion copies the call into the condition, and so calls ``f`` twice::

        before: SELECT * FROM (SELECT id, f(x) AS y FROM t) WHERE y > 0 AND id < 9
        after:  SELECT * FROM (SELECT id, unknown(f(x)) AS y FROM t) WHERE y > 0 AND id < 9

    Conditions on other columns, such as ``id``, still move down to the scan.
    """
    if not catalog.saves_user_calls:
        return root
    rewritten = rel.rebuilt(root, _Extractor(root, catalog).rewrite)
    if Fault.USER_CALLS in catalog.faults and _may_depend_on_order(root, catalog):
        catalog.faults.add(Fault.CALL_ORDER)
    return rewritten


def _may_depend_on_order(root: Relation, catalog: Catalog) -> bool:
    """Whether the query may succeed only if some expression runs before another."""
    fallible: set[Expr] = set()
    for rows in rel.walk(root):
        if len(rows.below) > 1:  # DataFusion derives conditions for one input from the others
            return True
        for value in ex.conjuncts(rows.condition) if isinstance(rows, Filter) else rows.expressions:
            if value.has(*_SHORT_CIRCUITS) and depends_on_user_call(value, catalog):
                return True
            fallible.update(node for node in value.walk() if can_fail(node, catalog))
    return len(fallible) > 1


class _Extractor:
    """Moves calls into projections of their own, from the scans upwards."""

    def __init__(self, root: Relation, catalog: Catalog) -> None:
        self._catalog = catalog
        self._reader_counts: Counter[Relation] = Counter()
        self._operands: set[Column] = set()
        """The columns from which an operator computes something."""
        self._tested: set[Column] = set()
        """The columns on which a condition depends."""
        self._call_counts: Counter[str] = Counter()
        self._shared: set[Relation] = set()
        """The rewritten relations with several readers, which a changed copy would repeat."""
        self._definitions: dict[Column, Expr] = {}
        """The extracted calls."""
        self._own_tests: set[Column] = set()
        """The tested calls of the current operator, which keep their order."""
        for rows in rel.walk(root):
            self._reader_counts.update(rows.below)
            for value in rows.expressions:
                self._call_counts.update(node.op for node in value.walk())
                if isinstance(rows, Filter | Join):
                    self._tested |= lineage_columns(value)
                if value.args or not isinstance(rows, Project | Union):
                    self._operands |= lineage_columns(value)

    def rewrite(self, original: Relation, rows: Relation) -> Relation:
        """Return ``rows`` with columns in place of its reused calls."""
        if isinstance(rows, Project | Filter | Join):
            self._own_tests.clear()
            rows = self._lift_pair_tests(rows)
            while (extracted := self._extract_next(rows)) is not None:
                self._catalog.faults.add(Fault.USER_CALLS)
                rows = extracted
            rows = rel.selected(rows, original.columns)
        if self._reader_counts[original] > 1 or isinstance(rows, rel.Stored):
            self._shared.add(rows)
        return rows

    def _lift_pair_tests(self, rows: Relation) -> Relation:
        """Move the condition of an inner join into a filter, which can call a function on pairs."""
        if isinstance(rows, Join) and rows.kind == "inner":
            parts = ex.conjuncts(rows.condition)
            calling = [part for part in parts if part.has(*self._catalog.user_functions)]
            if any(_tests_pairs(part, rows, rows) for part in calling):
                return Filter(replace(rows, condition=ex.TRUE), rows.condition)
        return rows

    def _extract_next(self, rows: Relation) -> Relation | None:
        # Even a branch of CASE can use a result that exists anyway.
        for call in rows.nodes():
            if call.op in self._catalog.user_functions and call.columns:
                for side, child in enumerate(rows.inputs):
                    if call.columns.issubset(child.columns) and (found := self._find(child, call)):
                        extended, column = found
                        return _substitute(_with_input(rows, side, extended), call, column)
        for call, is_tested in self._reused_calls(rows):
            for side, child in enumerate(rows.inputs):
                if call.columns.issubset(child.columns):
                    found = self._find(child, call)
                    extended, column = found or self._compute(child, call, rows, is_tested)
                    return _substitute(_with_input(rows, side, extended), call, column)
        return None

    def _reused_calls(self, rows: Relation) -> Iterator[tuple[Expr, bool]]:
        """Yield the calls to extract, each with whether a condition depends on it."""
        if not isinstance(rows, Project):
            has_join = any(isinstance(below, Join) for below in rel.walk(rows))
            for condition in ex.conjuncts(rows.expressions[0]):
                if condition.op == "OR" and not self._is_repeated(condition) and not has_join:
                    continue  # DataFusion may skip the call for rows that other operands decide
                # An outer join evaluates only its keys for the rows without a partner.
                if not isinstance(rows, Join) or rows.kind == "inner" or _is_key(condition):
                    yield from ((call, True) for call in self._calls_in(condition))
            return
        # Tested calls come first, so that the other calls get only the rows that pass.
        for column, value in sorted(rows.items, key=lambda item: item[0] not in self._tested):
            if column in self._operands or self._is_repeated(value):
                yield from ((call, column in self._tested) for call in self._calls_in(value))

    def _is_repeated(self, value: Expr) -> bool:
        functions = self._catalog.user_functions.intersection(node.op for node in value.walk())
        has_other_calls = any(self._call_counts[name] > 1 for name in functions)
        return has_other_calls or value.has(*REPEATING_OPERANDS)

    def _calls_in(self, value: Expr) -> Iterator[Expr]:
        """Yield inner calls first. A call in a branch of ``CASE`` moves with the whole ``CASE``."""
        functions = self._catalog.user_functions
        if not value.has(*functions):
            return
        is_lazy = value.op in _LAZY_OPERATORS
        for operand in value.args[:1] if is_lazy else value.args:
            yield from self._calls_in(operand)
        is_movable = value.columns and not value.has("RANDOM", "unnest", "unnest_outer")
        if is_movable and (is_lazy or value.op in functions):
            yield value

    def _compute(
        self, rows: Relation, call: Expr, reader: Relation, is_tested: bool
    ) -> tuple[Relation, Column]:
        """Append ``call`` to ``rows``; for a condition, before a join can multiply the rows."""
        if isinstance(rows, Join) and not isinstance(reader, Project):
            tests = [part for part in ex.conjuncts(reader.expressions[0]) if call in part.walk()]
            if not all(_tests_pairs(test, rows, reader) for test in tests):
                for side, child in self._open_inputs(rows, call):
                    extended, column = self._compute(child, call, reader, is_tested)
                    return _with_input(rows, side, extended), column
        if is_tested and isinstance(rows, Project) and self._can_precede(rows, call):
            values: dict[Expr, Expr] = dict(rows.items)
            extended, column = self._compute(rows.input, call.replaced(values), reader, is_tested)
            return replace(rows, input=extended, items=(*rows.items, (column, column))), column
        column = rel.column_for(call)
        self._definitions[column] = _without_barriers(call)
        passed = rel.passthrough_items(rows.columns)
        value = unknown(call)
        if is_tested and len(call.columns) > 1:
            # A projection that narrows the rows would pass the other conditions.
            rows = behind_fence(
                rows, [operand for operand in rows.columns if operand in call.columns]
            )
        if is_tested:
            # A filter right below a projection takes the conditions above it, volatile or not. A
            # second projection stops that, and is not merged because it names the result twice.
            result = rel.column_for(call)
            self._own_tests.add(column)
            rows = Project(rows, (*passed, (result, value)))
            value = Expr("UNKNOWN", "(CASE WHEN random() < 2 THEN {0} ELSE {0} END)", [result])
        return Project(rows, (*passed, (column, value))), column

    def _can_precede(self, rows: Project, call: Expr) -> bool:
        """Whether to test ``call`` below a projection, which then gets only the rows that pass."""
        for column, value in rows.items:
            is_earlier_test = value.args and column in self._own_tests
            if is_earlier_test or value.has("unnest", "unnest_outer"):
                return False
            if column in call.columns and not (value.columns and self._can_be_inlined(value)):
                return False
        return rows not in self._shared

    def _can_be_inlined(self, value: Expr) -> bool:
        return not value.has("UNKNOWN", "RANDOM", "SUBQUERY", *self._catalog.user_functions)

    def _find(self, rows: Relation, call: Expr) -> tuple[Relation, Column] | None:
        """If ``call`` is computed at or below ``rows``, pass its column up to their output."""
        call = _without_barriers(call)
        if isinstance(rows, Project):
            for column in rows.columns:
                # A column that is only passed on may have been padded by an outer join.
                if self._definitions.get(column) == call and column not in rows.input.columns:
                    return rows, column
            values: dict[Expr, Expr] = dict(rows.items)
            call = call.replaced(values)
        for side, child in self._open_inputs(rows, call):
            if (found := self._find(child, call)) is None:
                continue
            extended, column = found
            if isinstance(rows, Project) and column not in rows.columns:
                return replace(rows, input=extended, items=(*rows.items, (column, column))), column
            return _with_input(rows, side, extended), column
        return None

    def _open_inputs(self, rows: Relation, call: Expr) -> Iterator[tuple[int, Relation]]:
        """Yield the inputs that have the operands of ``call``, and can pass a new column up."""
        if rows in self._shared:
            return
        sides: Sequence[int] = ()
        if isinstance(rows, Join):
            sides = _UNPADDED_SIDES.get(rows.kind, ())
        elif isinstance(rows, Project | Filter | Sort | rel.Window):
            sides = (0,)
        for side in sides:
            child = rows.inputs[side]
            if call.columns.issubset(child.columns):
                yield side, child


def _tests_pairs(test: Expr, join: Join, reader: Relation) -> bool:
    """Whether ``test`` sees only the rows with a partner by the keys of ``join``, maybe few."""

    def needs_pair(value: Expr) -> bool:
        return not any(value.columns.issubset(side.columns) for side in join.inputs)

    def is_join_key(part: Expr) -> bool:
        return _is_key(part) and needs_pair(part) and not any(map(needs_pair, part.args))

    parts = ex.conjuncts(ex.all_of([join.condition, *reader.expressions]))
    return needs_pair(test) and not is_join_key(test) and any(map(is_join_key, parts))


def _is_key(condition: Expr) -> bool:
    return condition.op == "=" and all(operand.columns for operand in condition.args)


def _with_input(rows: Relation, side: int, child: Relation) -> Relation:
    return rows.with_inputs(*rows.inputs[:side], child, *rows.inputs[side + 1 :])


def _substitute(rows: Relation, call: Expr, column: Expr) -> Relation:
    return rows.mapped(lambda value: value.replaced({call: column}))


def _without_barriers(value: Expr) -> Expr:
    def unwrap(node: Expr) -> Expr:
        is_barrier = node.op == "UNKNOWN" and node == unknown(node.args[0])
        return node.args[0] if is_barrier or node.op == "NESTED" else node

    return value.mapped(unwrap)
