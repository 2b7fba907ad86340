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
        if _TEXT_FUNCTIONS.fullmatch(node.get("function_name", "").lower()):
            operands |= _names([argument["expression"] for argument in node["arguments"]])
        elif node["class"] == "CAST":
            if node.get("type_expr", {}).get("type_name", "").lower() in ("text", "varchar"):
                operands |= _names([node["child"]])
        elif _EQUALITIES.fullmatch(node["type"]):
            sides = node.get("children") or [node["left"], node["right"]]
            if any(side.get("literal", {}).get("kind") == "STRING" for side in sides):
                compared |= _names(sides)
    return TextUses(frozenset(operands), frozenset(compared))


def _names(nodes: list[Node]) -> set[str]:
    return {name.lower() for name in map(column_name, nodes) if name}
