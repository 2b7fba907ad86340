"""Finds the columns that a condition or query for DuckDB uses as text, from its syntax alone."""

from __future__ import annotations

import re
from typing import Final

from laminar.io.read.dirty_columns import TextUses
from laminar.io.read.where.sql import Engine, Node, SqlError, descendants

_EQUALITIES: Final = re.compile(r"COMPARE_(EQUAL|NOTEQUAL|(NOT_)?(IN|DISTINCT_FROM))")
_TEXT_FUNCTIONS: Final = re.compile(
    r"\|\||!?~~\*?|concat(_ws)?|[lr]?trim|upper|lower|len(gth)?|(starts|ends)_with|contains|regexp_\w+"
)
"""DuckDB's names for ``||``, the forms of ``LIKE``, and functions that take only text."""


_TEXT_TYPES: Final = frozenset(("text", "varchar", "string", "char", "bpchar", "nvarchar"))


def text_uses_in(where: str | None) -> TextUses:
    """The columns that are operands of string functions, or are compared with a string."""
    if where is None:
        return TextUses()
    try:
        return text_uses_below(Engine().parse(where))
    except SqlError:  # the condition is in the dialect of polars, which converts no type
        return TextUses()


def text_uses_below(tree: Node) -> TextUses:
    """As :func:`text_uses_in`, for the syntax tree of a condition or of a query."""
    operands: set[str] = set()
    compared: set[str] = set()
    for node in descendants(tree):
        if _is_text_function(node):
            operands |= _names(_operands(node))
        elif _is_cast_to_text(node):
            operands |= _names([node["child"]])
        for peers in _peers(node):
            if any(map(_is_word, peers)):
                operands |= _names(peers)
            elif any(map(_is_text, peers)):
                compared |= _names(peers)
    return TextUses(frozenset(operands), frozenset(compared))


def _peers(node: Node) -> list[list[Node]]:
    """The groups of expressions that ``node`` converts to a common type."""
    if _is_in_list(node):
        items, value = _operands(node)
        return [[value, *_operands(items)]]
    if not _EQUALITIES.fullmatch(node["type"]):
        return [_choices(node)]
    sides = _operands(node)
    if all(_function(side) == "row" for side in sides):
        return list(map(list, zip(*map(_operands, sides), strict=False)))
    return [sides]


def _choices(node: Node) -> list[Node]:
    """The operands of which ``node`` returns one."""
    if node["type"] == "CASE_EXPR":
        return [*(check["then_expr"] for check in node["case_checks"]), node["else_expr"]]
    if _function(node) == "if":
        return _operands(node)[1:]
    if node["type"] == "OPERATOR_COALESCE" or _function(node) in ("nullif", "ifnull"):
        return _operands(node)
    return []


def _function(node: Node) -> str:
    return str(node.get("function_name", "")).lower()


def _operands(node: Node) -> list[Node]:
    if "arguments" in node:
        return [argument["expression"] for argument in node["arguments"]]
    operands: list[Node] = node.get("children") or [node["left"], node["right"]]
    return operands


def _is_in_list(node: Node) -> bool:
    """Whether ``node`` is ``x IN [1, 2]``, which the parser turns into ``contains``."""
    operands = _operands(node) if _function(node) == "contains" else []
    return len(operands) == 2 and _function(operands[0]) == "list_value"


def _is_text_function(node: Node) -> bool:
    return _TEXT_FUNCTIONS.fullmatch(_function(node)) is not None and not _is_in_list(node)


def _is_cast_to_text(node: Node) -> bool:
    return node.get("type_expr", {}).get("type_name", "").lower() in _TEXT_TYPES


def _is_string(node: Node) -> bool:
    return bool(node.get("literal", {}).get("kind") == "STRING")


def _is_word(node: Node) -> bool:
    """Whether ``node`` is a string that cannot spell a date or a time."""
    return _is_string(node) and not any(map(str.isdigit, node["literal"].get("text", "")))


def _is_text(node: Node) -> bool:
    is_length = _function(node).startswith("len")
    return _is_string(node) or _is_cast_to_text(node) or (_is_text_function(node) and not is_length)


def _names(nodes: list[Node]) -> set[str]:
    """The columns, in lower case, whose values these expressions may have."""
    names = set()
    for node in nodes:
        names |= _names(_choices(node))
        names.update(name.lower() for name in node.get("column_names", ())[-1:])
    return names
