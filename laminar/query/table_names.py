"""Finds the tables and views that a statement reads, from its syntax alone."""

from __future__ import annotations

from functools import lru_cache
from typing import TypeAlias

from laminar.query.corrections.binding import syntax
from laminar.query.corrections.faults import UncheckedError

_ScopedNode: TypeAlias = tuple[syntax.Node, frozenset[str]]
"""A node of the syntax tree, and the names of the CTEs that are visible in it."""


def may_read(text: str, name: str) -> bool:
    """Whether the statements in ``text`` may read the table or view ``name``.

    In text that only DataFusion can parse, any occurrence of the name counts.
    """
    tables = _tables_in_text(text)
    if tables is None:
        return name.lower().replace('"', "") in text.lower().replace('"', "")
    return name in tables


@lru_cache(maxsize=64)
def _tables_in_text(text: str) -> frozenset[str] | None:
    try:
        return tables_in(syntax.parse(text))
    except UncheckedError:
        return None


def tables_in(tree: syntax.Node) -> frozenset[str]:
    """The tables and views that a statement names, apart from those that a CTE hides."""
    tables: set[str] = set()
    stack: list[_ScopedNode] = [(tree, frozenset())]
    while stack:
        node, ctes = stack.pop()
        if isinstance(node, list | tuple):
            for item in node:
                stack.append((item, ctes))
        if not isinstance(node, dict):
            continue
        if node.get("with"):
            cte_queries, ctes = _scope_ctes(node["with"], ctes)
            stack += cte_queries
        name = _table_name(node)
        if isinstance(name, list):
            *schema, table = syntax.names_of(name)
            if schema or table not in ctes:
                tables.add(table)
        for key, value in node.items():
            if key not in ("with", "span"):
                stack.append((value, ctes))
    return frozenset(tables)


def _scope_ctes(
    with_clause: syntax.Node, visible: frozenset[str]
) -> tuple[list[_ScopedNode], frozenset[str]]:
    """Return the queries of a ``WITH`` clause, and the CTEs that are visible after the clause.

    A CTE sees those before it. Only the right side of a recursive ``UNION`` also sees its own.
    """
    queries: list[_ScopedNode] = []
    for cte in with_clause["cte_tables"]:
        visible_after = visible | {syntax.name_of(cte["alias"]["name"])}
        query = cte["query"]
        operation = query["body"].get("SetOperation")
        if with_clause["recursive"] and operation and operation["op"] == "Union":
            queries.append(({**query, "body": operation["right"]}, visible_after))
            queries.append(({**query, "body": operation["left"]}, visible))
        else:
            queries.append((query, visible))
        if cte["from"]:  # the parser puts the table of "WITH … FROM t SELECT" here
            queries.append(({"table_name": [{"Identifier": cte["from"]}]}, visible_after))
        visible = visible_after
    return queries, visible


def _table_name(node: syntax.Node) -> syntax.Node:
    """The name of the table that a node refers to directly, or None."""
    if name := node.get("table_name"):
        return name
    table = node.get("Table", {})
    if table.get("args") is not None:  # a table function
        return None
    return table.get("name")
