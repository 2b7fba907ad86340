"""Everyday functions that DataFusion lacks, each defined as a macro: one SQL expression.

A call is expanded in the syntax tree before it is bound, with its arguments in place of ``$1``,
``$2`` and ``$3``. For example, ``year(shipped)`` becomes ``date_part('year', shipped)``.
"""

from __future__ import annotations

from typing import Final

from laminar.query.corrections.binding import syntax
from laminar.query.corrections.binding.syntax import Node, refuse

_DATE_FIELDS: Final = ("year", "quarter", "month", "day", "hour", "minute", "second")
_SKIP_NULLS: Final = "FILTER (WHERE $1 IS NOT NULL AND $2 IS NOT NULL)"

SCALARS: Final = {
    **{field: f"date_part('{field}', $1)" for field in _DATE_FIELDS},
    "dayofmonth": "date_part('day', $1)",
    "dayofyear": "date_part('doy', $1)",
    "weekofyear": "date_part('week', $1)",
    "date": "CAST($1 AS DATE)",
    **dict.fromkeys(("if", "iff", "iif"), "CASE WHEN $1 THEN $2 ELSE $3 END"),
    "date_add": "$1 + $2",
    "date_sub": "$1 - $2",
    # A quoted name is the function of DataFusion's Spark library, which takes only these types.
    "add_months": '"add_months"(date($1), CAST($2 AS INT))',
    "last_day": '"last_day"(date($1))',
    "next_day": '"next_day"(date($1), $2)',
    "sha2": '"sha2"($1, CAST($2 AS INT))',
    "ceiling": "ceil($1)",
    "mod": "$1 % $2",
    "sign": "CASE WHEN $1 > 0 THEN 1 WHEN $1 < 0 THEN -1 WHEN $1 = 0 THEN 0 END",
    "lcase": "lower($1)",
    "ucase": "upper($1)",
    "startswith": "starts_with($1, $2)",
    "endswith": "ends_with($1, $2)",
}
AGGREGATES: Final = {
    **dict.fromkeys(("count_if", "countif"), "count(CASE WHEN $1 THEN TRUE END)"),
    **dict.fromkeys(("max_by", "arg_max"), f"first_value($1 ORDER BY $2 DESC) {_SKIP_NULLS}"),
    **dict.fromkeys(("min_by", "arg_min"), f"first_value($1 ORDER BY $2) {_SKIP_NULLS}"),
    "every": "bool_and($1)",
    "approx_count_distinct": "approx_distinct($1)",
}
DEFINITIONS: Final = SCALARS | AGGREGATES

_ARGUMENT_COUNTS: Final = {1: "one argument", 2: "two arguments", 3: "three arguments"}


def called_in(tree: Node) -> set[str]:
    """Return the names of the macros that are called anywhere in ``tree``."""
    function_names = set()
    for node in syntax.nodes(tree, without=["span"]):
        if "Function" in node:
            function_names.add(syntax.names_of(node["Function"]["name"])[-1])
    return function_names & DEFINITIONS.keys()


def expand(name: str, call: Node) -> Node:
    """Return the tree of a macro's definition, with the arguments and clauses of ``call``."""
    definition = DEFINITIONS[name]
    arity = max(count for count in _ARGUMENT_COUNTS if f"${count}" in definition)
    arguments = syntax.positional_arguments(call["args"]["List"]["args"])
    if arguments is None or len(arguments) != arity:
        refuse(call, f"{name} takes {_ARGUMENT_COUNTS[arity]}, by position: it means {definition}")
    expansion = _substitute(syntax.parse_expression(definition), arguments)
    if name in SCALARS:
        return expansion

    _check_aggregate_clauses(name, call)
    aggregate = expansion["Function"]
    condition = _combine_filters(aggregate["filter"], call["filter"])
    return {"Function": {**aggregate, "filter": condition, "over": call["over"]}}


def _check_aggregate_clauses(name: str, call: Node) -> None:
    """Refuse the clauses of a call that cannot be carried over to the macro's definition."""
    definition = DEFINITIONS[name]
    argument_list = call["args"]["List"]
    is_distinct = argument_list["duplicate_treatment"] == "Distinct"
    if is_distinct or argument_list["clauses"] or call["within_group"] or call["null_treatment"]:
        refuse(call, f"{name} takes no DISTINCT, ORDER BY or NULLS: it means {definition}")
    if call["over"] and "ORDER BY" in definition:
        direction = " DESC NULLS LAST" if "DESC" in definition else ""
        window = f"first_value(value) OVER (… ORDER BY key{direction})"
        refuse(call, f"{name} takes no OVER: use {window} for a whole partition")


def _combine_filters(first: Node | None, second: Node | None) -> Node | None:
    if first and second:
        return _substitute(syntax.parse_expression("$1 AND $2"), [first, second])
    return first or second


def _substitute(tree: Node, arguments: list[Node]) -> Node:
    """Copy a tree, with the n-th argument in parentheses in place of each ``$n``."""
    if isinstance(tree, list | tuple):
        return type(tree)(_substitute(item, arguments) for item in tree)
    if not isinstance(tree, dict):
        return tree
    if "Value" in tree and "Placeholder" in tree["Value"]["value"]:
        placeholder = tree["Value"]["value"]["Placeholder"]
        index = int(placeholder.removeprefix("$")) - 1
        return {"Nested": arguments[index]}
    return {field: _substitute(value, arguments) for field, value in tree.items()}
