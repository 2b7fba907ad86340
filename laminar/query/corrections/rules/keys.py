"""Keys about which DataFusion derives something wrong: that they are constant, sorted or unique.

It omits sorts and groupings by such knowledge, so these keys are made unknown to it.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    Call,
    Computing,
    Filter,
    Join,
    Key,
    Project,
    Relation,
    Sort,
    Union,
    Window,
)
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import lineage, unknown

_MANY_TO_ONE: Final = ("CAST", "arrow_cast", "/", "*")
"""From ``f(x) = 1``, DataFusion concludes that ``x`` is constant."""
_RANKS: Final = ("row_number", "rank", "dense_rank")


def with_unknown_keys(root: Relation, catalog: Catalog) -> Relation:
    """A rule for the whole query."""
    return rel.transformed(root, _Keys(_narrowed(root), catalog).corrected)


def _narrowed(root: Relation) -> set[Column]:
    """The columns that a condition, wherever it is pushed, may be taken to make constant."""
    relations = [it for it in rel.walk(root) if isinstance(it, Filter | Join)]
    tests = [test for relation in relations for test in ex.conjuncts(relation.condition)]
    nodes = (it for test in tests for it in lineage(test) if it.op in _MANY_TO_ONE)
    found = {it for node in nodes if len(node.columns) == 1 for it in lineage(node)}
    for test in tests:
        if test.op == "=" and all(it.op == "COLUMN" for it in test.args) and found & {*test.args}:
            found.update(test.args)
    return {it for it in found if isinstance(it, Column)}


def _padded(rows: Relation) -> tuple[Column, ...]:
    """The columns to which an operator adds nulls; DataFusion keeps them constant."""
    if isinstance(rows, Join):
        left, right = rows.kind in ("right", "full"), rows.kind in ("left", "full")
        return rows.left.columns * left + rows.right.columns * right
    return rows.keys if isinstance(rows, Aggregate) and rows.sets else ()


def _unordered(rows: Relation) -> tuple[Column, ...]:
    """The columns by which the output of an operator cannot be sorted safely."""
    if isinstance(rows, Window):  # a running minimum is sorted, but for its nulls
        return tuple(out for out, call in rows.calls if call.name not in _RANKS)
    # A sort is pushed into each branch without its constants, and below an offset with its limit.
    is_passed = isinstance(rows, Union) or (isinstance(rows, Sort) and rows.offset > 0)
    return rows.columns * is_passed


class _Keys:
    def __init__(self, narrowed: set[Column], catalog: Catalog) -> None:
        self._narrowed, self._catalog = narrowed, catalog
        self._misjudged: set[Column] = set()
        self._unordered: set[Column] = set()
        """Both for the input of the current operator."""

    def corrected(self, rows: Relation) -> Relation:
        if isinstance(rows, Project) and rows.unnests:
            return self._unnest(rows)
        if not isinstance(rows, Sort | Computing):
            return rows
        inputs = list(rel.walk(rows.input))
        self._misjudged = self._narrowed.union(*map(_padded, inputs))
        self._unordered = self._misjudged.union(*map(_unordered, inputs))
        if isinstance(rows, Sort):
            if not self._doubts([key.value for key in rows.keys], self._unordered):
                return rows
            return rel.resorted(rows, [unknown(key.value) for key in rows.keys])
        below, calls = rel.with_arguments(rows.input, self._calls(rows))
        changed = replace(rows, input=below, calls=calls)
        if not isinstance(changed, Aggregate):
            return rel.selected(changed, rows.columns)
        values = [unknown(it) if self._doubts([it], self._misjudged) else it for it in changed.keys]
        below, columns = rel.extended(below, values)
        keys = dict(zip(changed.keys, columns, strict=True))
        regrouped = rel.regrouped(changed, below, keys)
        if regrouped.columns == rows.columns:
            return regrouped
        return Project(regrouped, tuple((out, keys.get(out, out)) for out in rows.columns))

    def _doubts(self, values: list[Expr], doubtful: set[Column]) -> bool:
        """What an aggregate computes is unknown already."""
        waiting, seen = list(values), set()
        while waiting:
            if (value := waiting.pop()) in doubtful:
                self._catalog.faults.add(Fault.KEYS)
                return True
            if (
                value not in seen
                and value.op != "UNKNOWN"
                and value.op not in self._catalog.aggregates
            ):
                seen.add(value)
                origin = value.origin if isinstance(value, Column) else None
                waiting += [origin] if isinstance(origin, Expr) else value.args
        return False

    def _calls(self, rows: Computing) -> list[tuple[Column, Call]]:
        orders = list(dict.fromkeys(call.order for _, call in rows.calls if call.order))
        # A window is evaluated backwards if its input has the opposite order.
        may_reverse = (
            isinstance(rows, Window)
            and bool(orders)
            and (
                len(orders) > 1 or any(isinstance(it, Sort | Window) for it in rel.walk(rows.input))
            )
        )
        if may_reverse:
            self._catalog.faults.add(Fault.KEYS)

        def order(call: Call) -> tuple[Key, ...]:
            is_value = call.frame is None and (call.within_group or call.distinct)
            if is_value or not (
                may_reverse or self._doubts([it.value for it in call.order], self._unordered)
            ):
                return call.order
            return tuple(
                it._replace(value=unknown(it.value, orders.index(call.order))) for it in call.order
            )

        def partition(call: Call) -> tuple[Expr, ...]:
            return tuple(
                unknown(it) if self._doubts([it], self._unordered) else it for it in call.partition
            )

        return [
            (out, replace(it, order=order(it), partition=partition(it))) for out, it in rows.calls
        ]

    def _unnest(self, rows: Project) -> Relation:
        """The keys of an aggregation are not unique any more."""
        if not any(isinstance(it, Aggregate) and it.keys for it in rel.walk(rows.input)):
            return rows
        self._catalog.faults.add(Fault.KEYS)
        below = rel.renamed(rows.input, map(unknown, rows.input.columns))
        others = dict(zip(rows.input.columns, below.columns, strict=True))
        return rows.mapped(lambda value: value.replaced(others)).over(below)
