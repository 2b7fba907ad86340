"""Operations on whole tables."""

from __future__ import annotations

from typing import Any

import ibis
import ibis.expr.operations as ops
import sqlglot.expressions as sge
from ibis.backends.sql.compilers.base import STAR
from ibis.backends.sql.rewrites import Select
from ibis.common.exceptions import UnsupportedOperationError
from ibis.common.patterns import replace

from laminar.ibis.operations.base import Operations

# ruff: noqa: N802 - Ibis finds a method by the name of its operation


@replace(Select)  # type: ignore[untyped-decorator]
def sort_after_distinct(_: Any) -> Any:
    """Ibis's own rule adds the columns of filters to ``DISTINCT``, which keeps duplicates."""
    if not (_.distinct and _.sort_keys):
        return _
    rows = _.copy(sort_keys=())
    fields = {
        value: ops.Field(rows, name) for name, value in rows.values.items() if value.relations
    }
    keys = [key.replace(fields, filter=ops.Value) for key in _.sort_keys]
    if all(key.relations <= {rows} for key in keys):
        return Select(rows, rows.fields, sort_keys=[key for key in keys if key.relations])
    return _sort_by_first_occurrence(_)


def _sort_by_first_occurrence(query: Any) -> Any:
    """The distinct rows of a query that is sorted by a column that it does not select."""
    keys = {f"__sort_key_{index}": key for index, key in enumerate(query.sort_keys)}
    selections = {**query.selections, **{name: key.arg for name, key in keys.items()}}
    rows = query.copy(selections=selections, sort_keys=(), distinct=False)

    def columns(table: Any) -> dict[str, Any]:
        return {name: table.fields[name] for name in query.selections}

    def order(table: Any) -> list[Any]:
        return [key.copy(arg=table.fields[name]) for name, key in keys.items()]

    firsts = {
        name: ops.First(rows.fields[name], order_by=order(rows), include_null=True) for name in keys
    }
    groups = ops.Aggregate(rows, columns(rows), firsts)
    return Select(groups, columns(groups), sort_keys=order(groups))


@replace(ops.Limit)  # type: ignore[untyped-decorator]
def limit_by_position(_: Any) -> Any:
    """SQL takes only constants as a limit and an offset, but ``table[-3:]`` counts the rows."""
    bounds = _.n, _.offset
    if not any(isinstance(bound, ops.Value) for bound in bounds):
        return _
    count, offset = (bound.to_expr() if isinstance(bound, ops.Value) else bound for bound in bounds)
    position = ibis.row_number() - ibis.greatest(offset, 0)
    is_kept = position >= 0 if count is None else position.between(0, count - 1)
    return _.parent.to_expr().filter(is_kept).op()


@replace(ops.Sample)  # type: ignore[untyped-decorator]
def sample_by_hash(_: Any) -> Any:
    """With a seed, a row's values decide, since its position varies between runs."""
    table = _.parent.to_expr()
    if _.seed is None:
        return table.filter(ibis.random() <= _.fraction).op()
    texts = [text for name in table.columns for text in _texts(table[name])]
    row = ibis.literal("\x1f").join([str(_.seed), *texts]).hexdigest("md5")
    repetition = ibis.row_number().over(group_by=row)  # equal rows are sampled independently
    uniform = ibis.literal("").join([row, repetition.cast("string")]).hash() / 2.0**63
    return table.filter(uniform < 2 * _.fraction - 1).op()


def _texts(value: Any) -> list[Any]:
    if value.type().is_struct():
        return [text for name in value.names for text in _texts(value[name])]
    if value.type().is_map():
        return _texts(value.keys()) + _texts(value.values())
    printable = value.hash() if value.type().is_binary() else value
    return [printable.cast("string").fill_null("\x1e")]


class Relations(Operations):
    """Joins, limits and distinct rows."""

    __slots__ = ()

    def visit_Limit(self, op: Any, *, parent: Any, n: Any, offset: Any) -> Any:
        """A second offset replaces the first."""
        if isinstance(op.parent, ops.Limit):
            parent = sge.select(STAR).from_(parent, copy=False).subquery(parent.alias)
        return super().visit_Limit(op, parent=parent, n=n, offset=offset)

    def visit_JoinLink(self, op: Any, *, how: str, table: Any, predicates: Any) -> Any:
        """An as-of join picks the nearest of all matching rows."""
        if how != "asof":
            return super().visit_JoinLink(op, how=how, table=table, predicates=predicates)
        inequalities = [
            (condition, compiled.unnest())
            for condition, compiled in zip(op.predicates, predicates, strict=True)
            if isinstance(condition, ops.Less | ops.LessEqual | ops.Greater | ops.GreaterEqual)
        ]
        if len(inequalities) != 1:
            raise UnsupportedOperationError("asof_join needs exactly one inequality: pass it as on")
        [(condition, compiled)] = inequalities
        key_is_left = op.table in condition.left.relations
        looks_back = key_is_left == isinstance(condition, ops.Less | ops.LessEqual)
        key = sge.Ordered(this=compiled.left if key_is_left else compiled.right, desc=looks_back)
        nearest = sge.select(STAR).from_(table).where(*predicates).order_by(key).limit(1)
        lateral = sge.Lateral(this=nearest.subquery(table.alias_or_name))
        return sge.Join(this=lateral, side="left", on=sge.true())
