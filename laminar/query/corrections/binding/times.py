"""Binds the types of timestamps: in literals, in series and in the tables of a context."""

from __future__ import annotations

import re
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.nested import children, map_children
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.faults import Fault

_TIME_TEXT: Final = re.compile(r"\d{4}-\d\d?-\d|\d\d?:\d\d")


def with_typed_literals(call: Expr, catalog: Catalog) -> Expr:
    """Give the text literals of ``coalesce`` the type of its times. DataFusion refuses them.

    ::

        before: coalesce(closed, '9999-12-31')
        after:  coalesce(closed, CAST('9999-12-31' AS <the type of closed>))
    """
    literals = [arg for arg in call.args if _TIME_TEXT.match(ex.string_of(arg) or "")]
    others = [arg for arg in call.args if arg not in literals]
    if not literals or not others:
        return call
    data_type = catalog.type_of(ex.call("coalesce", *others))
    if pat.is_timestamp(data_type):
        if data_type.unit != "ns":
            data_type = pa.timestamp("us", data_type.tz)
    elif not (pat.is_date(data_type) or pat.is_time(data_type)):
        return call
    catalog.faults.add(Fault.TIME)
    name = catalog.type_name(data_type)
    return call.with_args(
        ex.implicit_cast(arg, name) if arg in literals else arg for arg in call.args
    )


def as_series_bound(value: Expr, catalog: Catalog) -> Expr:
    """Convert a timestamp to nanoseconds, the only unit that DataFusion's table functions take."""
    data_type = catalog.type_of(value)
    if not pat.is_timestamp(data_type) or data_type.unit == "ns":
        return value
    catalog.faults.add(Fault.TIME)
    return ex.cast(value, catalog.type_name(pa.timestamp("ns", data_type.tz)))


def stored_field(table: str, field: pa.Field[Any], catalog: Catalog) -> tuple[Column, str]:
    """Return the column of a table's field, with its declared type, and the SQL that selects it.

    Like any TIMESTAMPTZ, a stored one takes the session's zone, also in a list or a struct.
    """
    declared = catalog.stored_types.get(table, {}).get(field.name)
    value = ex.leaf("FIELD", ex.quoted(field.name))
    if declared is not None and catalog.time_zone:
        catalog.faults.add(Fault.TIME)
        for zone in ("UTC", catalog.time_zone):
            data_type = _with_zone(field.type, declared, zone)
            value = ex.cast(value, catalog.type_name(data_type))
        return Column(field.name, data_type), value.key
    column = Column(field.name, field.type)
    catalog.declared_types[column] = declared
    return column, value.key


def _with_zone(stored: pa.DataType, declared: pa.DataType, zone: str) -> Any:
    """Put ``zone`` into a type wherever its declared type has one."""
    if pat.is_timestamp(stored) and pat.is_timestamp(declared) and declared.tz:
        return pa.timestamp(stored.unit, zone)
    declared_children = children(declared)

    def change(name: str, child: pa.Field[Any]) -> pa.Field[Any]:
        return child.with_type(_with_zone(child.type, declared_children[name].type, zone))

    return map_children(stored, change)
