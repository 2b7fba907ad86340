"""Finds the columns that a ``--where`` condition uses as text, from its syntax alone."""

from __future__ import annotations

import re
from typing import Final

from laminar.io.read.dirty_columns import TextUses
from laminar.io.read.where.sql import Engine, Node, SqlError, column_name, descendants

_EQUALITIES: Final = re.compile(r"COMPARE_(EQUAL|NOTEQUAL|(NOT_)?(IN|DISTINCT_FROM))")
_TEXT_FUNCTIONS: Final = re.compile(
    r"\|\||!?~~\*?|concat(_ws)?|[lr]?trim|upper|lower|len(gth)?|(starts|ends)_with|contains|regexp_\w+"
)
"""DuckDB's names for ``||``, the forms of ``LIKE``, and functions that take only text."""


def text_uses_in(where: str | None) -> TextUses:
    """The columns that are operands of string functions, or are compared with a string."""
    if where is None:
        return TextUses()
    try:
        tree = Engine().parse(where)
    except SqlError:  # the condition is in the dialect of polars, which converts no type
        return TextUses()
    operands: set[str] = set()
    compared: set[str] = set()
    for node in descendants(tree):
        if _is_text_function(node):
            operands |= _names(_operands(node))
        elif _is_cast_to_text(node):
            operands |= _names([node["child"]])
        elif _is_choice(node) or _EQUALITIES.fullmatch(node["type"]):
            peers = _operands(node)
            if any(map(_is_word, peers)):
                operands |= _names(peers)
            elif any(map(_is_text, peers)):
                compared |= _names(peers)
    return TextUses(frozenset(operands), frozenset(compared))


def _operands(node: Node) -> list[Node]:
    if "arguments" in node:
        return [argument["expression"] for argument in node["arguments"]]
    operands: list[Node] = node.get("children") or [node["left"], node["right"]]
    return operands


def _is_text_function(node: Node) -> bool:
    return _TEXT_FUNCTIONS.fullmatch(node.get("function_name", "").lower()) is not None


def _is_cast_to_text(node: Node) -> bool:
    return node.get("type_expr", {}).get("type_name", "").lower() in ("text", "varchar")


def _is_choice(node: Node) -> bool:
    """Whether ``node`` returns one of its operands, which have a common type."""
    return (node.get("function_name") or node["type"]).lower() in ("operator_coalesce", "nullif")


def _is_string(node: Node) -> bool:
    return bool(node.get("literal", {}).get("kind") == "STRING")


def _is_word(node: Node) -> bool:
    """Whether ``node`` is a string that cannot spell a date or a time."""
    return _is_string(node) and not any(map(str.isdigit, node["literal"].get("text", "")))


def _is_text(node: Node) -> bool:
    is_length = node.get("function_name", "").lower().startswith("len")
    return _is_string(node) or _is_cast_to_text(node) or (_is_text_function(node) and not is_length)


def _names(nodes: list[Node]) -> set[str]:
    """The columns, in lower case, whose values these expressions may have."""
    names = set()
    for node in nodes:
        if _is_choice(node):
            names |= _names(_operands(node))
        elif name := column_name(node):
            names.add(name.lower())
    return names
