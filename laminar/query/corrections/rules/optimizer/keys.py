"""Keys that DataFusion may wrongly take for constant, equal, sorted or unique.

It omits sorts and groupings by such knowledge, so these keys are made unknown to it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr, defined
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
from laminar.query.corrections.rules.barriers import behind_join, lineage, unknown

_MANY_TO_ONE: Final = ("CAST", "arrow_cast", "/", "*")
"""From ``f(x) = 1``, DataFusion concludes that ``x`` is constant."""
_ASCENDING: Final = ("row_number", "rank", "dense_rank")


def with_unknown_keys(root: Relation, catalog: Catalog) -> Relation:
    """A rule for the whole query."""
    return rel.transformed(root, _Keys(_narrowed(root), _limited_groups(root), catalog).corrected)


def with_unconstrained_groups(root: Relation, catalog: Catalog) -> Relation:
    """A rule for the whole query. A join drops the physical constraint that groups are unique.

    DataFusion moves it to the first columns of any projection. Once rows are sorted by those, it
    omits a sort by further keys; so it takes two orders above an aggregation.
    """
    orders_above: Counter[Relation] = Counter()
    for relation in reversed(list(rel.walk(root))):
        count = orders_above[relation] + _order_count(relation)
        for below in relation.inputs:
            orders_above[below] = max(orders_above[below], count)
    exposed = {it.columns for it, count in orders_above.items() if count > 1 and _has_groups(it)}

    def hidden(rows: Relation) -> Relation:
        if not (_has_groups(rows) and rows.columns in exposed):
            return rows
        catalog.faults.add(Fault.KEYS)
        return rel.selected(behind_join(rows), rows.columns)

    return rel.transformed(root, hidden)


def _has_groups(rows: Relation) -> bool:
    return isinstance(rows, Aggregate) and bool(rows.keys)


def _row_numbers(rows: Relation) -> frozenset[Column]:
    calls = rows.calls if isinstance(rows, Window) else ()
    return frozenset(out for out, it in calls if it.name == "row_number" and not it.partition)


def _order_count(rows: Relation) -> int:
    if isinstance(rows, Computing):
        return len({(it.partition, it.order) for _, it in rows.calls if it.partition or it.order})
    return isinstance(rows, Sort) and bool(rows.keys)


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


def _limited_groups(root: Relation) -> set[tuple[Column, ...]]:
    """The outputs of the aggregations that have a bare limit above them, and an order below.

    DataFusion pushes the limit into one, then adds the sort below it, and fails on sorted groups.
    """
    limits = (it for it in rel.walk(root) if isinstance(it, Sort) and it.limit is not None)
    bare = (it for it in limits if all(defined(key.value).is_constant for key in it.keys))
    return {
        groups.columns
        for groups in {it for limit in bare for it in rel.walk(limit) if _has_groups(it)}
        if any(isinstance(it, Computing) and _order_count(it) for it in rel.walk(groups.inputs[0]))
    }


def _doubtful_constants(rows: Relation) -> tuple[Column, ...]:
    """The columns to which an operator adds nulls; DataFusion keeps them constant.

    Also the literals below a join: it omits a sort by them, and then rejects its own plan.
    """
    if isinstance(rows, Join):
        left, right = rows.kind in ("right", "full"), rows.kind in ("left", "full")
        literals = tuple(it for it in rows.columns if defined(it).is_constant)
        return rows.left.columns * left + rows.right.columns * right + literals
    return rows.keys if isinstance(rows, Aggregate) and rows.sets else ()


def _unordered(rows: Relation) -> tuple[Column, ...]:
    """The columns by which the output of an operator cannot be sorted safely."""
    if isinstance(rows, Window):  # a running minimum is sorted, but for its nulls
        return tuple(out for out, call in rows.calls if call.name not in _ASCENDING)
    # A sort is pushed into each branch without its constants, below an offset with its limit, and
    # below the merge of a limit, which ignores its further keys.
    if isinstance(rows, Sort):
        return rows.columns if rows.offset or (rows.keys and rows.limit is not None) else ()
    return rows.columns if isinstance(rows, Union) else ()


def _may_be_equal(keys: Sequence[Column], rows: Relation) -> bool:
    """DataFusion keeps keys equal after a grouping set has replaced one of them with null."""
    sources = set(map(defined, keys))
    are_distinct = len(sources) == len(keys) and all(isinstance(it, Column) for it in sources)
    is_narrowed = any(isinstance(it, Filter | Join) for it in rel.walk(rows))
    return len(keys) > 1 and (is_narrowed or not are_distinct)


class _Doubts(NamedTuple):
    """Columns of a relation, by what DataFusion may take them for."""

    constant: frozenset[Column]
    sorted: frozenset[Column]
    """Includes ``constant``."""
    unique: frozenset[Column]
    """The keys of an aggregation, and row numbers."""
    repeated: frozenset[Column]
    """Those keys after a join. Groups by them and others pass for unique by them alone."""


def _uses(value: Expr, columns: frozenset[Column]) -> bool:
    return value in columns or (
        value.op != "UNKNOWN" and any(_uses(it, columns) for it in value.args)
    )


def _passed(rows: Relation, doubtful: frozenset[Column]) -> frozenset[Column]:
    """The columns of an operator that it computes from doubtful ones, or passes on."""
    if isinstance(rows, Project):
        return frozenset(out for out, value in rows.items if _uses(value, doubtful))
    if isinstance(rows, Union):
        sources = zip(rows.columns, *(it.columns for it in rows.branches), strict=True)
        return frozenset(out for out, *columns in sources if not doubtful.isdisjoint(columns))
    return doubtful.intersection(rows.columns)


class _Keys:
    def __init__(
        self, narrowed: set[Column], limited: set[tuple[Column, ...]], catalog: Catalog
    ) -> None:
        self._narrowed, self._limited, self._catalog = narrowed, limited, catalog
        self._known: dict[Relation, _Doubts] = {}

    def corrected(self, rows: Relation) -> Relation:
        if isinstance(rows, Project) and rows.unnests:
            return self._unnest(rows)
        if not isinstance(rows, Sort | Computing):
            return rows
        doubts = self._doubts(rows.input)
        if isinstance(rows, Sort):
            return rel.resorted(rows, self._hidden(rows.expressions, doubts.sorted))
        below, calls = rel.with_arguments(rows.input, self._calls(rows, doubts.sorted))
        changed = replace(rows, input=below, calls=calls)
        if not isinstance(changed, Aggregate):
            return rel.selected(changed, rows.columns)
        doubtful = doubts.constant | doubts.repeated if changed.keys[1:] else doubts.constant
        if rows.columns in self._limited or (changed.sets and _may_be_equal(changed.keys, below)):
            doubtful = frozenset(changed.keys)
        hidden = self._hidden(changed.keys, doubtful)
        values = [
            new if old in doubtful else old for old, new in zip(changed.keys, hidden, strict=True)
        ]
        below, columns = rel.extended(below, values)
        keys = dict(zip(changed.keys, columns, strict=True))
        regrouped = rel.regrouped(changed, below, keys)
        if regrouped.columns == rows.columns:
            return regrouped
        return Project(regrouped, tuple((out, keys.get(out, out)) for out in rows.columns))

    def _doubts(self, root: Relation) -> _Doubts:
        for rows in rel.walk(root):
            if rows not in self._known:
                below = [self._known[one] for one in rows.inputs]
                constant, ordered, unique, repeated = (
                    _passed(rows, frozenset().union(*(it[field] for it in below)))
                    for field in range(len(_Doubts._fields))
                )
                constant = constant.union(
                    _doubtful_constants(rows), self._narrowed.intersection(rows.columns)
                )
                ordered = ordered.union(constant, _unordered(rows))
                if isinstance(rows, Aggregate):
                    unique, repeated = frozenset(rows.keys), frozenset()
                elif isinstance(rows, Join) and rows.kind not in ("semi", "anti"):
                    repeated = unique
                self._known[rows] = _Doubts(
                    constant, ordered, unique | _row_numbers(rows), repeated
                )
        return self._known[root]

    def _hidden(self, keys: Sequence[Expr], doubtful: frozenset[Column]) -> Sequence[Expr]:
        """All keys, if one is doubtful; each in its own way, since they may pass for equal."""
        if doubtful.isdisjoint(keys):
            return keys
        self._catalog.faults.add(Fault.KEYS)
        return [unknown(key, position) for position, key in enumerate(keys)]

    def _calls(self, rows: Computing, doubtful: frozenset[Column]) -> list[tuple[Column, Call]]:
        orders = list(dict.fromkeys(call.order for _, call in rows.calls if call.order))
        # A window is evaluated backwards if its input has the opposite order.
        is_sorted = any(isinstance(it, Sort | Window) for it in rel.walk(rows.input))
        may_reverse = isinstance(rows, Window) and len(orders) + is_sorted > 1

        def order(call: Call) -> tuple[Key, ...]:
            is_argument = call.frame is None and (call.within_group or call.distinct)
            is_doubtful = may_reverse or any(key.value in doubtful for key in call.order)
            if is_argument or not (call.order and is_doubtful):
                return call.order
            self._catalog.faults.add(Fault.KEYS)
            keys = enumerate(call.order, sum(map(len, orders[: orders.index(call.order)])))
            return tuple(key._replace(value=unknown(key.value, variant)) for variant, key in keys)

        return [
            (
                out,
                replace(it, order=order(it), partition=tuple(self._hidden(it.partition, doubtful))),
            )
            for out, it in rows.calls
        ]

    def _unnest(self, rows: Project) -> Relation:
        """The keys of an aggregation, and row numbers, are not unique any more."""
        if not any(_has_groups(it) or _row_numbers(it) for it in rel.walk(rows.input)):
            return rows
        self._catalog.faults.add(Fault.KEYS)
        below = rel.renamed(rows.input, map(unknown, rows.input.columns))
        others = dict(zip(rows.input.columns, below.columns, strict=True))
        return rows.mapped(lambda value: value.replaced(others)).over(below)
