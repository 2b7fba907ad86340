"""DuckDB as a parser and evaluator of expressions, with no access to files or the network."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, Final, TypeAlias

import pyarrow as pa

Node: TypeAlias = dict[str, Any]
"""A node of DuckDB's syntax tree."""

COMPARISONS: Final = {
    "COMPARE_EQUAL": "=",
    "COMPARE_NOTEQUAL": "<>",
    "COMPARE_LESSTHAN": "<",
    "COMPARE_LESSTHANOREQUALTO": "<=",
    "COMPARE_GREATERTHAN": ">",
    "COMPARE_GREATERTHANOREQUALTO": ">=",
}
NANOSECOND_YEARS: Final = range(1678, 2262)

_CALL: Final = re.compile(r'(\w+)"?\(')
_READS_SESSION: Final = re.compile(r"\bcurrent_")
_WITHOUT_RESULT: Final = {"error", "sleep_ms"}
"""Volatile only for their side effects."""

_SETTINGS: Final[dict[str, Any]] = {
    "threads": 1,
    "enable_external_access": False,
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
}


class SqlError(Exception):
    """An expression cannot be parsed or evaluated. The message is one line."""


def connect() -> Any:
    """A new database."""
    import duckdb

    return duckdb.connect(config=_SETTINGS)


class Engine:
    """One in-memory connection. Its methods raise :class:`SqlError`."""

    def __init__(self, zone: str = "UTC") -> None:
        import duckdb

        self._errors = duckdb.Error
        self._connection = connect()
        self._query(f"SET TimeZone = {literal(zone)}")
        self._query("SET error_on_division_by_zero = false; SET enable_progress_bar = false")
        self._template = self._statement("SELECT 1")

    def parse(self, expression: str) -> Node:
        """The syntax tree of exactly one expression."""
        # Only a balanced expression parses both with and without the surrounding parentheses.
        self._statement(f"SELECT ({expression}\n) IS TRUE")
        bare = self._statement(f"SELECT {expression}\n")["statements"]
        if len(bare) != 1 or len(bare[0]["node"].get("select_list", ())) != 1:
            raise SqlError("expected one condition")
        return dict(bare[0]["node"]["select_list"][0])

    def render(self, node: Node) -> str:
        """The SQL of a syntax tree."""
        if node.get("literal", {}).get("kind") in ("INTEGER", "STRING"):  # saves a query
            text = node["literal"]["text"]
            return literal(text) if node["literal"]["kind"] == "STRING" else f"({text})"
        self._template["statements"][0]["node"]["select_list"] = [node]
        (sql,) = self._query(f"SELECT json_deserialize_sql({literal(json.dumps(self._template))})")
        return f"({sql.removeprefix('SELECT ')})"

    def evaluate(self, expression: str, rows: Any) -> Any:
        """The value of an expression for each row of an Arrow table, in order."""
        try:
            relation = self._connection.from_arrow(rows.__arrow_c_stream__())
            return relation.project(f"{expression} AS value").to_arrow_table()[0]
        except (self._errors, OSError) as error:  # Arrow reports a failed stream as OSError
            raise SqlError(str(error).partition("\n")[0]) from error

    def impure_functions(self) -> set[str]:
        """Functions whose result depends on other rows, the clock, the session or chance."""
        # Overloads that use the time zone are only consistent within a query, like now(). The zone
        # is fixed here, and such functions differ from now() in having a consistent overload too.
        built_in = """SELECT function_name FROM duckdb_functions()
            WHERE function_type IN ('scalar', 'aggregate', 'window') GROUP BY function_name
            HAVING bool_or(function_type <> 'scalar' OR stability = 'VOLATILE')
            OR NOT bool_or(stability = 'CONSISTENT') OR starts_with(function_name, 'current_')"""
        impure = {*self._query(built_in), "unnest", "unlist", "explode"}
        macros = """SELECT function_name || ' ' || lower(macro_definition) FROM duckdb_functions()
            WHERE function_type = 'macro'"""
        calls = []
        for name, _, body in (macro.partition(" ") for macro in self._query(macros)):
            calls.append((name, set(_CALL.findall(body)) - _WITHOUT_RESULT))
            if _READS_SESSION.search(body):
                impure.add(name)
        while callers := {name for name, called in calls if called & impure} - impure:
            impure |= callers
        return impure

    def _statement(self, sql: str) -> Node:
        (text,) = self._query(f"SELECT json_serialize_sql({literal(sql)})")
        parsed: Node = json.loads(text)
        if parsed["error"]:
            raise SqlError(parsed["error_message"].partition("\n")[0])
        return parsed

    def _query(self, sql: str) -> list[str]:
        try:
            return [row[0] for row in self._connection.execute(sql).fetchall()]
        except self._errors as error:
            raise SqlError(str(error).partition("\n")[0]) from error


def nodes(tree: Any) -> Iterator[Node]:
    """All nodes of a tree, of any kind."""
    if isinstance(tree, dict):
        yield tree
        tree = list(tree.values())
    if isinstance(tree, list):
        for value in tree:
            yield from nodes(value)


def children(node: Any) -> Iterator[Node]:
    """The expressions directly below a node."""
    for value in node.values() if isinstance(node, dict) else node:
        if isinstance(value, dict) and "class" in value:
            yield value
        elif isinstance(value, dict | list):
            yield from children(value)


def descendants(node: Node) -> Iterator[Node]:
    """A node and all expressions below it."""
    yield node
    for child in children(node):
        yield from descendants(child)


def columns_of(node: Node) -> list[str]:
    """The columns that an expression refers to, each once."""
    if node["class"] == "COLUMN_REF":
        return [node["column_names"][0]]
    names = dict.fromkeys(name for child in children(node) for name in columns_of(child))
    bound = columns_of(node["lhs"]) if node.get("syntax_type") == "LAMBDA_KEYWORD" else []
    return [name for name in names if name not in bound]


def column_name(node: Node) -> str | None:
    """The name of the top-level column, if the expression is nothing else."""
    names = node.get("column_names", ())
    return names[0] if len(names) == 1 else None


def identifier(name: str) -> str:
    """A quoted column name."""
    return '"' + name.replace('"', '""') + '"'


def literal(text: str) -> str:
    """A quoted string. Binding a parameter instead would import pandas."""
    return "'" + text.replace("'", "''") + "'"


def has_nanoseconds(kind: Any) -> bool:
    """Whether a type is a timestamp that only covers ``NANOSECOND_YEARS``."""
    return pa.types.is_timestamp(kind) and kind.unit == "ns"
