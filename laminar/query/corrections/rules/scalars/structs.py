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
    return ex.unless_null([container], node)


def guarded_access(node: Expr) -> Expr | None:
    """Return the access to a field that :func:`propagate_null_struct` has turned into ``node``."""
    if node.op != "CASE" or node.args[-1].op not in ("ACCESS", "get_field"):
        return None
    access = node.args[-1]
    return access if node == ex.unless_null(access.args[:1], access) else None
