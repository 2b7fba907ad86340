"""Infers the *declared type* of a value: its type in SQL, in which a TIMESTAMPTZ has a zone.

Without a session's time zone, DataFusion gives TIMESTAMPTZ the type of TIMESTAMP, and results have
that type too. The declared type has the zone UTC in its place. DataFusion infers it from the
declared types of the operands, so it passes through any function, aggregate, list or struct.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.conversion.exact import is_number
from laminar.io.nested import is_text
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr, Subquery, definition_of
from laminar.query.corrections.faults import UncheckedError

EPOCH_UNITS: Final = {
    "to_timestamp": "s",
    "to_timestamp_seconds": "s",
    "to_timestamp_millis": "ms",
    "to_timestamp_micros": "us",
    "to_timestamp_nanos": "ns",
}
"""The functions that parse text or count a number from 1970, each with the number's unit."""

_OFFSET: Final = re.compile(r"%[:#]*z|%[+s]|:\d\d(\.\d+)? ?(Z|[-+][\d:]+)$")
"""Matches a pattern or a literal that fixes the offset from UTC."""


def is_instant(value: Expr, catalog: Catalog) -> bool:
    """Whether ``value`` is a time in UTC although DataFusion's type for it has no zone."""
    data_type = declared_type(value, catalog)
    return data_type is not None and _is_zoned(data_type)


def declared_type(value: Expr, catalog: Catalog) -> pa.DataType | None:
    """Return the declared type of ``value``, or None if it is DataFusion's type."""
    value = definition_of(value)
    if value not in catalog.declared_types:
        catalog.declared_types[value] = _infer(value, catalog)
    return catalog.declared_types[value]


def declare_like(column: Column, values: Sequence[Expr], catalog: Catalog) -> None:
    """Give the column of a source the first declared type among the values that it holds."""
    for value in values:
        if (data_type := declared_type(value, catalog)) is not None:
            catalog.declared_types[column] = data_type
            return


def states_offset(call: Expr) -> bool:
    """Whether a literal or a pattern of ``to_timestamp`` fixes the offset from UTC."""
    return any(_OFFSET.search(ex.string_of(arg) or "") for arg in call.args)


def _infer(value: Expr, catalog: Catalog) -> pa.DataType | None:
    if isinstance(value, Subquery):
        return declared_type(value.relation.columns[0], catalog) if value.kind == "scalar" else None
    if value.op in catalog.user_functions or value.op == "RANDOM":
        return None
    if _creates_instant(value, catalog):
        return _in_utc(catalog.type_of(value))

    operands = []
    for operand in value.args:
        data_type = declared_type(operand, catalog)
        operands.append(operand if data_type is None else Column("instant", data_type))
    if tuple(operands) == value.args:
        return None
    if value.op in ("nvl", "ifnull"):  # DataFusion converts their operands to text
        return pa.timestamp("ns", "UTC")
    actual = catalog.type_of(value)
    if _is_zoned(actual) or not (pat.is_timestamp(actual) or pat.is_nested(actual)):
        return None
    if value.op == "date_bin":  # its type follows the value, and not the origin
        return declared_type(value.args[1], catalog)
    try:
        declared = catalog.type_of(value.with_args(operands))
    except UncheckedError:  # the function does not combine an instant with a local time
        return _in_utc(actual)
    return None if declared == actual else declared


def _creates_instant(value: Expr, catalog: Catalog) -> bool:
    if value.op in ("CAST", "TYPEDSTRING"):
        return "TIMESTAMPTZ" in value.template or "WITH TIME ZONE" in value.template
    if value.op in EPOCH_UNITS and value.args:
        source = catalog.type_of(value.args[0])
        if is_text(source):
            return states_offset(value)
        return is_number(source) or _is_zoned(source) or is_instant(value.args[0], catalog)
    return value.op in ("now", "current_timestamp", "from_unixtime")


def _in_utc(data_type: pa.DataType) -> pa.DataType | None:
    if pat.is_list(data_type):
        element = _in_utc(data_type.value_type)
        return None if element is None else pa.list_(element)
    if pat.is_timestamp(data_type) and data_type.tz is None:
        return pa.timestamp(data_type.unit, "UTC")
    return None


def _is_zoned(data_type: pa.DataType) -> bool:
    return pat.is_timestamp(data_type) and data_type.tz is not None
