"""Aggregates and windows.

A reduction of Ibis may compile to an expression with several aggregate calls. Their arguments may
contain *group windows*, such as the frequency of a value within its group. The enclosing grouping
or window adds its keys to each group window, and a subquery computes it.
"""

from __future__ import annotations

from typing import Any

import ibis.expr.datatypes as dt
import ibis.expr.operations as ops
import sqlglot.expressions as sge
from ibis.backends.sql.compilers.base import NULL, STAR, AggGen, SQLGlotCompiler
from ibis.backends.sql.rewrites import FirstValue, LastValue
from ibis.common.exceptions import UnsupportedOperationError
from ibis.common.patterns import replace

from laminar.ibis.operations.base import Operations, call

# ruff: noqa: N802 - Ibis finds a method by the name of its operation

# Keys in the metadata of a syntax node.
_AGGREGATE = "aggregate"
_GROUP_WINDOW = "group window"


class _MarkedCalls(AggGen):  # type: ignore[misc]
    def aggregate(self, *arguments: Any, **options: Any) -> Any:
        result = super().aggregate(*arguments, **options)
        result.meta[_AGGREGATE] = True
        return result


@replace(ops.WindowFunction)  # type: ignore[untyped-decorator]
def order_window_by_its_function(_: Any) -> Any:
    """Ibis drops the ``order_by`` of ``first`` and ``last`` in a window, and refuses ``where``."""
    function = _.func
    if isinstance(function, ops.ArgMin | ops.ArgMax):
        key = ops.SortKey(function.key, ascending=isinstance(function, ops.ArgMin))
        function = ops.First(function.arg, where=function.where, order_by=(key,), include_null=True)
    if not isinstance(function, ops.First | ops.Last) or _.start is not None or _.end is not None:
        return _
    if not function.order_by and function.where is None:
        return _
    value, keys = function.arg, (*function.order_by, *_.order_by)
    conditions = [] if function.include_null else [ops.NotNull(value)]
    if function.where is not None:
        conditions.append(ops.Coalesce((function.where, False)))
        value = ops.IfElse(function.where, value, ops.NULL)
    is_last = isinstance(function, ops.Last)
    preferred = [ops.SortKey(condition, ascending=is_last) for condition in reversed(conditions)]
    picked = LastValue(value) if is_last else FirstValue(value)
    return _.copy(func=picked, order_by=(*preferred, *keys))


@replace(ops.WindowFunction)  # type: ignore[untyped-decorator]
def shift_with_computed_default(_: Any) -> Any:
    """SQL takes only a constant as the default of ``lag`` and ``lead``."""
    shift = _.func
    if (
        not isinstance(shift, ops.Lag | ops.Lead)
        or shift.default is None
        or not shift.default.relations
    ):
        return _
    never_null = _.copy(func=shift.copy(arg=ops.IsNull(shift.arg), default=None))
    return ops.IfElse(ops.IsNull(never_null), shift.default, _.copy(func=shift.copy(default=None)))


class Aggregates(Operations):
    """Each reduction also works as a window function."""

    __slots__ = ()

    agg = _MarkedCalls(supports_filter=True, supports_order_by=True)

    def visit_Aggregate(self, op: Any, *, parent: Any, groups: Any, metrics: Any) -> Any:
        """A key with the name of a column replaces that column in the aggregates."""
        metrics = {name: _grouped(value, groups.values()) for name, value in metrics.items()}
        query = SQLGlotCompiler.visit_Aggregate(
            self, op, parent=parent, groups=groups, metrics=metrics
        )
        return _with_group_windows_below(query, parent)

    def visit_Select(self, op: Any, *, parent: Any, **clauses: Any) -> Any:
        """A projection, filter or sort."""
        return _with_group_windows_below(super().visit_Select(op, parent=parent, **clauses), parent)

    def visit_WindowFunction(self, op: Any, *, func: Any, **window: Any) -> Any:
        """Ibis puts ``OVER`` after the whole reduction, instead of after each call."""
        result = sge.Paren(this=_grouped(func, window["group_by"]))
        is_whole_partition = op.start is None and op.end is None
        for node in _marked(result, _AGGREGATE) or [result.this]:
            function, keys = node.copy(), window["order_by"]
            order = next(
                (part for part in _own_nodes(function) if isinstance(part, sge.Order)), None
            )
            if (order or _marked(function, _GROUP_WINDOW)) and not is_whole_partition:
                raise UnsupportedOperationError(
                    f"{op.func.name} cannot have a moving or cumulative window: "
                    "join each row with the rows of its frame, and aggregate those"
                )
            if order:  # a window function has no order of its own
                keys = [*order.expressions, *keys]
                order.replace(order.this)
            node.replace(
                super().visit_WindowFunction(op, func=function, **window | {"order_by": keys})
            )
        return result.this

    def visit_Quantile(self, op: Any, *, arg: Any, quantile: Any, where: Any) -> Any:
        """Numbers are interpolated. Other types give one of their values."""
        if op.arg.dtype.is_numeric() and not op.arg.dtype.is_boolean():
            return self.agg.quantile_cont(arg, quantile, where=where)
        value = arg if where is None else self.if_(where, arg)
        rank, total = _group_window(call.count(value)), _group_window(call.count(value))
        rank.set("order", sge.Order(expressions=[sge.Ordered(this=value)]))
        return self.agg.min(self.if_(rank / call.nullif(total, 0) >= quantile, value))

    def visit_MultiQuantile(self, op: Any, *, arg: Any, quantile: Any, where: Any) -> Any:
        """An array with one value for each fraction, or null for no rows."""
        if not isinstance(quantile, sge.Array):
            raise UnsupportedOperationError(f"pass the fractions of {op.name} as a list")
        is_approximate = isinstance(op, ops.ApproxMultiQuantile)
        visit = self.visit_ApproxQuantile if is_approximate else self.visit_Quantile
        values = [visit(op, arg=arg, quantile=part, where=where) for part in quantile.expressions]
        return self.if_(self.agg.count(arg, where=where) > 0, call.make_array(*values))

    visit_ApproxMultiQuantile = visit_MultiQuantile  # noqa: N815

    def visit_ApproxQuantile(self, op: Any, *, arg: Any, quantile: Any, where: Any) -> Any:
        """Ibis writes ``WITHIN GROUP``, which a window cannot have."""
        return self.agg.approx_percentile_cont(arg, quantile, where=where)

    def visit_Median(self, op: Any, *, arg: Any, where: Any) -> Any:
        """Only numbers have a median."""
        if op.arg.dtype.is_numeric():
            return self.agg.median(arg, where=where)
        return self.visit_Quantile(op, arg=arg, quantile=0.5, where=where)

    def visit_Mode(self, op: Any, *, arg: Any, where: Any) -> Any:
        """The smallest of the most frequent values."""
        value = arg if where is None else self.if_(where, arg)
        frequency = _group_window(call.count(value), value)
        keys = [sge.Ordered(this=frequency, desc=True), sge.Ordered(this=value)]
        return self.agg.first_value(value, order_by=keys)

    def visit_Kurtosis(self, op: Any, *, arg: Any, where: Any, how: str) -> Any:
        """Excess kurtosis, from deviations because sums of raw powers would cancel."""
        value = self.cast(arg if where is None else self.if_(where, arg), dt.float64)
        deviation = value - _group_window(call.avg(value))
        second, fourth = (self.agg.avg(call.pow(deviation, power)) for power in (2, 4))
        varies = self.agg.min(value) < self.agg.max(value)
        excess = self.if_(varies, fourth / (second * second) - 3)
        if how == "pop":
            return excess
        rows = self.cast(self.agg.count(value), dt.float64)
        return self.if_(
            rows > 3, (excess * (rows + 1) + 6) * (rows - 1) / ((rows - 2) * (rows - 3))
        )

    def visit_CountDistinctStar(self, op: Any, *, arg: Any, where: Any) -> Any:
        """The number of distinct rows."""
        row = call.struct(*(sge.column(name, quoted=True) for name in op.arg.schema))
        return self.visit_CountDistinct(op, arg=row, where=where)

    def visit_ArrayCollect(
        self, op: Any, *, arg: Any, where: Any, order_by: Any, include_null: bool, distinct: bool
    ) -> Any:
        """``distinct`` is refused."""
        where = where if include_null else sge.and_(arg.is_(NULL).not_(), where)
        values = sge.Distinct(expressions=[arg]) if distinct else arg
        return self.agg.array_agg(values, where=where, order_by=order_by)

    def visit_GroupConcat(self, op: Any, *, arg: Any, sep: Any, where: Any, order_by: Any) -> Any:
        """``order_by`` is refused."""
        text = self.cast(arg if where is None else self.if_(where, arg), dt.string)
        return call.string_agg(text, sge.Order(this=sep, expressions=order_by) if order_by else sep)

    # Those for DataFusion fail for booleans.
    visit_Variance = visit_StandardDev = SQLGlotCompiler.visit_Variance  # noqa: N815


def _group_window(function: Any, *keys: Any) -> Any:
    window = sge.Window(this=function, partition_by=list(keys))
    window.meta[_GROUP_WINDOW] = True
    return window


def _own_nodes(root: Any) -> Any:
    """The nodes outside subqueries and group windows, and the roots of those."""

    def is_nested(node: Any) -> bool:
        return node is not root and (isinstance(node, sge.Query) or _GROUP_WINDOW in node.meta)

    return root.walk(prune=is_nested)


def _marked(root: Any, mark: str) -> list[Any]:
    return [node for node in _own_nodes(root) if mark in node.meta]


def _grouped(reduction: Any, keys: Any) -> Any:
    """A copy whose group windows are partitioned by the keys."""
    reduction = reduction.copy()
    for window in _marked(reduction, _GROUP_WINDOW):
        for key in keys:
            window.append("partition_by", key.copy())
    return reduction


def _with_group_windows_below(query: Any, parent: Any) -> Any:
    """Move group windows to a subquery, since the argument of an aggregate can have no window."""
    if not _marked(query, _GROUP_WINDOW):
        return query
    query = query.copy()
    below = sge.select(STAR).from_(parent, copy=False)
    below.set("where", query.args.pop("where", None))
    for index, window in enumerate(_marked(query, _GROUP_WINDOW)):
        name = f"__group_window_{index}"
        window.replace(sge.column(name))
        below.append("expressions", window.as_(name))
    return query.from_(below.subquery(sge.to_identifier(parent.alias_or_name, quoted=True)))
