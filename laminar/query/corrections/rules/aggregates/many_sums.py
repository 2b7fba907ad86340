"""Checks many sums of integer expressions for overflow together, instead of in every row.

The range of each column and the number of rows bound all sums and all their intermediate values::

    before: SELECT sum(a + 1), sum(a * b), ...
    after:  SELECT sum(a) + 1 * count(a), sum(a * b), ..., min(a), max(a), min(b), max(b), count(*)

If that bound is too large, the query restarts with ``expects_extreme_values``, and
:mod:`..scalars.overflow` checks each value. So the bound never decides whether a query fails.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final

import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call, Compute, add_call
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Aggregate, Project, Relation, Window
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import fail_if
from laminar.query.corrections.rules.scalars.overflow import WRAPPING, unchecked
from laminar.query.engine_errors import LARGE_SUMS

SUMS_MIN: Final = 3
"""Fewer sums are not worth the risk of a restart."""

_BOUND_MAX: Final = 9e18
"""Less than 2 ** 63 by far more than the rounding errors of a bound."""
_BOUNDED: Final = (*WRAPPING, "/", "%", "CASE", "CAST", "abs", "coalesce", "greatest", "least")
"""Apart from ``*``, these give no more than the sum of the magnitudes of their operands."""


def check_sums_together(root: Relation, catalog: Catalog) -> Relation:
    """Replace the checks of each aggregation that has many sums of integer expressions."""
    # A restart would call the user's functions again, and make sliding windows less exact.
    if catalog.expects_extreme_values or catalog.user_functions:
        return root
    if any(isinstance(rows, Window) for rows in rel.walk(root)):
        return root
    return rel.transformed(root, partial(_check_aggregation, catalog=catalog))


def _check_aggregation(rows: Relation, catalog: Catalog) -> Relation:
    if not isinstance(rows, Aggregate) or not isinstance(rows.input, Project):
        return rows
    if len(rows.calls) < SUMS_MIN or rows.outer_references or rows.input.unnests:
        return rows
    summands = _bounded_summands(rows, rows.input, catalog)
    if len(summands) < SUMS_MIN:
        return rows

    catalog.faults.add(Fault.OVERFLOW)
    column_by_call: dict[Call, Column] = {}
    compute = partial(add_call, column_by_call)
    sums = {}
    calls = []
    for output, call in rows.calls:
        if output in summands:
            sums[output] = _unchecked_sum(call, summands[output], compute, catalog)
        else:
            calls.append((output, call))
    bounds = dict.fromkeys(_bound(summand, compute) for summand in summands.values())
    template = f"({{0}} * greatest({ex.holes(bounds, start=1)}) > {_BOUND_MAX})"
    may_overflow = Expr("BOUND", template, [compute(Call("count")), *bounds])

    calls += [(column, call) for call, column in column_by_call.items()]
    operands = set(rows.keys).union(*(call.expression.columns for _, call in calls))
    available = dict(rel.passthrough_items(rows.input.input.columns) + rows.input.items)
    items = tuple(item for item in available.items() if item[0] in operands)
    groups = rel.with_calls(rows.with_inputs(Project(rows.input.input, items)), calls)
    checked, [fits] = rel.append_columns(groups, [fail_if(may_overflow, LARGE_SUMS, ex.TRUE)])
    results = {output: ex.case(fits, value) for output, value in sums.items()}
    return rel.projected(checked, rows.columns, results)


def _bounded_summands(rows: Aggregate, below: Project, catalog: Catalog) -> dict[Column, Expr]:
    """Map the result of each sum that has a bound, and needs one, to the summed expression."""
    definitions: dict[Expr, Expr] = dict(below.items)
    summands = {}
    for output, call in rows.calls:
        if call.name != "sum" or call.distinct or len(call.args) != 1:
            continue
        summand = definitions.get(call.args[0], ex.NULL)
        is_computed = any(operand.columns for operand in _operands(summand))
        if is_computed and not summand.has("RANDOM", "SUBQUERY") and _has_bound(summand, catalog):
            summands[output] = _widened(summand, catalog)
    return summands


def _widened(node: Expr, catalog: Catalog, *, is_operand: bool = False) -> Expr:
    """Compute narrow arithmetic within BIGINT arithmetic as BIGINT, as a separate check would."""
    if not node.args:
        return node
    is_wide = _wraps_as_bigint(node, catalog)
    is_narrow_operand = is_operand and node.op in WRAPPING and not is_wide
    args = [
        _widened(arg, catalog, is_operand=is_wide or is_narrow_operand)
        if arg in _operands(node)
        else arg
        for arg in node.args
    ]
    if is_narrow_operand:
        args = [Expr("CAST", "CAST({0} AS BIGINT)", [arg]) for arg in args]
    return node.with_args(args)


def _operands(node: Expr) -> tuple[Expr, ...]:
    return ex.case_results(node) if node.op == "CASE" else node.args


def _has_bound(node: Expr, catalog: Catalog) -> bool:
    if node.op not in (*_BOUNDED, "COLUMN", "NUMBER"):
        return node == ex.NULL
    if not all(_has_bound(operand, catalog) for operand in _operands(node)):
        return False
    data_type = catalog.type_of(node)
    if isinstance(node, Column):
        return pat.is_integer(data_type)
    return pat.is_signed_integer(data_type)


def _bound(node: Expr, compute: Compute) -> Expr:
    """Build a double of at least 1 that bounds ``node``, and all arithmetic within it."""
    if isinstance(node, Column):
        extremes = [compute(Call(name, (node,))) for name in ("min", "max")]
        return Expr("BOUND", "greatest(1e0, -CAST({0} AS DOUBLE), CAST({1} AS DOUBLE))", extremes)
    if not node.args:
        # Constants are rounded up to a power of two, so that similar sums share their bound.
        bits = 0 if node == ex.NULL else int(node.key.strip("()")).bit_length()
        return ex.leaf("BOUND", f"{2**bits}e0")
    if node.op == "%" and not node.args[0].has(*WRAPPING):
        return _bound(node.args[1], compute)  # the dividend is often a hash, and cannot overflow
    bounds = [_bound(operand, compute) for operand in _operands(node)]
    separator = " * " if node.op == "*" else " + "
    return Expr("BOUND", f"({ex.holes(bounds, separator)})", bounds)


def _unchecked_sum(call: Call, summand: Expr, compute: Compute, catalog: Catalog) -> Expr:
    """Sum ``summand``. Sums that differ only in constant terms or factors share their calls."""
    variables = [operand for operand in summand.args if operand.op != "NUMBER"]
    if not _wraps_as_bigint(summand, catalog) or len(variables) != 1:
        value = _without_checks(summand, catalog)
        if catalog.type_of(summand).bit_width < 64:
            value = ex.cast(value, "Int64")
        return compute(replace(call, args=(unchecked(value),)))

    def summed(operand: Expr) -> Expr:
        if operand.op != "NUMBER":
            return _unchecked_sum(call, operand, compute, catalog)
        if summand.op == "*":
            return operand
        counted = _without_checks(_without_constants(summand), catalog)
        count = compute(replace(call, name="count", args=(counted,)))
        return Expr("FORMULA", "({0} * {1})", [operand, count])

    return Expr("FORMULA", summand.template, map(summed, summand.args))


def _without_constants(node: Expr) -> Expr:
    """Return the ``x`` of ``2 * x + 1``, which is null for the same rows."""
    variables = [operand for operand in node.args if operand.op != "NUMBER"]
    if node.op in WRAPPING and len(variables) == 1:
        return _without_constants(variables[0])
    return node


def _wraps_as_bigint(node: Expr, catalog: Catalog) -> bool:
    """Whether the bound covers ``node``. Narrower arithmetic keeps its check, which is cheap."""
    return node.op in WRAPPING and pat.is_int64(catalog.type_of(node))


def _without_checks(node: Expr, catalog: Catalog) -> Expr:
    if not node.args:
        return node
    operands = _operands(node)
    args = [_without_checks(arg, catalog) if arg in operands else arg for arg in node.args]
    changed = node.with_args(args)
    return unchecked(changed) if _wraps_as_bigint(node, catalog) else changed
