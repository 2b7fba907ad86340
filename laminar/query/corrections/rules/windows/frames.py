"""Supports windows that are ordered by a time of day, a duration, bytes or a struct."""

from __future__ import annotations

from dataclasses import replace

import pyarrow as pa
import pyarrow.types as pat

from laminar.errors import QueryError
from laminar.io.conversion.exact import is_number
from laminar.io.nested import decoded_type, is_text
from laminar.query.corrections.algebra.calls import Call
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.relations import Relation, Window
from laminar.query.corrections.binding.calls import DEFAULT_FRAME
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.equality.canonical import is_plain_list
from laminar.query.corrections.rules.times.units import is_time_point


def replace_unsupported_frames(rows: Relation, catalog: Catalog) -> Relation:
    """Replace ``RANGE`` with ``GROUPS`` where DataFusion does not support the sort key's type.

    DataFusion fails such a query even for the default frame. Without an offset, both kinds of
    frame have the same rows::

        before: sum(x) OVER (ORDER BY time_of_day)
        after:  sum(x) OVER (ORDER BY time_of_day GROUPS UNBOUNDED PRECEDING)

    Raises :class:`~laminar.errors.QueryError` if the frame has an offset.
    """
    if not isinstance(rows, Window):
        return rows
    calls = tuple((output, _replace_frame(call, catalog)) for output, call in rows.calls)
    return replace(rows, calls=calls)


def _replace_frame(call: Call, catalog: Catalog) -> Call:
    frame = call.frame or DEFAULT_FRAME
    if not call.order or not frame.startswith("RANGE"):
        return call
    key_type = catalog.type_of(call.order[0].value)
    if _supports_range(key_type):
        return call
    if call.has_range_offset:
        raise QueryError(
            f"invalid query: RANGE with an offset is not supported for a key of type {key_type}: "
            "order by a number, such as extract(epoch from key)"
        )
    catalog.faults.add(Fault.WINDOW)
    return replace(call, frame=frame.replace("RANGE", "GROUPS"))


def _supports_range(key_type: pa.DataType) -> bool:
    key_type = decoded_type(key_type)
    return (
        pat.is_null(key_type)
        or is_plain_list(key_type)
        or is_number(key_type)
        or is_text(key_type)
        or pat.is_boolean(key_type)
        or is_time_point(key_type)
    )
