"""Which tables and views a statement reads, from its syntax alone."""

from __future__ import annotations

from functools import lru_cache

from laminar.query.corrections.binding import syntax
from laminar.query.corrections.faults import UncheckedError


def may_read(text: str, name: str) -> bool:
    """For text that only DataFusion can parse, any occurrence of ``name`` counts."""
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
    found: set[str] = set()
    waiting: list[tuple[syntax.Node, frozenset[str]]] = [(tree, frozenset())]
    while waiting:
        node, ctes = waiting.pop()
        if isinstance(node, list | tuple):
            waiting += ((item, ctes) for item in node)
        if not isinstance(node, dict):
            continue
        for cte in node["with"]["cte_tables"] if node.get("with") else ():
            with_own = ctes | {syntax.name_of(cte["alias"]["name"])}
            query, operation = cte["query"], cte["query"]["body"].get("SetOperation")
            if node["with"]["recursive"] and operation and operation["op"] == "Union":
                waiting.append(({**query, "body": operation["right"]}, with_own))
                query = {**query, "body": operation["left"]}
            waiting.append((query, ctes))
            ctes = with_own
        if isinstance(name := node.get("table_name") or _table_name(node), list):
            *schema, table = syntax.names_of(name)
            if schema or table not in ctes:
                found.add(table)
        waiting += ((value, ctes) for key, value in node.items() if key not in ("with", "span"))
    return frozenset(found)


def _table_name(node: syntax.Node) -> syntax.Node:
    table = node.get("Table", {})
    return table.get("name") if table.get("args") is None else None
