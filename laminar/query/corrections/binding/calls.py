"""Binds calls of aggregates and window functions, with their ``FILTER``, ``ORDER BY`` and ``OVER``.

Such a call is computed by an operator of its own. The call is therefore collected in
``Scope.calls``, and the expression around it reads the column of its result: ``sum(a) + 1`` is
bound as ``<column> + 1``. :mod:`.selects` later builds the operators for the collected calls.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.calls import Call, Key, add_call
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.binding.scopes import ExpressionBinder, Scope, disambiguate
from laminar.query.corrections.binding.syntax import (
    Node,
    keywords,
    name_of,
    names_of,
    positional_arguments,
    refuse,
    variant,
)
from laminar.query.corrections.faults import Fault, UncheckedError

DEFAULT_FRAME: Final = "RANGE BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW"
"""SQL's frame for an ordered window.

The binder writes it out, because DataFusion takes ROWS if it believes that the first key is unique.
"""
ORDER_SENSITIVE_AGGREGATES: Final = (
    "array_agg",
    "string_agg",
    "first_value",
    "last_value",
    "nth_value",
)


def bind_call(name: str, body: Node, scope: Scope, bind: ExpressionBinder) -> Expr:
    """Add a call to the scope of the query that computes it, and return its result column."""
    if "List" not in body["args"]:
        raise UncheckedError(f"this form of {name}")
    argument_list = body["args"]["List"]
    order_by, null_treatment = _read_argument_clauses(name, body)
    if order_by and not body["within_group"]:
        order_by = _drop_irrelevant_order(name, order_by, scope)

    argument_scope = scope
    if not body["over"]:  # within an aggregate, a column wins over an alias
        argument_scope = replace(scope, aliases_can_shadow=False)
    argument_nodes = _argument_expressions(name, body, scope)
    if argument_nodes and null_treatment is None:
        last, null_treatment = _split_null_treatment(argument_nodes[-1], scope)
        argument_nodes = [*argument_nodes[:-1], last]
    call = Call(
        name,
        args=tuple(bind(node, argument_scope) for node in argument_nodes),
        distinct=argument_list["duplicate_treatment"] == "Distinct",
        condition=bind(body["filter"], argument_scope) if body["filter"] else ex.TRUE,
        order=_bind_sort_keys(order_by, argument_scope, bind),
        within_group=bool(body["within_group"]),
        ignore_nulls=null_treatment == "IgnoreNulls",
    )
    if name not in scope.catalog.user_functions:
        call = _apply_skip_nulls_argument(call, scope)
        _check_ignored_parts(call, body, scope)
        if name == "any_value" and call.order:
            call = _replace_ordered_any_value(call, null_treatment, scope)
    if body["filter"]:
        call = _guard_filtered_arguments(call, scope)

    if body["over"]:
        call = _bind_window(call, body["over"], scope, bind)
        owner = scope
    else:
        owner = _find_aggregating_scope(call, scope)
    if owner.calls is None:
        raise UncheckedError(f"{name} in a clause that allows no aggregate or window")
    return add_call(owner.calls, call)


def sort_key(node: Node, value: Expr) -> Key:
    """Give ``value`` the direction of an ``ORDER BY`` item. By default, nulls sort as largest."""
    descending = node["options"]["asc"] is False  # None if no direction is written
    nulls_first = node["options"]["nulls_first"]
    if nulls_first is None:
        nulls_first = descending
    return Key(value, descending, nulls_first)


def _bind_sort_keys(nodes: Sequence[Node], scope: Scope, bind: ExpressionBinder) -> tuple[Key, ...]:
    return tuple(sort_key(node, bind(node["expr"], scope)) for node in nodes)


# --- Arguments ---


def _read_argument_clauses(name: str, body: Node) -> tuple[list[Node], str | None]:
    """Return a call's sort keys and null treatment, from within or after its parentheses."""
    inner_clauses = dict(map(variant, body["args"]["List"]["clauses"]))
    for kind in inner_clauses:
        if kind not in ("IgnoreOrRespectNulls", "OrderBy"):
            refuse(body, f"{keywords(kind)} within {name} is not supported: apply it in a subquery")
    order_by = inner_clauses.get("OrderBy", body["within_group"])
    null_treatment = inner_clauses.get("IgnoreOrRespectNulls", body["null_treatment"])
    if order_by and body["over"]:
        raise UncheckedError(f"this form of {name}")
    if body["within_group"] and "OrderBy" in inner_clauses:
        refuse(body, f"{name} has two orders: remove ORDER BY or WITHIN GROUP")
    return order_by, null_treatment


def _split_null_treatment(argument: Node, scope: Scope) -> tuple[Node, str | None]:
    """Take back an ``IGNORE NULLS`` that the parser has given to a call at an argument's end.

    ::

        before: last_value(nullif(a, 0) IGNORE NULLS) OVER (ORDER BY b)
        after:  last_value(nullif(a, 0)) IGNORE NULLS OVER (ORDER BY b)
    """
    kind, body = variant(argument)
    if kind in ("BinaryOp", "UnaryOp"):
        field = "right" if kind == "BinaryOp" else "expr"
        operand, treatment = _split_null_treatment(body[field], scope)
        return {kind: {**body, field: operand}}, treatment
    if kind != "Function" or body["over"] or not body["null_treatment"]:
        return argument, None
    if names_of(body["name"])[-1] in (*ORDER_SENSITIVE_AGGREGATES, "any_value"):
        return argument, None
    scope.catalog.faults.add(Fault.SYNTAX)
    return {kind: {**body, "null_treatment": None}}, body["null_treatment"]


def _argument_expressions(name: str, body: Node, scope: Scope) -> list[Node]:
    arguments = body["args"]["List"]["args"]
    expressions = positional_arguments(arguments)
    if expressions is not None:
        return expressions
    if name == "count" and len(arguments) == 1 and "Unnamed" in arguments[0]:
        return []  # count(*) or count(t.*)
    return _order_named_arguments(name, body, scope)


def _order_named_arguments(name: str, body: Node, scope: Scope) -> list[Node]:
    """Put named arguments in their positions, which only DataFusion knows.

    It names the column of the probe ``corr(x => 0, y => 1)`` as ``corr(Int64(1),Int64(0))``.
    """
    expressions, probes = [], []
    for index, argument in enumerate(body["args"]["List"]["args"]):
        kind, content = variant(argument)
        value = content["arg"] if kind == "Named" else content
        if "Expr" not in value:
            raise UncheckedError(f"* as an argument of {name}")
        expressions.append(value["Expr"])
        probes.append(f"{name_of(content['name'])} => {index}" if kind == "Named" else str(index))
    over = " OVER ()" if body["over"] else ""
    [column] = scope.catalog.schema_of(f"SELECT {name}({', '.join(probes)}){over}").names
    order = list(map(int, re.findall(r"Int64\((\d+)\)", column)))
    if len(order) != len(expressions):
        raise UncheckedError(f"named arguments of {name}")
    return [expressions[index] for index in order]


def _drop_irrelevant_order(name: str, order_by: list[Node], scope: Scope) -> list[Node]:
    """Return no sort keys for a built-in aggregate whose result does not depend on their order.

    DataFusion passes the keys to the aggregate as further arguments, and fails with "number of
    columns(2) must match number of fields(3)"::

        before: SELECT k, min(a ORDER BY b) FROM t GROUP BY k
        after:  SELECT k, min(a) FROM t GROUP BY k
    """
    uses_order = name in ORDER_SENSITIVE_AGGREGATES or name == "any_value"
    if uses_order or name in scope.catalog.user_functions:
        return order_by
    scope.catalog.faults.add(Fault.SYNTAX)
    return []


def _apply_skip_nulls_argument(call: Call, scope: Scope) -> Call:
    """Apply the second argument of other dialects, which DataFusion ignores. FALSE is harmless.

    ::

        before: SELECT first_value(a, true) OVER (ORDER BY b) FROM t
        after:  SELECT first_value(a) IGNORE NULLS OVER (ORDER BY b) FROM t
    """
    if call.name not in ("first_value", "last_value") or call.args[1:] != (ex.TRUE,):
        return call
    scope.catalog.faults.add(Fault.SYNTAX)
    return replace(call, args=call.args[:1], ignore_nulls=True)


def _check_ignored_parts(call: Call, body: Node, scope: Scope) -> None:
    """Refuse the parts of a call that DataFusion would ignore."""
    name = call.name
    if call.distinct and name == "count" and not call.args:
        refuse(body, "count(DISTINCT *) is not supported: count the rows of SELECT DISTINCT *")
    # Duplicates do not change which value is first.
    if call.distinct and body["over"] and name in scope.catalog.windows - {"first_value"}:
        refuse(body, f"{name} takes no DISTINCT: use SELECT DISTINCT in a subquery")
    extra_args = call.args[1:]
    if name in ("first_value", "last_value") and extra_args and extra_args != (ex.FALSE,):
        refuse(body, f"{name} takes one argument: to skip nulls, write {name}(value) IGNORE NULLS")


def _replace_ordered_any_value(call: Call, null_treatment: str | None, scope: Scope) -> Call:
    """Turn ``any_value`` with an ``ORDER BY`` into ``first_value``.

    DataFusion ignores the order. If ``a`` is 1, 2, 3, DataFusion returns 1 instead of 3::

        before: SELECT any_value(a ORDER BY a DESC) FROM t
        after:  SELECT first_value(a ORDER BY a DESC) IGNORE NULLS FROM t
    """
    scope.catalog.faults.add(Fault.SYNTAX)
    return replace(call, name="first_value", ignore_nulls=null_treatment != "RespectNulls")


def _guard_filtered_arguments(call: Call, scope: Scope) -> Call:
    """Evaluate the arguments of a call only for the rows that pass its ``FILTER``.

    DataFusion can evaluate them for all rows. If any ``n`` is 0, DataFusion fails with "Divide by
    zero" instead of skipping that row::

        before: SELECT sum(a / n) FILTER (WHERE n <> 0) FROM t GROUP BY k
        after:  SELECT sum(CASE WHEN n <> 0 THEN a / n END) FILTER (WHERE n <> 0) FROM t GROUP BY k
    """

    def guard(value: Expr) -> Expr:
        if not value.args or value.is_constant or value is call.condition:
            return value
        scope.catalog.faults.add(Fault.GUARD)
        return ex.case(call.condition, value)

    return call.mapped(guard)


def _find_aggregating_scope(call: Call, scope: Scope) -> Scope:
    """Return the scope that computes an aggregate: the innermost one whose columns it reads.

    An aggregate of outer columns alone thus belongs to the outer query. DataFusion fails with
    "Physical plan does not support logical expression" instead of returning the total::

        before: SELECT (SELECT sum(t.a)) FROM t
        after:  SELECT total FROM (SELECT sum(a) AS total FROM t)
    """
    columns = call.expression.columns
    candidate: Scope | None = scope
    while candidate is not None:
        if any(columns & entry.value.columns for entry in candidate.entries):
            if candidate is not scope:
                scope.catalog.faults.add(Fault.SUBQUERY)
            return candidate
        candidate = candidate.parent
    return scope


# --- Windows ---


def _bind_window(call: Call, over: Node, scope: Scope, bind: ExpressionBinder) -> Call:
    """Add the order, partition and frame of an ``OVER`` clause to a call."""
    window = _resolve_window(over, scope)
    order = _bind_sort_keys(window["order_by"], scope, bind)
    partition = tuple(bind(node, scope) for node in window["partition_by"])
    if window["window_frame"] is not None:
        frame = _frame_text(window["window_frame"], scope, bind)
    else:
        frame = DEFAULT_FRAME if order else ""
    call = replace(call, order=order, partition=partition, frame=frame)
    return call.mapped(partial(disambiguate, column_contexts=scope.group_keys))


def _resolve_window(over: Node, scope: Scope) -> Node:
    """Return a window's specification, including the clauses that it inherits from a named window.

    DataFusion ignores the name in a window that extends another. If ``(k, a)`` is (1, 1), (1, 2),
    (2, 3), DataFusion sums across the partitions, and returns 1, 3, 6 instead of 1, 3, 3::

        before: SELECT sum(a) OVER (w ORDER BY a) FROM t WINDOW w AS (PARTITION BY k)
        after:  SELECT sum(a) OVER (PARTITION BY k ORDER BY a) FROM t
    """
    kind, window = variant(over)
    is_only_a_name = kind == "NamedWindow"
    base_identifier = window if is_only_a_name else window["window_name"]
    if base_identifier is None:
        return window
    base_name = name_of(base_identifier)
    if base_name not in scope.windows:
        raise UncheckedError(f"no window named {base_name}")

    other_windows = dict(scope.windows)
    base_definition = other_windows.pop(base_name)  # so that a cycle of names ends in an error
    base = _resolve_window(base_definition, replace(scope, windows=other_windows))
    if is_only_a_name:
        return base
    scope.catalog.faults.add(Fault.SYNTAX)
    return {clause: value or base[clause] for clause, value in window.items()}


def _frame_text(frame: Node, scope: Scope, bind: ExpressionBinder) -> str:
    """Write a frame in its full form, such as ``ROWS BETWEEN 1 PRECEDING AND CURRENT ROW``."""
    start = _frame_bound_text(frame["start_bound"], scope, bind)
    end = _frame_bound_text(frame["end_bound"], scope, bind)
    return f"{frame['units'].upper()} BETWEEN {start} AND {end}"


def _frame_bound_text(frame_bound: Node | None, scope: Scope, bind: ExpressionBinder) -> str:
    kind, offset_node = variant(frame_bound or "CurrentRow")
    if kind == "CurrentRow":
        return "CURRENT ROW"
    direction = kind.upper()  # PRECEDING or FOLLOWING
    if offset_node is None:
        return f"UNBOUNDED {direction}"
    offset = scope.catalog.inline_parameters(bind(offset_node, scope))
    if not offset.is_constant:
        raise UncheckedError("a frame whose offset is not constant")
    offset_text = offset.key.removeprefix("(").removesuffix(")")
    return f"{offset_text} {direction}"
