"""The syntax tree of a query, from DuckDB's parser."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from laminar.io.read.where.sql import Node, literal


class Parser:
    """Parses queries and knows DuckDB's functions."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._functions: dict[str, list[tuple[str, str]]] = {}
        self._aggregates: dict[str, bool] = {}

    def parse(self, sql: str) -> Node | None:
        """The query node; None unless ``sql`` is a single SELECT statement."""
        result = self._connection.execute(f"SELECT json_serialize_sql({literal(sql)})")
        ((text,),) = result.fetchall()
        statements = json.loads(text).get("statements", ())
        return statements[0]["node"] if len(statements) == 1 else None

    def is_aggregate(self, node: Node) -> bool:
        """Whether an expression is a call of an aggregate function, or of a macro for one."""
        if node["class"] != "FUNCTION" or node["is_operator"]:
            return False
        name = node["function_name"].lower()
        if name not in self._aggregates:
            self._aggregates[name] = False  # a macro may call a function of its own name
            self._aggregates[name] = self._aggregates_rows(name)
        return self._aggregates[name]

    def _aggregates_rows(self, function: str) -> bool:
        if not self._functions:
            result = self._connection.execute(
                "SELECT DISTINCT function_name, function_type, macro_definition "
                "FROM duckdb_functions()"
            )
            for name, kind, body in result.fetchall():
                self._functions.setdefault(name.lower(), []).append((kind, body))
        for kind, body in self._functions.get(function, ()):
            macro = self.parse(f"SELECT {body}") if kind == "macro" else None
            if kind == "aggregate" or any(map(self.is_aggregate, expressions(macro))):
                return True
        return False


def operands(tree: Any) -> Iterator[Node]:
    """The expressions directly below a node or in a list, outside the bodies of subqueries."""
    if isinstance(tree, dict):
        tree = [value for name, value in tree.items() if name != "subquery"]
    if not isinstance(tree, list):
        return
    for value in tree:
        if isinstance(value, dict) and "class" in value:
            yield value
        else:
            yield from operands(value)


def expressions(tree: Any) -> Iterator[Node]:
    """The expressions at any depth below a node or in a list, outside the bodies of subqueries."""
    for operand in operands(tree):
        yield operand
        yield from expressions(operand)


def column_paths(tree: Any) -> list[list[str]]:
    """The parts of the name of each column reference among the :func:`expressions`."""
    return [node["column_names"] for node in expressions(tree) if "column_names" in node]


def arguments(call: Node) -> list[Node]:
    """The arguments of a function call."""
    return [argument["expression"] for argument in call.get("arguments", ())]


def ordinal(node: Node) -> int | None:
    """The index of the output column that ``GROUP BY 1`` and the like refer to."""
    value = node.get("literal", {})
    return int(value["text"]) - 1 if value.get("kind") == "INTEGER" else None


def table_name(table: Node) -> str:
    """The name by which a query refers to an item of its FROM clause, in lower case."""
    function = table.get("function", {}).get("function_name", "")
    return str(table.get("alias") or table.get("table_name") or function).lower()


def reads_by_name(table: Node) -> bool:
    """Whether an item of a FROM clause may read an input that the tree does not show."""
    if table["type"] != "TABLE_FUNCTION":
        return False
    name = table["function"]["function_name"].lower()
    plain = ("range", "generate_series", "unnest", "repeat", "glob", "json_each", "json_tree")
    return name not in plain and not name.startswith(("read_", "parquet_"))
