"""Optimization barriers: SQL that keeps a value or a relation, but hides facts about it.

Rules use a barrier where DataFusion would draw a wrong conclusion from such a fact.
"""

from __future__ import annotations

from collections.abc import Sequence

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Filter, Join, Relation, Sort
from laminar.query.engine_errors import RAISED


def unsimplified(value: Expr) -> Expr:
    """Return ``greatest(value)``, through which the optimizer infers nothing."""
    return ex.call("greatest", value)


def unknown(value: Expr, variant: int = 0) -> Expr:
    """Return ``CASE WHEN random() < 2 THEN value END``, about which DataFusion knows nothing.

    DataFusion never takes the result for constant, sorted, unique or non-null, and pushes no
    filter on it further down. Each ``variant`` gives a different text for the same value.
    """
    return Expr("UNKNOWN", f"(CASE WHEN random() < {2 + variant} THEN {{0}} END)", [value])


def behind_join(rows: Relation) -> Relation:
    """Return ``(SELECT TRUE LIMIT 1) CROSS JOIN rows``, a join that DataFusion does not remove."""
    single_row = Sort(rel.renamed(rel.ONE_ROW, [ex.TRUE]), limit=1)
    return Join("inner", single_row, rows)


def behind_fence(rows: Relation, operands: Sequence[Column]) -> Relation:
    """Return ``rows`` through a filter that is always true, but seems to need ``operands``.

    DataFusion can push conditions below that filter, but a projection only if it keeps all
    ``operands``.
    """
    null_tests = [ex.postfix("IS NULL", unknown(column)) for column in operands]
    never_evaluated = ex.case(ex.all_of(null_tests), ex.number(0))
    always_one = Expr("UNKNOWN", "(CASE WHEN random() < 2 THEN 1 ELSE {0} END)", [never_evaluated])
    flagged_rows, [flag] = rel.append_columns(rows, [always_one])
    return Filter(flagged_rows, ex.infix("=", flag, ex.number(1)))


def fail_if(condition: Expr, message: str, value: Expr) -> Expr:
    """Return an expression that equals ``value``, but fails the query if ``condition`` holds.

    The expression casts the message to a boolean, and :func:`laminar.query.engine_errors.reason_of`
    extracts it from the resulting error. The user sees the message in lower case.
    """
    message_or_true = ex.case(condition, ex.string(f"{RAISED}{message}"), ex.string("true"))
    return ex.case(ex.cast(unsimplified(message_or_true), "Boolean"), value)
