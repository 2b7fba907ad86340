"""Windows that are ordered by a time of day, a duration, bytes or a struct.

DataFusion refuses a RANGE frame for these keys, also the default one. Without an offset, a GROUPS
frame has the same rows, so ``sum(x) OVER (ORDER BY time)`` gets ``GROUPS UNBOUNDED PRECEDING``.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.errors import QueryError
from laminar.io.exact import is_number
from laminar.io.nested import is_text
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.relations import Call, Relation, Window
from laminar.query.corrections.binding.calls import DEFAULT_FRAME
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.equality.canonical import is_plain_list

_RANGE_KEYS: Final = (is_number, is_text, pat.is_boolean, pat.is_date, pat.is_timestamp)


def with_supported_frames(rows: Relation, catalog: Catalog) -> Relation:
    """A rule for each operator."""
    if not isinstance(rows, Window):
        return rows
    calls = ((result, _with_supported_frame(call, catalog)) for result, call in rows.calls)
    return replace(rows, calls=tuple(calls))


def _with_supported_frame(call: Call, catalog: Catalog) -> Call:
    frame = call.frame or DEFAULT_FRAME
    if not call.order or not frame.startswith("RANGE"):
        return call
    kind = catalog.type_of(call.order[0].value)
    if _supports_range(kind):
        return call
    if call.has_range_offset:
        raise QueryError(
            f"invalid query: RANGE with an offset is not supported for a key of type {kind}: "
            "order by a number, such as extract(epoch from key)"
        )
    catalog.faults.add(Fault.WINDOW)
    return replace(call, frame=frame.replace("RANGE", "GROUPS"))


def _supports_range(kind: pa.DataType) -> bool:
    if pat.is_dictionary(kind):
        kind = kind.value_type
    return pat.is_null(kind) or is_plain_list(kind) or any(test(kind) for test in _RANGE_KEYS)
