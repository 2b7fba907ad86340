"""Reads the functions of a serialized window, and restores what serialization has dropped."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from laminar.query.plan.fields import (
    ScalarValue,
    SortExpr,
    WindowAggExec,
    WindowExpr,
    WindowFrame,
    WindowFrameBound,
    WindowFrameBoundType,
)
from laminar.query.plan.operators import Expression, NotDistributableError, Operator
from laminar.query.plan.protobuf import Message, first_field

RANKS: Final = ("row_number", "rank", "dense_rank")
"""The functions that count the rows or keys before a row, and ignore those after it."""

TOP_ROWS_MAX: Final = 10_000
"""The largest ``k`` for which tasks apply ``rank <= k`` before a shuffle."""

_REVERSIBLE_FUNCTIONS: Final = ("avg", "count", "max", "min", "sum")
"""Window functions whose value does not depend on the order of the rows in the frame."""

_IGNORE_NULLS: Final = " IGNORE NULLS"


def ranks_of(window: Operator) -> dict[str, str]:
    """Map each result column to its function, if all are :data:`RANKS` over the same keys."""
    ranks = {}
    functions = window_functions(window)
    for function in functions:
        name = _built_in_name(function)
        keys = (WindowExpr.PARTITION_BY, WindowExpr.ORDER_BY)
        has_same_keys = all(function.repeated(key) == functions[0].repeated(key) for key in keys)
        if name not in RANKS or not has_same_keys:
            return {}
        ranks[function.text(WindowExpr.NAME)] = name
    return ranks


def keys_of(window: Operator) -> tuple[list[Expression], list[Message]]:
    """Return the partition keys and the sort keys of a window's first function."""
    function = window_functions(window)[0]
    return function.repeated(WindowExpr.PARTITION_BY), function.messages(WindowExpr.ORDER_BY)


def restored(window: Operator) -> Operator:
    """Return the window that DataFusion has planned, or raise :class:`NotDistributableError`.

    Serialization loses ``FILTER``, ``IGNORE NULLS``, and that a function is evaluated in reverse.
    Only the name of the output column still records them.
    """
    functions = map(_restore_function, window_functions(window))
    return replace(window, message=window.message.replace(WindowAggExec.WINDOW_EXPR, *functions))


def _restore_function(function: Message) -> Message:
    name = function.text(WindowExpr.NAME)
    if " FILTER (WHERE " in name:
        raise NotDistributableError("a window function with FILTER")
    aggregate = function.text(WindowExpr.USER_DEFINED_AGGR_FUNCTION)
    if _is_reversed(function) and aggregate not in _REVERSIBLE_FUNCTIONS:
        raise NotDistributableError("a window function that is evaluated in reverse order")
    if aggregate or _IGNORE_NULLS not in name:  # an aggregate keeps the clause
        return function

    # The words may also belong to a text, a column or an aggregate among the operands.
    call = name.partition(_IGNORE_NULLS)[0]
    follows_call = re.fullmatch(r"\w+\(([^()]|\([^()]*\))*\)", call)
    if not follows_call or _IGNORE_NULLS.encode() in function.without(WindowExpr.NAME).encode():
        raise NotDistributableError("IGNORE NULLS in the operands of a window function")
    if _built_in_name(function) == "last_value" and _starts_unbounded(function):
        # The window function searches its whole frame for each row, which takes quadratic time.
        # The aggregate of the same name only remembers the latest value.
        function = function.without(WindowExpr.USER_DEFINED_WINDOW_FUNCTION)
        function = function.replace(WindowExpr.USER_DEFINED_AGGR_FUNCTION, "last_value")
    return function.replace(WindowExpr.IGNORE_NULLS, True)


def _starts_unbounded(function: Message) -> bool:
    start = function.message(WindowExpr.WINDOW_FRAME).message(WindowFrame.START_BOUND)
    if start.integer(WindowFrameBound.WINDOW_FRAME_BOUND_TYPE) != WindowFrameBoundType.PRECEDING:
        return False
    offset = b"".join(start.repeated(WindowFrameBound.BOUND_VALUE))
    return first_field(offset) == ScalarValue.NULL_VALUE


def _is_reversed(function: Message) -> bool:
    """Whether the sort directions of a window function differ from those in its column name."""
    _, separator, order_text = function.text(WindowExpr.NAME).rpartition(" ORDER BY [")
    if not separator:
        return False
    written_directions = re.findall(r" (ASC|DESC) NULLS ", order_text)
    keys = function.messages(WindowExpr.ORDER_BY)
    planned_directions = ["ASC" if key.integer(SortExpr.ASC) else "DESC" for key in keys]
    return written_directions != planned_directions


def _built_in_name(function: Message) -> str:
    """The name of one of DataFusion's window functions; empty for an aggregate or the user's."""
    if function.has(WindowExpr.FUN_DEFINITION):
        return ""
    return function.text(WindowExpr.USER_DEFINED_WINDOW_FUNCTION)


def window_functions(window: Operator) -> list[Message]:
    """Return the ``PhysicalWindowExprNode`` of each function that a window computes."""
    return window.message.messages(WindowAggExec.WINDOW_EXPR)
