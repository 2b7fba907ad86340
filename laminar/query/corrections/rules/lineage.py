"""Traces a value back through the operators that computed it."""

from __future__ import annotations

from laminar.query.corrections.algebra.expressions import Column, Expr, Subquery


def lineage(value: Expr) -> list[Expr]:
    """Return ``value`` and all expressions that it is computed from, in no particular order.

    In ``SELECT b * 2 FROM (SELECT -a AS b FROM t)``, the lineage of ``b * 2`` also has ``b``,
    ``2``, ``-a`` and ``a``.
    """
    seen = {value}
    pending = [value]
    while pending:
        node = pending.pop()
        sources = list(node.args)
        if isinstance(node, Column) and isinstance(node.origin, Expr):
            sources.append(node.origin)
        elif isinstance(node, Subquery) and node.kind == "scalar":
            sources += node.relation.columns
        unseen = set(sources) - seen
        pending += unseen
        seen |= unseen
    return list(seen)


def lineage_columns(value: Expr) -> set[Column]:
    """Return the columns in the lineage of ``value``."""
    return {node for node in lineage(value) if isinstance(node, Column)}


def is_source_column(node: Expr) -> bool:
    """Whether ``node`` is a column that no expression of the query defines, such as a table's."""
    return isinstance(node, Column) and not isinstance(node.origin, Expr)
