"""Hides the keys that DataFusion may wrongly take for constant, equal, sorted or unique.

DataFusion omits sorts and groupings by such knowledge, so rows come out in the wrong order, or in
the wrong groups. :mod:`.false_properties` finds the columns that are affected.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call, Key
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr, definition_of
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    CallOperator,
    Filter,
    Join,
    Project,
    Relation,
    Sort,
    Window,
)
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import behind_join, unknown
from laminar.query.corrections.rules.optimizer.false_properties import (
    FalseProperties,
    PropertyAnalysis,
    unique_row_numbers,
)


def hide_unsafe_keys(root: Relation, catalog: Catalog) -> Relation:
    """Put a barrier around the unsafe keys of all sorts, groupings and windows in a query.

    For example, DataFusion concludes from this condition that ``v`` is constant. It omits the
    sort, and returns the values 2 and 3 in the order in which they are stored::

        before: SELECT v FROM t WHERE v / 2 = 1 ORDER BY v DESC
        after:  SELECT v FROM t WHERE v / 2 = 1 ORDER BY unknown(v) DESC
    """
    return rel.transformed(root, _KeyHider(root, catalog).correct_operator)


def hide_group_uniqueness(root: Relation, catalog: Catalog) -> Relation:
    """Put a join above an aggregation, which drops the physical constraint that groups are unique.

    DataFusion moves that constraint to the first columns of any projection. Once rows are sorted
    by those columns, it omits a sort by further keys. The fault therefore occurs only if at least
    two sort orders follow the aggregation. Here DataFusion treats ``n`` as unique, and does not
    sort rows with equal ``n`` by ``a``::

        before: SELECT n, a, rank() OVER (ORDER BY n)
                FROM (SELECT count(*) AS n, a FROM t GROUP BY a) ORDER BY n, a DESC
        after:  SELECT n, a, rank() OVER (ORDER BY n)
                FROM behind_join(SELECT count(*) AS n, a FROM t GROUP BY a) ORDER BY n, a DESC
    """
    orders_above: Counter[Relation] = Counter()
    for relation in reversed(list(rel.walk(root))):
        order_count = orders_above[relation] + _count_orders(relation)
        for child in relation.inputs:
            orders_above[child] = max(orders_above[child], order_count)

    # An aggregation is identified by its columns, which it keeps when its input is rebuilt.
    groupings = filter(_is_grouping, orders_above)
    affected_outputs = {rows.columns for rows in groupings if orders_above[rows] > 1}

    def add_join(rows: Relation) -> Relation:
        if not _is_grouping(rows) or rows.columns not in affected_outputs:
            return rows
        catalog.faults.add(Fault.KEYS)
        return rel.selected(behind_join(rows), rows.columns)

    return rel.transformed(root, add_join)


def replace_offsets(root: Relation, catalog: Catalog) -> Relation:
    """Replace each inner ``ORDER BY ... OFFSET`` without ``LIMIT`` with a filter on row numbers.

    DataFusion can drop the sort unless its key is used later, so this query skips 12 arbitrary
    rows instead of those with the lowest ``c``::

        before: SELECT DISTINCT a, b, d FROM (SELECT * FROM t ORDER BY c, a, b, d OFFSET 12)
        after:  SELECT DISTINCT a, b, d
                FROM (SELECT *, row_number() OVER (ORDER BY c, a, b, d) AS n FROM t) WHERE n > 12

    A huge limit would also keep the sort, but that sort could not spill.
    """
    top = root
    while isinstance(top, Project) and top.only_renames:
        top = top.input

    def replace_offset(rows: Relation) -> Relation:
        if not isinstance(rows, Sort) or not rows.keys or not rows.offset or rows.limit is not None:
            return rows
        if isinstance(top, Sort) and rows.columns == top.columns and rows.keys == top.keys:
            return rows  # DataFusion never drops the sort of the query's result
        catalog.faults.add(Fault.OFFSET)
        numbered_rows, row_number = rel.append_row_number(rows.input, (), rows.keys)
        remaining_rows = Filter(numbered_rows, ex.infix(">", row_number, ex.number(rows.offset)))
        return rel.selected(Sort(remaining_rows, (Key(row_number),)), rows.columns)

    return rel.transformed(root, replace_offset)


class _KeyHider:
    """Applies :func:`hide_unsafe_keys` to the operators of one query, from the bottom up."""

    def __init__(self, root: Relation, catalog: Catalog) -> None:
        self._analysis = PropertyAnalysis(root)
        self._limited_outputs = _outputs_of_limited_groupings(root)
        self._catalog = catalog

    def correct_operator(self, rows: Relation) -> Relation:
        if isinstance(rows, Project) and rows.unnests:
            return self._hide_unnest_input(rows)
        if not isinstance(rows, Sort | CallOperator):
            return rows
        properties = self._analysis.false_properties_of(rows.input)
        if isinstance(rows, Sort):
            return rel.resorted(rows, self._hide_all_if_unsafe(rows.expressions, properties.sorted))

        corrected = rel.with_calls(rows, self._hide_call_keys(rows, properties.sorted))
        if isinstance(corrected, Aggregate):
            return self._hide_group_keys(corrected, properties)
        return rel.selected(corrected, rows.columns)

    def _hide(self, key: Expr, variant: int) -> Expr:
        """Hide one key. The keys of an operator need different variants, or may pass for equal."""
        self._catalog.faults.add(Fault.KEYS)
        return unknown(key, variant)

    def _hide_all_if_unsafe(
        self, keys: Sequence[Expr], unsafe: frozenset[Column]
    ) -> Sequence[Expr]:
        if unsafe.isdisjoint(keys):
            return keys
        return [self._hide(key, position) for position, key in enumerate(keys)]

    def _hide_group_keys(self, aggregate: Aggregate, properties: FalseProperties) -> Relation:
        if aggregate.columns in self._limited_outputs or _may_have_equal_set_keys(aggregate):
            unsafe = frozenset(aggregate.keys)
        elif len(aggregate.keys) > 1:
            unsafe = properties.constant | properties.unique_before_join
        else:
            unsafe = properties.constant

        key_values: list[Expr] = list(aggregate.keys)
        for position, key in enumerate(aggregate.keys):
            if key in unsafe:
                key_values[position] = self._hide(key, position)
        regrouped, new_keys = rel.regrouped(aggregate, key_values)
        if regrouped.columns == aggregate.columns:
            return regrouped
        return rel.projected(regrouped, aggregate.columns, new_keys)

    def _hide_call_keys(
        self, rows: CallOperator, unsafe: frozenset[Column]
    ) -> list[tuple[Column, Call]]:
        """Hide the unsafe keys in the ``ORDER BY`` and ``PARTITION BY`` of each call."""
        first_variants = _first_variant_by_order(rows)
        may_run_backwards = _may_run_backwards(rows, order_count=len(first_variants))
        calls = []
        for output, call in rows.calls:
            order = list(call.order)
            keys_are_arguments = call.frame is None and (call.within_group or call.distinct)
            is_unsafe = may_run_backwards or any(key.value in unsafe for key in call.order)
            if is_unsafe and not keys_are_arguments:
                for position, key in enumerate(call.order):
                    variant = first_variants[call.order] + position
                    order[position] = key._replace(value=self._hide(key.value, variant))
            partition = self._hide_all_if_unsafe(call.partition, unsafe)
            calls.append((output, replace(call, order=tuple(order), partition=tuple(partition))))
        return calls

    def _hide_unnest_input(self, projection: Project) -> Relation:
        """Hide all input columns of an ``unnest`` above a grouping or a ``row_number()``.

        DataFusion takes group keys and row numbers for unique even after ``unnest`` has repeated
        them, so that a later ``SELECT DISTINCT`` returns duplicates.
        """
        input_rows = projection.input
        if not any(_is_grouping(rows) or unique_row_numbers(rows) for rows in rel.walk(input_rows)):
            return projection
        self._catalog.faults.add(Fault.KEYS)
        hidden = rel.renamed(input_rows, map(unknown, input_rows.columns))
        hidden_columns = dict(zip(input_rows.columns, hidden.columns, strict=True))
        return projection.mapped(lambda value: value.replaced(hidden_columns)).with_inputs(hidden)


def _is_grouping(rows: Relation) -> bool:
    return isinstance(rows, Aggregate) and bool(rows.keys)


def _count_orders(rows: Relation) -> int:
    """Return the number of different orders in which an operator sorts its input."""
    if isinstance(rows, Sort) and rows.keys:
        return 1
    orders = set()
    if isinstance(rows, CallOperator):
        for _, call in rows.calls:
            if call.partition or call.order:
                orders.add((call.partition, call.order))
    return len(orders)


def _first_variant_by_order(rows: CallOperator) -> dict[tuple[Key, ...], int]:
    """Number the keys of all different orders consecutively; return each order's first number."""
    first_variants: dict[tuple[Key, ...], int] = {}
    key_count = 0
    for _, call in rows.calls:
        if call.order and call.order not in first_variants:
            first_variants[call.order] = key_count
            key_count += len(call.order)
    return first_variants


def _may_run_backwards(rows: CallOperator, order_count: int) -> bool:
    """Whether DataFusion may evaluate a window backwards, as its input has the opposite order.

    That reverses the lists of ``array_agg``, for example.
    """
    if not isinstance(rows, Window) or order_count == 0:
        return False
    if order_count > 1:
        return True
    return any(isinstance(below, Sort | Window) for below in rel.walk(rows.input))


def _may_have_equal_set_keys(aggregate: Aggregate) -> bool:
    """Whether ``aggregate`` has grouping sets, and two keys that DataFusion may know to be equal.

    DataFusion keeps such keys equal after a grouping set has replaced one of them with null.
    """
    if not aggregate.sets or len(aggregate.keys) < 2:
        return False
    definitions = set(map(definition_of, aggregate.keys))
    if len(definitions) < len(aggregate.keys):
        return True
    if not all(isinstance(definition, Column) for definition in definitions):
        return True
    return any(isinstance(rows, Filter | Join) for rows in rel.walk(aggregate.input))


def _outputs_of_limited_groupings(root: Relation) -> set[tuple[Column, ...]]:
    """Return the columns of each grouping with an unordered limit above it, and an order below.

    DataFusion pushes the limit into the grouping, then adds the sort below it, and fails on the
    sorted groups. An example is ``SELECT DISTINCT k, count(*) OVER (PARTITION BY k) ... LIMIT 9``.
    """
    limited_groupings: set[Relation] = set()
    for rows in rel.walk(root):
        if _is_unordered_limit(rows):
            limited_groupings.update(filter(_is_grouping, rel.walk(rows)))
    outputs = set()
    for grouping in limited_groupings:
        below = rel.walk(grouping.inputs[0])
        if any(isinstance(rows, CallOperator) and _count_orders(rows) > 0 for rows in below):
            outputs.add(grouping.columns)
    return outputs


def _is_unordered_limit(rows: Relation) -> bool:
    if not isinstance(rows, Sort) or rows.limit is None:
        return False
    return all(definition_of(key.value).is_constant for key in rows.keys)
