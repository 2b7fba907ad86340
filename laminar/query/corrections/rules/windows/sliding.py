"""Chooses how to compute an aggregate over a sliding frame, such as ``ROWS 1 PRECEDING``.

DataFusion subtracts each row that leaves the frame. That does not undo a NaN, an infinity, or the
rounding after a large value: the sum of 1 and 2 is 0 once 1e20 has passed through the frame.

Sums of floats, averages of 64-bit integers, and :mod:`.moments` use :mod:`.fixed_point`. A value
that does not fit restarts the query. A short frame then uses a list of its values, as in
``array_sum(array_agg(x) OVER w)``, and any other frame fails the query.
"""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.errors import QueryError
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.calls import SUMS, Call, Compute
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.windows import moments
from laminar.query.corrections.rules.windows.fixed_point import exact_sliding_sum

LISTED_ROWS_MAX: Final = 100
"""The longest frame for which adding all values again for each row is affordable."""
_BOOLEAN_EQUIVALENTS: Final = {"bool_and": "min", "bool_or": "max"}


def correct_sliding_aggregate(call: Call, compute: Compute, catalog: Catalog) -> Expr:
    """Return the result of ``call``, from calls for which DataFusion subtracts rows correctly.

    Apart from floats, DataFusion fails for ``bool_and`` and ``bool_or``, which cannot subtract at
    all. Its ``bit_xor`` is 0 instead of null once the last value has left the frame::

        before: bool_and(b) OVER w, bit_xor(n) OVER w
        after:  min(b) OVER w, CASE WHEN count(n) OVER w > 0 THEN bit_xor(n) OVER w END
    """
    if call.name in _BOOLEAN_EQUIVALENTS:
        catalog.faults.add(Fault.WINDOW)
        return compute(replace(call, name=_BOOLEAN_EQUIVALENTS[call.name]))
    if call.name == "bit_xor":
        catalog.faults.add(Fault.WINDOW)
        value_count = compute(replace(call, name="count"))
        return ex.case(ex.infix(">", value_count, ex.number(0)), compute(call))

    types = list(map(catalog.type_of, call.args))
    is_float_sum = call.name in SUMS and any(map(pat.is_floating, types))
    # DataFusion averages integers as doubles.
    is_float_sum |= call.name in ("avg", "mean") and types in ([pa.int64()], [pa.uint64()])
    is_moment = call.name.startswith(moments.MOMENT_PREFIXES) and call.name != "regr_count"
    if not (is_float_sum or is_moment):
        return compute(call)
    result_column, _ = call.with_result_column()
    catalog.type_of(result_column)  # raises for the wrong number of arguments
    catalog.faults.add(Fault.FLOATS)

    frame_rows = frame_rows_max(call.frame or "")
    is_listed = frame_rows <= LISTED_ROWS_MAX and (call.distinct or catalog.expects_extreme_values)
    if is_listed and is_float_sum:
        list_function = "array_sum" if call.name == "sum" else "array_avg"
        return ex.call(list_function, compute(replace(call, name="array_agg")))
    if call.distinct:
        raise QueryError(
            f"invalid query: {call.name}(DISTINCT …) is not supported over this sliding frame: "
            "join each row with its frame, and use GROUP BY"
        )
    if is_float_sum:
        return exact_sliding_sum(
            call, frame_rows, compute, is_cautious=catalog.expects_extreme_values
        )
    method = moments.moments_from_lists if is_listed else moments.moments_from_sums
    return moments.statistic(call.name, method(call, compute))


def frame_rows_max(frame: str) -> float:
    """Return an upper bound on the rows of a frame beside the current row; it may be infinite."""
    if not frame.startswith("ROWS"):
        return math.inf
    row_count = 0
    for bound in frame.split()[2::3]:  # 2 and CURRENT in ROWS BETWEEN 2 PRECEDING AND CURRENT ROW
        if bound.isdecimal():
            row_count += int(bound)
        elif bound != "CURRENT":
            return math.inf
    return row_count
