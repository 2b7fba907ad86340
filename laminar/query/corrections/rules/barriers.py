"""Expressions and operators that keep their argument, but hide something from DataFusion."""

from __future__ import annotations

from collections.abc import Sequence

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import (
    ONE_ROW,
    Filter,
    Join,
    Relation,
    Sort,
    extended,
    renamed,
)
from laminar.query.engine import RAISED


def unsimplified(value: Expr) -> Expr:
    """No rule of the simplifier and no statistic reaches through it."""
    return ex.call("greatest", value)


def unknown(value: Expr, variant: int = 0) -> Expr:
    """Never constant, sorted, unique or non-null. Filters are not pushed below it."""
    return Expr("UNKNOWN", f"(CASE WHEN random() < {2 + variant} THEN {{0}} END)", [value])


def behind_join(rows: Relation) -> Relation:
    """The same rows, as the right side of a join that DataFusion keeps."""
    return Join("inner", Sort(renamed(ONE_ROW, [ex.TRUE]), limit=1), rows)


def fenced(rows: Relation, operands: Sequence[Column]) -> Relation:
    """The same rows, through a filter that conditions can pass.

    A projection cannot pass it unless it keeps all ``operands``, which the filter seems to need.
    """
    unused = ex.case(
        ex.all_of(ex.postfix("IS NULL", unknown(column)) for column in operands), ex.number(0)
    )
    one = Expr("UNKNOWN", "(CASE WHEN random() < 2 THEN 1 ELSE {0} END)", [unused])
    flagged, [flag] = extended(rows, [one])
    return Filter(flagged, ex.infix("=", flag, ex.number(1)))


def failing(condition: Expr, message: str, value: Expr) -> Expr:
    """Fails the query for a row that meets the condition. The message is shown in lower case."""
    text = ex.case(condition, ex.string(f"{RAISED}{message}"), ex.string("true"))
    return ex.case(ex.cast(unsimplified(text), "Boolean"), value)


def lineage(value: Expr) -> list[Expr]:
    """All expressions that ``value`` is computed from, in any operator."""
    found, waiting = {value}, [value]
    while waiting:
        node = waiting.pop()
        below = list(node.args)
        if isinstance(node, Column) and isinstance(node.origin, Expr):
            below.append(node.origin)
        elif isinstance(node, ex.Subquery) and node.kind == "scalar":
            below += node.relation.columns
        waiting += (new := set(below) - found)
        found |= new
    return list(found)
