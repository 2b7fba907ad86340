"""Binds aggregates and window functions, and sort keys."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.relations import Call, Key
from laminar.query.corrections.binding.aliases import settled
from laminar.query.corrections.binding.scopes import Scope
from laminar.query.corrections.binding.syntax import Node, keywords, name_of, refuse, variant
from laminar.query.corrections.faults import Fault, UncheckedError

DEFAULT_FRAME: Final = "RANGE BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW"
"""Stated, because DataFusion takes ROWS if it believes that the first key is unique."""
ORDERED: Final = ("array_agg", "string_agg", "first_value", "last_value", "nth_value")


def sort_key(node: Node, value: Expr) -> Key:
    """Nulls are larger than all values, unless the key says otherwise."""
    descending, nulls_first = node["options"]["asc"] is False, node["options"]["nulls_first"]
    return Key(value, descending, descending if nulls_first is None else nulls_first)


def bind_call(name: str, body: Node, scope: Scope, bind: Callable[[Node, Scope], Expr]) -> Expr:
    """The column of the result; the call is collected in the scope of the query it belongs to."""
    inner = scope if body["over"] else replace(scope, offers_aliases=False)
    if "List" not in body["args"]:
        raise UncheckedError(f"this form of {name}")
    arguments = body["args"]["List"]
    clauses = dict(map(variant, arguments["clauses"]))
    nulls = clauses.pop("IgnoreOrRespectNulls", body["null_treatment"])
    order = clauses.pop("OrderBy", body["within_group"])
    for clause in clauses:
        refuse(body, f"{keywords(clause)} within {name} is not supported: apply it in a subquery")
    if order and body["over"]:
        raise UncheckedError(f"this form of {name}")
    if body["within_group"] and order is not body["within_group"]:
        refuse(body, f"{name} has two orders: remove ORDER BY or WITHIN GROUP")
    if order and not (
        body["within_group"] or name in {*ORDERED, "any_value", *scope.catalog.user_functions}
    ):
        scope.catalog.faults.add(Fault.SYNTAX)  # DataFusion would pass the keys as arguments
        order = []
    call = Call(
        name,
        tuple(bind(one, inner) for one in _arguments(name, arguments["args"])),
        distinct=arguments["duplicate_treatment"] == "Distinct",
        condition=bind(body["filter"], inner) if body["filter"] else ex.TRUE,
        order=tuple(sort_key(key, bind(key["expr"], inner)) for key in order),
        within_group=bool(body["within_group"]),
        ignore_nulls=nulls == "IgnoreNulls",
    )
    if name not in scope.catalog.user_functions:
        call = _honoured(call, body, scope, respects_nulls=nulls == "RespectNulls")
    if body["filter"]:
        call = _with_filtered_arguments(call, scope)
    if body["over"]:
        window = _window(body["over"], scope)
        keys = tuple(sort_key(key, bind(key["expr"], scope)) for key in window["order_by"])
        partition = tuple(bind(one, scope) for one in window["partition_by"])
        frame = _frame(window["window_frame"], lambda it: scope.catalog.inlined(bind(it, scope)))
        call = replace(
            call, order=keys, partition=partition, frame=frame or DEFAULT_FRAME * bool(keys)
        )
        call = call.mapped(lambda value: settled(value, scope.group_keys))
    owner = scope if body["over"] else _owner(call, scope)
    if owner.calls is None:
        raise UncheckedError(f"{name} in a clause that allows no aggregate or window")
    return owner.calls.setdefault(call, call.named()[0])


def _honoured(call: Call, body: Node, scope: Scope, *, respects_nulls: bool) -> Call:
    """Apply or refuse the parts of a call that DataFusion would ignore."""
    name = call.name
    if call.distinct and name == "count" and not call.args:
        refuse(body, "count(DISTINCT *) is not supported: count the rows of SELECT DISTINCT *")
    if call.distinct and body["over"] and name in scope.catalog.windows:
        refuse(body, f"{name} takes no DISTINCT: use SELECT DISTINCT in a subquery")
    if name in ("first_value", "last_value") and call.args[1:] not in ((), (ex.FALSE,)):
        refuse(body, f"{name} takes one argument: to skip nulls, write {name}(value) IGNORE NULLS")
    if name == "any_value" and call.order:
        scope.catalog.faults.add(Fault.SYNTAX)
        return replace(call, name="first_value", ignore_nulls=not respects_nulls)
    return call


def _with_filtered_arguments(call: Call, scope: Scope) -> Call:
    """``sum(a / b) FILTER (WHERE b <> 0)`` must not divide in the other rows."""

    def guarded(value: Expr) -> Expr:
        if not value.args or value.is_constant or value is call.condition:
            return value
        scope.catalog.faults.add(Fault.GUARD)
        return ex.case(call.condition, value)

    return call.mapped(guarded)


def _arguments(name: str, arguments: list[Node]) -> list[Node]:
    values = [one.get("Unnamed") for one in arguments]
    if name == "count" and len(values) == 1 and values[0] and "Expr" not in values[0]:
        return []  # * or t.*
    if not all(value and "Expr" in value for value in values):
        raise UncheckedError(f"named arguments or * in {name}")
    return [value["Expr"] for value in values]


def _owner(call: Call, scope: Scope) -> Scope:
    """An aggregate of outer columns alone belongs to the outer query."""
    columns = call.expression.columns
    owner: Scope | None = scope
    while owner is not None:
        if any(columns & entry.value.columns for entry in owner.entries):
            if owner is not scope:
                scope.catalog.faults.add(Fault.SUBQUERY)
            return owner
        owner = owner.parent
    return scope


def _window(over: Node, scope: Scope) -> Node:
    """The specification, with what it inherits from a named window."""
    kind, window = variant(over)
    base = window if kind == "NamedWindow" else window["window_name"]
    if base is None:
        return window
    others = dict(scope.windows)
    if (named := others.pop(name_of(base), None)) is None:
        raise UncheckedError(f"no window named {name_of(base)}")
    inherited = _window(named, replace(scope, windows=others))
    if kind == "NamedWindow":
        return inherited
    scope.catalog.faults.add(Fault.SYNTAX)
    return {key: value or inherited[key] for key, value in window.items()}


def _frame(frame: Node, bind: Callable[[Node], Expr]) -> str:
    def bound(node: Node) -> str:
        kind, offset = variant(node or "CurrentRow")
        if kind == "CurrentRow":
            return "CURRENT ROW"
        if offset is None:
            return f"UNBOUNDED {kind.upper()}"
        if not (value := bind(offset)).is_constant:
            raise UncheckedError("a frame whose offset is not constant")
        return f"{value.key.removeprefix('(').removesuffix(')')} {kind.upper()}"

    if frame is None:
        return ""
    start, end = bound(frame["start_bound"]), bound(frame["end_bound"])
    return f"{frame['units'].upper()} BETWEEN {start} AND {end}"
