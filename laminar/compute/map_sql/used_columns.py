"""The columns of each input that a query may read. Pure.

A column is kept if the query mentions its name, or uses whole rows of its table. Names are not
resolved, so a column is never dropped in favour of an alias or an outer column of the same name.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence

from laminar.compute.map_sql.syntax import expressions, ordinal, reads_by_name, table_name
from laminar.io.read.where.sql import Node, nodes


def used_columns(query: Node, inputs: Mapping[str, Sequence[str]]) -> dict[str, list[str]]:
    """The columns of each input that ``query`` needs."""
    usage = _Usage(query)
    used = {}
    for name, columns in inputs.items():
        table = name.lower()
        # DuckDB renames columns that differ only in case, depending on which of them exist.
        renamed = len({column.lower() for column in columns}) < len(columns)
        whole = usage.everything or renamed or table in usage.whole
        names = usage.names[table] | usage.names[""]
        used[name] = [column for column in columns if whole or column.lower() in names]
    return used


class _Usage:
    def __init__(self, query: Node) -> None:
        self.everything = False
        self.whole: set[str] = set()
        """The tables of which all columns are used."""
        self.names: dict[str, set[str]] = defaultdict(set)
        """Column names by table; under the empty name if they may belong to any."""
        self._ctes: dict[str, list[Node]] = defaultdict(list)
        self._tables: dict[str, list[Node]] = defaultdict(list)
        self._visited: set[int] = set()
        every = list(nodes(query))
        for node in every:
            for entry in node.get("cte_map", {}).get("map", ()):
                self._ctes[entry["key"].lower()].append(entry["value"])
            if "sample" in node and "modifiers" not in node:  # an item of a FROM clause
                self._tables[table_name(node)].append(node)
        self._use_result(query)
        for node in every:
            self._note_names(node)
            self._note_rows(node)

    def _note_names(self, node: Node) -> None:
        names = list(node.get("using_columns", ()))
        if node.get("class") == "STAR":  # the columns that it excludes or renames must exist
            names += node["exclude_list"]
            for child in nodes(node):
                names += [child.get("key"), child.get("column")]
        self.names[""].update(name.lower() for name in names if isinstance(name, str))
        # In x.upper(), the parser takes the column for a schema.
        path = node.get("column_names") or [node.get("catalog"), node.get("schema")]
        path = [name.lower() for name in path if name]
        if not path:
            return
        tables = self._tables.get(path[0], ())
        owners = {table.get("table_name", "").lower() for table in tables}
        self.names[""].add(path[0])
        if not owners or not owners.isdisjoint(self._ctes):
            owners = {""}  # the columns may belong to any table
        for owner in owners:
            self.names[owner].update(path[1:])
        for table in self._tables.get(path[-1], ()):  # a table as a struct
            self._use_table(table)

    def _note_rows(self, node: Node) -> None:
        kind = node.get("type")
        if kind in ("POSITIONAL_REFERENCE", "SHOW_REF") or (
            kind == "TABLE_FUNCTION" and reads_by_name(node)
        ):
            self.everything = True
        elif kind == "PIVOT" or node.get("column_name_alias") or node.get("ref_type") == "NATURAL":
            self._use_table(node)
        elif node.get("subquery_type") in ("SCALAR", "ANY"):
            self._use_result(node["subquery"]["node"])
        elif node.get("aliases") and "query_node" in node:
            self._use_result(node["query_node"])
        elif kind in ("SET_OPERATION_NODE", "RECURSIVE_CTE_NODE"):
            self._use_result(node)
        elif kind == "SELECT_NODE" and _depends_on_all_outputs(node):
            self._use_table(node["from_table"])

    def _use_result(self, query: Node) -> None:
        """Record that all output columns of a query are used."""
        for part in (query.get("left"), query.get("right"), *query.get("children", ())):
            if part:
                self._use_result(part)
        for item in query.get("select_list", ()):
            if item["class"] == "STAR":
                qualifier = item["relation_name"].lower()
                named = self._tables.get(qualifier) if qualifier else None
                for table in named or [query["from_table"]]:
                    self._use_table(table)

    def _use_table(self, table: Node) -> None:
        """Record that all columns of an item of a FROM clause are used."""
        if id(table) in self._visited:  # a CTE may refer to itself
            return
        self._visited.add(id(table))
        if table["type"] == "BASE_TABLE":
            self.whole.add(table["table_name"].lower())
            for cte in self._ctes.get(table["table_name"].lower(), ()):
                self._use_result(cte["query_node"])
        elif table["type"] == "SUBQUERY":
            self._use_result(table["subquery"]["node"])
        hides_right = table.get("join_type") in ("SEMI", "ANTI") and table["ref_type"] != "NATURAL"
        sides = ("left", "source") if hides_right else ("left", "right", "source")
        for side in sides:
            if side in table:
                self._use_table(table[side])


def _depends_on_all_outputs(select: Node) -> bool:
    """Whether the rows of a SELECT change with the columns that a star stands for."""
    listed_stars = [item for item in select["select_list"] if item["class"] == "STAR"]
    plain = [star for star in listed_stars if not star["columns"]]
    clauses = {name: clause for name, clause in select.items() if name != "cte_map"}
    stars = [expression for expression in expressions(clauses) if expression["class"] == "STAR"]
    if len(stars) > len(plain):
        return True
    terms = expressions([select["modifiers"], select["group_expressions"]])
    return bool(plain) and (
        select["aggregate_handling"] != "STANDARD_HANDLING"
        or any(modifier["type"] == "DISTINCT_MODIFIER" for modifier in select["modifiers"])
        or any(ordinal(term) is not None for term in terms)
    )
