"""Resolves a name that is both an alias of the select list and a column of the input.

After ``SELECT age / 10 AS age``, the name ``age`` can mean either. A sort key that is only the name
means the alias. ``GROUP BY`` and the arguments of aggregates mean the column. Elsewhere the meaning
depends on the expression around the name::

    GROUP BY age / 10 HAVING age / 10 > 3    -- the column, because age / 10 is a grouping key
    GROUP BY age / 10 HAVING age > 3         -- the alias

Such a name is therefore first bound to both meanings, and :func:`disambiguate` chooses once the
whole expression is bound.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from laminar.query.corrections.algebra.expressions import Expr

_AMBIGUOUS_OP: Final = "COLUMN OR ALIAS"


def column_or_alias(column: Expr, alias: Expr) -> Expr:
    """Build a placeholder with both meanings of a name, which compares equal to ``column``."""
    return Expr(_AMBIGUOUS_OP, "{0}", [column, alias])


def disambiguate(value: Expr, column_contexts: Collection[Expr] | None) -> Expr:
    """Replace each placeholder in ``value`` with either its column or its alias.

    A name means the column within any subexpression that is in ``column_contexts``, and the alias
    elsewhere. If ``column_contexts`` is None, a name means the column everywhere.
    """
    if column_contexts is not None and value in column_contexts:
        column_contexts = None
    if value.op == _AMBIGUOUS_OP:
        column, alias = value.args
        return column if column_contexts is None else alias
    if not value.args:
        return value
    return value.with_args([disambiguate(argument, column_contexts) for argument in value.args])
