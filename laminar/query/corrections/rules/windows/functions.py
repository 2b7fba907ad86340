"""Corrects the ``FILTER`` and the frame of a window, and the arguments of ``lead`` and ``lag``."""

from __future__ import annotations

from dataclasses import replace
from decimal import Decimal
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.errors import QueryError
from laminar.io.conversion.exact import is_number
from laminar.io.nested import decoded_type, is_list, is_text
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.calls import IDEMPOTENT, SUMS, Call, Compute, Key
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.relations import Relation, Window
from laminar.query.corrections.binding.calls import DEFAULT_FRAME
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.times.units import is_time_point
from laminar.query.corrections.rules.windows.moments import MOMENT_PREFIXES

STATISTICS: Final = (*IDEMPOTENT, *SUMS, *MOMENT_PREFIXES, "count", "bit_xor", "median", "approx_")
"""The prefixes of the aggregates that ignore the order of their values."""
_IGNORING_NULLS: Final = (*STATISTICS, "string_agg", "percentile_cont", "quantile_cont")
"""The prefixes of the aggregates that skip a row whose first argument is null."""


def correct_window_call(call: Call, catalog: Catalog) -> Call:
    """Return an equivalent call that DataFusion gets right, or raise ``QueryError``."""
    if call.ignore_nulls:
        # ``plan.windows`` finds the clause in the name of the call, which needs simple operands.
        catalog.faults.add(Fault.ONE_TASK)
    if call.condition != ex.TRUE and call.name.startswith(_IGNORING_NULLS):
        return _move_filter_into_argument(call, catalog)
    if call.name in ("lead", "lag"):
        _refuse_fractional_default(call, catalog)
        return _reverse_lookahead(call, catalog)
    return call


def collect_filtered_values(call: Call, compute: Compute, catalog: Catalog) -> Expr:
    """Compute an ``array_agg`` without its ``FILTER``, which serialized plans lose.

    Each value is wrapped in a list, to tell a null value from an excluded row::

        before: array_agg(x) FILTER (WHERE ok) OVER w
        after:  flatten(array_agg(CASE WHEN ok THEN [x] END) IGNORE NULLS OVER w)
    """
    if call.ignore_nulls:
        return compute(_move_filter_into_argument(call, catalog))
    wrapped = replace(call, args=(ex.call("make_array", *call.args),), ignore_nulls=True)
    return ex.call("flatten", compute(_move_filter_into_argument(wrapped, catalog)))


def _move_filter_into_argument(call: Call, catalog: Catalog) -> Call:
    """Replace ``FILTER`` with an argument that is null for the excluded rows.

    DataFusion's serialized plans lose the filter, so the query would have to run in one task::

        before: sum(x) FILTER (WHERE ok) OVER w
        after:  sum(CASE WHEN ok THEN x END) OVER w
    """
    catalog.faults.add(Fault.WINDOW)
    arguments = list(call.args) or [ex.TRUE]  # count(*) has no argument
    arguments[0] = ex.case(call.condition, arguments[0])
    return replace(call, args=tuple(arguments), condition=ex.TRUE)


def _refuse_fractional_default(call: Call, catalog: Catalog) -> None:
    """Refuse ``lag(n, 1, 0.5)`` for an integer ``n``, where DataFusion's default would be 0."""
    if len(call.args) < 3 or not pat.is_integer(catalog.type_of(call.args[0])):
        return
    default = catalog.value_of(call.args[2])
    if isinstance(default, float | Decimal) and default % 1 != 0:
        raise QueryError(
            f"invalid query: the default {default} of {call.name} is not an integer: "
            "cast the first argument to DOUBLE"
        )


def _reverse_lookahead(call: Call, catalog: Catalog) -> Call:
    """Look back in the reverse order, instead of ahead by several values with ``IGNORE NULLS``.

    Looking ahead, DataFusion misses the values beyond a run of nulls. For the values 5, 6, 7, 8,
    null, null, 9 and 4, the row of the 7 gets null instead of 9::

        before: lead(x, 2) IGNORE NULLS OVER (ORDER BY i)
        after:  lag(x, 2) IGNORE NULLS OVER (ORDER BY i DESC)
    """
    if not call.ignore_nulls or len(call.args) < 2:
        return call
    offset = catalog.value_of(call.args[1])
    if not isinstance(offset, int):
        return call
    values_ahead = offset if call.name == "lead" else -offset
    if values_ahead <= 1:
        return call
    catalog.faults.add(Fault.WINDOW)
    order = tuple(map(Key.reversed, call.order))
    arguments = (call.args[0], ex.number(values_ahead), *call.args[2:])
    return replace(call, name="lag", args=arguments, order=order)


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
        or is_list(key_type)
        or is_number(key_type)
        or is_text(key_type)
        or pat.is_boolean(key_type)
        or is_time_point(key_type)
    )
