"""Replaces null-safe join keys with plain equalities."""

from __future__ import annotations

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.relations import Filter, Join, Relation
from laminar.query.corrections.faults import Fault


def expand_null_safe_keys(rows: Relation, catalog: Catalog) -> Relation:
    """Replace each ``IS NOT DISTINCT FROM`` that could become the key of a join.

    A join in DataFusion treats the nulls of all its keys alike, and the optimizer mixes the two
    kinds of key up when it merges conditions. This join also pairs rows whose ``v`` is null::

        before: a JOIN b ON (a.k IS NOT DISTINCT FROM b.k) WHERE a.v = b.v
        after:  a JOIN b ON coalesce(a.k, 0) = coalesce(b.k, 0) AND (a.k IS NULL) = (b.k IS NULL)
                WHERE a.v = b.v
    """
    is_mergeable_join = isinstance(rows, Join) and rows.kind not in ("semi", "anti")
    if not (is_mergeable_join or isinstance(rows, Filter)):
        return rows

    def expand(condition: Expr) -> Expr:
        return ex.all_of(_expand_conjunct(part, catalog) for part in ex.conjuncts(condition))

    return rows.mapped(expand)


def _expand_conjunct(condition: Expr, catalog: Catalog) -> Expr:
    if condition.op == "IS NOT DISTINCT FROM":
        left, right = condition.args
    elif condition.op == "NOT" and condition.args[0].op == "IS DISTINCT FROM":
        left, right = condition.args[0].args
    else:
        return condition
    if not left.columns or not right.columns:
        return condition
    catalog.faults.add(Fault.NULL_SAFE_JOIN)
    return _null_safe_equality(left, right, catalog)


def _null_safe_equality(left: Expr, right: Expr, catalog: Catalog) -> Expr:
    left_is_null = ex.postfix("IS NULL", left)
    right_is_null = ex.postfix("IS NULL", right)
    if pat.is_null(catalog.type_of(left)) or pat.is_null(catalog.type_of(right)):
        return ex.all_of([left_is_null, right_is_null])

    placeholder = _null_placeholder(catalog.type_of(left), catalog)
    if _is_binary(catalog.type_of(left)) or _is_binary(catalog.type_of(right)):
        # coalesce cannot mix binary types.
        left = ex.cast(left, "LargeBinary")
        right = ex.cast(right, "LargeBinary")
        placeholder = ex.cast(ex.string(""), "LargeBinary")
    if placeholder is None:
        # Nulls are equal as the elements of lists.
        return ex.infix("=", ex.call("make_array", left), ex.call("make_array", right))

    left_value = ex.call("coalesce", left, placeholder)
    right_value = ex.call("coalesce", right, placeholder)
    values_match = ex.infix("=", left_value, right_value)
    nulls_match = ex.infix("=", left_is_null, right_is_null)
    return ex.all_of([values_match, nulls_match])


def _null_placeholder(data_type: pa.DataType, catalog: Catalog) -> Expr | None:
    """Return some constant of ``data_type``; None for nested types and intervals."""
    if pat.is_nested(data_type) or pat.is_interval(data_type):
        return None
    zero = ex.number(0)
    if pat.is_time32(data_type):
        zero = ex.cast(zero, "Int32")
    return ex.cast(zero, catalog.type_name(data_type))


def _is_binary(data_type: pa.DataType) -> bool:
    if isinstance(data_type, pa.BaseExtensionType):
        data_type = data_type.storage_type
    return not pat.is_nested(data_type) and "binary" in str(data_type)
