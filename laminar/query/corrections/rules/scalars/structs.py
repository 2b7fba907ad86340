"""Corrects the access to a field of a struct."""

from __future__ import annotations

import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault


def propagate_null_struct(node: Expr, catalog: Catalog) -> Expr:
    """Make each field of a null struct null.

    DataFusion returns the field's array, which can hold any value where the struct is null. For
    the struct ``{'x': 5}``, ``nullif(r, r)['x']`` is 5 instead of null::

        before: r['x']
        after:  CASE WHEN r IS NOT NULL THEN r['x'] END
    """
    # The binder turns r['x'] into ACCESS, and r.x into get_field.
    is_access_by_name = node.op == "ACCESS" and node.args[-1].op == "STRING"
    if node.op != "get_field" and not is_access_by_name:
        return node
    container = node.args[0]
    if not pat.is_struct(catalog.type_of(container)):
        return node
    catalog.faults.add(Fault.NULL_STRUCT)
    return _guarded(node)


def guarded_access(node: Expr) -> Expr | None:
    """Return the access to a field that :func:`propagate_null_struct` has turned into ``node``."""
    if (
        node.args
        and node.args[-1].op in ("ACCESS", "get_field")
        and node == _guarded(node.args[-1])
    ):
        return node.args[-1]
    return None


def _guarded(access: Expr) -> Expr:
    return ex.case(ex.postfix("IS NOT NULL", access.args[0]), access)
