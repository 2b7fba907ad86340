"""Names that are both an alias of the select list and a column of its input.

In ``SELECT age / 10 AS age``, later clauses can mean either. A sort key that is only the name
means the alias, and ``GROUP BY`` and the arguments of aggregates mean the column. Elsewhere the
name is first bound to both, and :func:`settled` chooses by the expression around it.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from laminar.query.corrections.algebra.expressions import Expr

_EITHER: Final = "COLUMN OR ALIAS"


def either(column: Expr, alias: Expr) -> Expr:
    """A name with both meanings. It compares equal to ``column`` until it is settled."""
    return Expr(_EITHER, "{0}", [column, alias])


def settled(value: Expr, known: Collection[Expr] | None) -> Expr:
    """Choose the column within each subexpression that is ``known``, and the alias elsewhere.

    With None, choose the column everywhere.
    """
    if known is not None and value in known:
        known = None
    if value.op == _EITHER:
        column, alias = value.args
        return column if known is None else alias
    if not value.args:
        return value
    return value.over([settled(argument, known) for argument in value.args])
