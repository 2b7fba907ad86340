"""Plans a query again after a time has not fitted its type, and decides what to widen.

Invariant: this plan changes no value that the first plan could compute. Until this rule runs, both
plans have the same types, so it can restore a type wherever the unit is visible::

    before: CAST(CAST(s AS TIMESTAMP) AS BIGINT)
    after:  CAST(CAST(CAST(s AS TIMESTAMP(6)) AS TIMESTAMP(9)) AS BIGINT)
"""

from __future__ import annotations

import re
from functools import partial
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.conversion.exact import is_number
from laminar.io.nested import leaves
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, lineage
from laminar.query.corrections.algebra.relations import Project, Relation, Sort, Source, Union
from laminar.query.corrections.rules.barriers import fail_if
from laminar.query.corrections.rules.scalars.casts import CASTS, is_try_cast
from laminar.query.corrections.rules.times import limits, traversal, widening
from laminar.query.corrections.rules.times.units import (
    COMPARISONS,
    NANOSECOND_YEARS,
    cast_to,
    in_microseconds,
    unit_of,
)
from laminar.query.script import TimeFallback

_TOO_MANY_TICKS: Final = (
    "a time that is cast to a number counts nanoseconds, and this one has too many: write "
    "extract(epoch from x) for seconds, or cast a timestamp to timestamp(6) first for microseconds"
)
_YEAR: Final = re.compile(r"(?:^|')\s*(\d{4})-\d")


def widen_times(root: Relation, catalog: Catalog) -> Relation:
    """Compute in microseconds: everywhere, or only with far constants and with ``TRY_CAST``."""
    keeps_fractions = TimeFallback.FRACTIONS in catalog.time_fallback
    if not (catalog.has_wide_times or keeps_fractions):
        return root
    first_types = {column: catalog.type_of(column) for column in root.columns}
    prepare = partial(_prepare, catalog=catalog)
    root = rel.transformed(root, lambda rows: rows.mapped(lambda value: value.mapped(prepare)))
    root = rel.transformed(root, partial(_widen_operator, catalog=catalog))
    if TimeFallback.ALL_OPERANDS in catalog.time_fallback:
        return root

    # The far values of TRY_CAST need not reach the result, which then keeps its types.
    values: list[Expr] = []
    for column in root.columns:
        is_far = any(_is_far_constant(node, catalog) for node in lineage(column))
        may_have_fraction = keeps_fractions and unit_of(first_types[column]) != "ns"
        keeps_new_type = is_far or may_have_fraction
        values.append(column if keeps_new_type else cast_to(column, first_types[column], catalog))
    if tuple(values) == root.columns:
        return root
    result = _projected_in_order(root, values)
    for new, old in zip(result.columns, root.columns, strict=True):
        catalog.declared_types[new] = catalog.declared_types.get(old)
    return result


def _prepare(node: Expr, catalog: Catalog) -> Expr:
    """Record where the units of the first plan matter, and read the clock in whole microseconds."""
    if node.op in ("now", "current_timestamp") and node.op not in catalog.user_functions:
        return cast_to(in_microseconds(node, catalog), catalog.type_of(node), catalog)
    if node.op in ("+", "-"):
        return widening.mark_fine_step(node, catalog)
    if node.op not in CASTS:
        return node
    value, *rest = node.args
    source, target = catalog.type_of(value), catalog.type_of(node)
    pairs = zip(leaves([pa.field("", source)]), leaves([pa.field("", target)]), strict=False)
    if not any(unit_of(old.type) and is_number(new.type) for old, new in pairs):
        return node
    cast = ex.cast(value, catalog.type_name(source))
    return node.with_args([Expr("PINNED", f"({cast.template})", cast.args), *rest])


def _widen_operator(rows: Relation, catalog: Catalog) -> Relation:
    widens_all = TimeFallback.ALL_OPERANDS in catalog.time_fallback
    # The type of a recursive column is needed before the expression that computes it is seen.
    if isinstance(rows, Source) and rows.is_work_table:
        keeps_fractions = TimeFallback.FRACTIONS in catalog.time_fallback
        for column in rows.columns:
            unit = unit_of(catalog.type_of(column))
            if (unit and widens_all) or (unit in ("s", "ms") and keeps_fractions):
                catalog.redefine(column, catalog.type_of(in_microseconds(column, catalog)))
    if isinstance(rows, Union) and rows.work_table is not None:
        if widens_all:
            return traversal.apply(widening.widen_operands, rows, catalog)
        anchor, *others = rows.branches
        pairs = zip(anchor.columns, map(catalog.type_of, rows.work_table.columns), strict=True)
        values = [cast_to(column, data_type, catalog) for column, data_type in pairs]
        return rows.with_inputs(rel.renamed(anchor, values), *others)
    return traversal.apply(_widen_node, rows, catalog)


def _widen_node(node: Expr, catalog: Catalog) -> Expr:
    if node.op == "PINNED":
        return _restore_type(node, catalog)
    if TimeFallback.ALL_OPERANDS in catalog.time_fallback or _has_far_operand(node, catalog):
        return widening.widen(node, catalog)
    if TimeFallback.FRACTIONS in catalog.time_fallback and node.op in ("+", "-"):
        return _keep_fraction(node, catalog)
    return node


def _keep_fraction(node: Expr, catalog: Catalog) -> Expr:
    if limits.check_fraction(node, catalog) is node:
        return node
    return node.with_args(
        in_microseconds(arg, catalog) if pat.is_timestamp(catalog.type_of(arg)) else arg
        for arg in node.args
    )


def _restore_type(pinned: Expr, catalog: Catalog) -> Expr:
    value = pinned.args[0]
    result = cast_to(value, catalog.type_of(pinned), catalog)
    if result is value or pat.is_nested(catalog.type_of(value)):
        return result
    result = ex.call("arrow_try_cast", *pinned.args)
    is_lost = ex.all_of([ex.postfix("IS NULL", result), ex.postfix("IS NOT NULL", value)])
    return fail_if(is_lost, _TOO_MANY_TICKS, result)


def _has_far_operand(node: Expr, catalog: Catalog) -> bool:
    sources = lineage(node) if catalog.has_wide_times else []
    if any(_is_far_constant(source, catalog) for source in sources):
        return True
    if not any(is_try_cast(cast) and pat.is_timestamp(catalog.type_of(cast)) for cast in sources):
        return False
    # A filter may have removed the far values of TRY_CAST, so other operands keep their digits.
    units = [unit_of(catalog.type_of(arg)) for arg in node.args if not arg.is_constant]
    return node.op in COMPARISONS or "ns" not in units


def _is_far_constant(node: Expr, catalog: Catalog) -> bool:
    if node.op not in ("STRING", "TYPEDSTRING", "PARAMETER"):
        return False
    text = node.key
    if node.op == "PARAMETER":
        value = catalog.parameters[text.strip("($)")]
        text = str(value.cast(pa.string()) if pat.is_timestamp(value.type) else value)
    year = _YEAR.search(text)
    return year is not None and int(year[1]) not in NANOSECOND_YEARS


def _projected_in_order(rows: Relation, values: list[Expr]) -> Relation:
    """Compute ``values`` for the rows of the result. Only renames may follow its last sort."""
    while type(rows) is Project and rows.only_renames:
        renames: dict[Expr, Expr] = dict(rows.items)
        values = [value.replaced(renames) for value in values]
        rows = rows.input
    if not isinstance(rows, Sort) or not rows.keys:
        return rel.renamed(rows, values)
    below, columns = rel.append_columns(rows if rows.drops_rows else rows.input, values)
    return rel.renamed(Sort(below, rows.keys), columns)
