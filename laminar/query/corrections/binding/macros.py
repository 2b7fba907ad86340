"""Everyday functions that DataFusion lacks, each defined by one expression."""

from __future__ import annotations

from typing import Final

from laminar.query.corrections.binding import syntax
from laminar.query.corrections.binding.syntax import Node, refuse

_DATE_FIELDS: Final = ("year", "quarter", "month", "day", "hour", "minute", "second")
_COMPLETE: Final = "FILTER (WHERE $1 IS NOT NULL AND $2 IS NOT NULL)"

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
    **dict.fromkeys(("max_by", "arg_max"), f"first_value($1 ORDER BY $2 DESC) {_COMPLETE}"),
    **dict.fromkeys(("min_by", "arg_min"), f"first_value($1 ORDER BY $2) {_COMPLETE}"),
    "every": "bool_and($1)",
    "approx_count_distinct": "approx_distinct($1)",
}
DEFINITIONS: Final = SCALARS | AGGREGATES


def called_in(tree: Node) -> set[str]:
    """The names of the macros that ``tree`` calls."""
    calls = (node["Function"] for node in syntax.nodes(tree, ["span"]) if "Function" in node)
    return DEFINITIONS.keys() & {syntax.names_of(call["name"])[-1] for call in calls}


def expanded(name: str, call: Node) -> Node:
    """The definition of ``name`` with the arguments, ``FILTER`` and ``OVER`` of ``call``."""
    definition = DEFINITIONS[name]
    count = max(number for number in (1, 2, 3) if f"${number}" in definition)
    listed = call["args"]["List"]
    arguments = [argument.get("Unnamed", {}) for argument in listed["args"]]
    if len(arguments) != count or not all("Expr" in argument for argument in arguments):
        wanted = ("one argument", "two arguments", "three arguments")[count - 1]
        refuse(call, f"{name} takes {wanted}, by position: it means {definition}")
    values = {f"${number}": argument["Expr"] for number, argument in enumerate(arguments, 1)}
    tree = _substituted(syntax.parse_expression(definition), values)
    if name in SCALARS:
        return tree
    is_distinct = listed["duplicate_treatment"] == "Distinct"
    if is_distinct or listed["clauses"] or call["within_group"] or call["null_treatment"]:
        refuse(call, f"{name} takes no DISTINCT, ORDER BY or NULLS: it means {definition}")
    if call["over"] and "ORDER BY" in definition:
        refuse(call, f"{name} takes no OVER: use first_value(value) OVER (… ORDER BY key)")
    function = tree["Function"]
    condition = function["filter"] or call["filter"]
    if function["filter"] and call["filter"]:
        condition = _substituted(
            syntax.parse_expression("$1 AND $2"), {"$1": condition, "$2": call["filter"]}
        )
    return {"Function": {**function, "filter": condition, "over": call["over"]}}


def _substituted(tree: Node, values: dict[str, Node]) -> Node:
    if isinstance(tree, list | tuple):
        return type(tree)(_substituted(item, values) for item in tree)
    if not isinstance(tree, dict):
        return tree
    if "Value" in tree and "Placeholder" in tree["Value"]["value"]:
        return {"Nested": values[tree["Value"]["value"]["Placeholder"]]}
    return {field: _substituted(value, values) for field, value in tree.items()}
