"""Finds the clauses of a query that combine rows of different partitions.

Invariant: without a finding, the concatenated results of all partitions equal the result of one
query over all rows. A construct that is not understood is a finding.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial, reduce
from itertools import chain, count
from typing import TypeAlias

import pyarrow as pa

from laminar.compute.map_sql.column_lists import (
    generated_columns,
    grouping_term,
    output_columns,
    paired_columns,
    using_pairs,
    with_names,
    with_using,
)
from laminar.compute.map_sql.relations import (
    Column,
    Equality,
    Origin,
    Relation,
    Scope,
    Source,
    common_origin,
    comparable,
    padded,
    positional,
)
from laminar.compute.map_sql.syntax import (
    Parser,
    arguments,
    column_paths,
    expressions,
    reads_by_name,
    table_name,
)
from laminar.io.read.where.sql import Node

Ctes: TypeAlias = Mapping[str, Callable[[], Relation]]


class Inspection:
    """The findings for one query over inputs with these schemas and keys."""

    def __init__(
        self,
        query: Node,
        parser: Parser,
        schemas: Mapping[str, pa.Schema],
        keys: Mapping[str, Sequence[str]],
    ) -> None:
        self.findings: list[str] = []
        """Each names a clause, and says why it crosses partitions."""
        self._parser = parser
        self._schemas = schemas
        self._keys = keys
        self._numbers = count()
        self.result = self._query(query, Scope(), {})
        if self.result.ordered:
            self._report("ORDER BY sorts each partition separately")
        if not (self.result.sources or self.findings):
            self._report("FROM has no partitioned input, so each partition repeats all rows")

    def _report(self, finding: str) -> None:
        if finding not in self.findings:
            self.findings.append(finding)

    # -- queries -----------------------------------------------------------------------------

    def _query(self, node: Node, outer: Scope, ctes: Ctes) -> Relation:
        for entry in node["cte_map"]["map"]:  # inspected on first use, as DuckDB binds them
            cte = cache(partial(self._cte, entry["value"], outer, ctes))
            ctes = {**ctes, entry["key"].lower(): cte}
        if node["type"] == "SELECT_NODE":
            result, scope = self._select(node, outer, ctes)
        else:
            result = self._compound(node, outer, ctes)
            scope = Scope(result.columns, outer)
        self._expressions(node["modifiers"], result, scope, ctes)
        if not result.sources:
            return result
        for modifier in node["modifiers"]:
            if modifier["type"] == "ORDER_MODIFIER":
                result = replace(result, ordered=True)
            elif modifier["type"] == "DISTINCT_MODIFIER":
                targets = modifier["distinct_on_targets"]
                on = [grouping_term(target, scope, result.columns) for target in targets]
                if not result.groups_by_key(on or result.columns):
                    self._report("DISTINCT does not include the whole key")
            else:
                clause = "LIMIT" if modifier.get("limit") else "OFFSET"
                self._report(f"{clause} applies to each partition separately")
        return result

    def _cte(self, cte: Node, outer: Scope, ctes: Ctes) -> Relation:
        return with_names(self._query(cte["query_node"], outer, ctes), cte["aliases"])

    def _select(self, node: Node, outer: Scope, ctes: Ctes) -> tuple[Relation, Scope]:
        """The result before DISTINCT, ORDER BY and LIMIT, and the scope of those clauses."""
        aliases: dict[str, Node | None] = {}
        for item in node["select_list"]:
            if alias := item["alias"].lower():
                aliases[alias] = None if alias in aliases else item
        rows = self._table(node["from_table"], outer, ctes)
        self._sample(node)
        rows = rows.filtered(Scope(rows.columns, outer, aliases).equalities(node["where_clause"]))
        rows = self._connected(rows)
        scope = Scope(rows.columns, outer, aliases)
        self._condition(node["where_clause"], rows, scope, ctes)
        self._expressions(node["group_expressions"], rows, scope, ctes)
        rows = self._grouped(node, rows, scope)
        scope = replace(scope, columns=rows.columns)
        self._expressions(node["select_list"], rows, scope, ctes)
        scope = replace(scope, outputs=output_columns(node, scope))
        for clause in ("having", "qualify"):
            self._condition(node[clause], rows, scope, ctes)
        return replace(rows, columns=tuple(scope.outputs)), scope

    def _grouped(self, node: Node, rows: Relation, scope: Scope) -> Relation:
        clauses = [node[name] for name in ("select_list", "having", "qualify", "modifiers")]
        calls = list(filter(self._parser.is_aggregate, expressions(clauses)))
        self._outer_aggregates(calls, scope)
        outputs = output_columns(node, scope)
        terms = [grouping_term(term, scope, outputs) for term in node["group_expressions"]]
        sets = [[terms[index] for index in indices] for indices in node["group_sets"]]
        if node["aggregate_handling"] == "FORCE_AGGREGATES":  # GROUP BY ALL
            sets = [outputs]
        if not (sets or calls or node["having"]):
            return rows
        if not all(map(rows.groups_by_key, sets)):
            which = "a grouping set of GROUP BY" if len(sets) > 1 else "GROUP BY"
            self._report(f"{which} does not include the whole key")
        elif not sets and rows.sources:
            name = calls[0]["function_name"].removesuffix("_star") + "()" if calls else "in HAVING"
            self._report(f"the aggregate {name} has one result per partition")
        columns = []
        for column in rows.columns:
            if len(sets) < 2 or all(column in grouping_set for grouping_set in sets):
                columns.append(column)
            else:  # it is null in the rows of the grouping sets that lack it
                columns += padded([column], object())
        return Relation(tuple(columns), rows.sources)

    def _outer_aggregates(self, calls: Sequence[Node], scope: Scope) -> None:
        """In SQL, an aggregate of only outer columns aggregates the rows of the outer query."""
        for call in calls:
            paths = column_paths(call)
            is_own = any(scope.has(path) or path[0].lower() in scope.aliases for path in paths)
            if paths and not is_own:
                name = call["function_name"]
                self._report(f"a subquery has the aggregate {name}() of outer rows")

    def _compound(self, node: Node, outer: Scope, ctes: Ctes) -> Relation:
        if node["type"] == "SET_OPERATION_NODE":
            parts = (self._query(child, outer, ctes) for child in node["children"])
            return reduce(partial(self._set_operation, node), parts)
        if node["type"] != "RECURSIVE_CTE_NODE":
            self._report(f"{node['type']} cannot be checked")
            return Relation()
        first = self._query(node["left"], outer, ctes)
        earlier = Relation()
        own_name = {node["cte_name"].lower(): lambda: earlier}
        step = self._query(node["right"], outer, {**ctes, **own_name})
        if first.sources or step.sources:
            self._report("WITH RECURSIVE sees only the rows of one partition")
        columns = tuple(Column(column.name) for column in first.columns)
        return Relation(columns, first.sources)

    def _set_operation(self, node: Node, left: Relation, right: Relation) -> Relation:
        kind = node["setop_type"].removesuffix("_BY_NAME")
        clause = f"{kind} ALL" if node["setop_all"] else kind
        if kind == "INTERSECT" and not left.sources:  # the names are those of the first operand
            pairs = paired_columns(right, left, by_name=False)
            swapped = self._combined(kind, clause, right, left, pairs)
            named = zip(positional(left.columns), positional(swapped.columns), strict=False)
            columns = [replace(column, name=first.name) for first, column in named]
            if len(columns) < len(left.columns):
                columns.append(Column(None))
            return replace(swapped, columns=tuple(columns))
        pairs = paired_columns(left, right, by_name=kind != node["setop_type"])
        return self._combined(kind, clause, left, right, pairs)

    def _combined(
        self,
        kind: str,
        clause: str,
        left: Relation,
        right: Relation,
        pairs: Sequence[tuple[Column, Column]],
    ) -> Relation:
        is_filter = kind != "UNION" and not right.sources
        if bool(left.sources) != bool(right.sources) and not is_filter:
            self._report(f"{clause} repeats rows that are not partitioned in each partition")
        columns = []
        for first, second in pairs:
            keys = {(source, part) for source, part in first.keys if source in left.sources}
            if not (is_filter and comparable(first, second)):
                right_parts = {part for source, part in second.keys if source in right.sources}
                keys = {(source, part) for source, part in keys if part in right_parts}
            nullable = first.padded or (second.padded and not is_filter)
            pads = frozenset([(object(), False)] if nullable else [])
            origin = common_origin(first, second)
            columns.append(Column(first.name, "", frozenset(keys), pads, origin))
        result = Relation(tuple(columns), left.sources or right.sources)
        if clause != "UNION ALL" and not result.groups_by_key(columns):
            self._report(f"{clause} does not compare the whole key")
        return result

    # -- FROM clauses ------------------------------------------------------------------------

    def _table(self, node: Node, outer: Scope, ctes: Ctes) -> Relation:
        self._sample(node)
        kind = node["type"]
        if kind == "JOIN":
            return self._join(node, outer, ctes)
        if kind == "EMPTY":
            return Relation(())
        if kind == "BASE_TABLE":
            rows = self._scan(node, ctes)
        elif kind == "SUBQUERY":
            rows = self._query(node["subquery"]["node"], outer, ctes)
        elif kind == "PIVOT":
            rows = self._pivot(node, outer, ctes)
        elif kind in ("TABLE_FUNCTION", "EXPRESSION_LIST") and not reads_by_name(node):
            self._expressions(node, Relation(), outer, ctes)
            rows = Relation(generated_columns(node, outer))
        else:
            what = f"{node['function']['function_name']}()" if "function" in node else kind
            self._report(f"{what.replace('SHOW_REF', 'DESCRIBE or SUMMARIZE')} cannot be checked")
            rows = Relation()
        scan = object()  # two scans of a CTE do not pad the same rows
        columns = []
        for column in with_names(rows, node.get("column_name_alias", ())).columns:
            pads = frozenset(((scan, join), side) for join, side in column.padded)
            columns.append(replace(column, table=table_name(node), padded=pads))
        return replace(rows, columns=tuple(columns))

    def _scan(self, node: Node, ctes: Ctes) -> Relation:
        wanted = node["table_name"].lower()
        if wanted in ctes and not node["schema_name"]:
            rows = ctes[wanted]()
            for old in rows.sources:
                new = old._replace(number=next(self._numbers), name=table_name(node))
                rows = replace(rows.merged(old, new), sources=frozenset([new]))
            return rows
        name = next((name for name in self._schemas if name.lower() == wanted), None)
        if name is None:
            return Relation()  # a file, which each partition reads whole
        key = self._keys.get(name, ())
        source = Source(next(self._numbers), table_name(node), len(key))
        columns = []
        for position, field in enumerate(self._schemas[name]):
            keys = frozenset((source, part) for part in range(len(key)) if key[part] == field.name)
            origin = Origin(name, position, field.type)
            columns.append(Column(field.name.lower(), keys=keys, origin=origin))
        return Relation(tuple(columns), frozenset([source] if key else []))

    def _pivot(self, node: Node, outer: Scope, ctes: Ctes) -> Relation:
        rows = self._connected(self._table(node["source"], outer, ctes))
        clauses, scope = [node["aggregates"], node["pivots"]], Scope(rows.columns, outer)
        self._expressions(clauses, rows, scope, ctes)
        if node["unpivot_names"]:
            return Relation(sources=rows.sources)
        if node["groups"]:
            listed = {name.lower() for name in node["groups"]}
            groups = [column for column in scope.visible() if column.name in listed]
        else:  # it groups by all columns that it does not use otherwise
            used = {name.lower() for name in chain.from_iterable(column_paths(clauses))}
            groups = [column for column in scope.visible() if column.name not in used]
        if not rows.groups_by_key(groups):
            self._report("PIVOT does not group by the whole key")
        return Relation((Column(None), *groups, Column(None)), rows.sources)

    def _sample(self, node: Node) -> None:
        if node["sample"]:
            self._report("SAMPLE draws from each partition separately")

    def _connected(self, rows: Relation) -> Relation:
        """Report sources whose keys are not equated, and continue as if they were."""
        if len(rows.sources) > 1:
            first, *others = sorted(rows.sources)
            *leading, last = [source.name for source in (first, *others)]
            names = f"{', '.join(leading)} and {last}"
            self._report(f"the JOIN of {names} does not equate their whole keys")
            for source in others:
                rows = rows.merged(source, first)
        return rows

    def _join(self, node: Node, outer: Scope, ctes: Ctes) -> Relation:
        left = self._table(node["left"], outer, ctes)
        right = self._table(node["right"], Scope(left.columns, outer), ctes)  # it may be lateral
        both = Relation((*left.columns, *right.columns), left.sources | right.sources)
        scope, using = Scope(both.columns, outer), using_pairs(node, left, right)
        self._condition(node["condition"], both, scope, ctes)
        equalities = scope.equalities(node["condition"])
        for left_index, right_index in using:
            equalities.append((both.columns[left_index], both.columns[right_index], False))
        kind, style = node["join_type"], node["ref_type"]
        if style == "ASOF" and node["using_columns"]:
            del equalities[-1:]  # the last column is compared by order
        if style in ("REGULAR", "NATURAL", "CROSS"):
            is_known = kind in ("INNER", "LEFT", "RIGHT", "FULL", "OUTER", "SEMI", "ANTI")
        else:
            is_known = style == "ASOF" and kind in ("INNER", "LEFT")
        if not is_known:
            if both.sources:
                self._report(f"{style} JOIN pairs rows within each partition")
            rows = Relation(tuple(padded(both.columns, object())), left.sources or right.sources)
        elif kind == "INNER" and style != "ASOF":
            rows = both.filtered(equalities)
        elif kind in ("FULL", "OUTER"):
            rows = self._full_join(left, right, equalities)
        else:
            clause = "ASOF" if style == "ASOF" else kind
            rows = self._one_sided_join(clause, left, right, equalities)
        if kind in ("SEMI", "ANTI"):
            return replace(rows, columns=rows.columns[: len(left.columns)])
        return with_using(rows, using, kind)

    def _one_sided_join(
        self, kind: str, left: Relation, right: Relation, equalities: Sequence[Equality]
    ) -> Relation:
        """A join in which each row of one side must see all its matches on the other."""
        kept, searched = (right, left) if kind == "RIGHT" else (left, right)
        candidates = Relation((*searched.columns, *kept.columns), searched.sources)
        matches = candidates.filtered(equalities)
        if matches.sources and kept.sources:
            self._report(f"{kind} JOIN does not equate the whole keys")
        elif matches.sources:
            self._report(f"{kind} JOIN matches rows that are not partitioned once per partition")
        found = padded(matches.columns[: len(searched.columns)], object())
        columns = (*found, *kept.columns) if kind == "RIGHT" else (*kept.columns, *found)
        return Relation(columns, kept.sources or matches.sources)

    def _full_join(
        self, left: Relation, right: Relation, equalities: Sequence[Equality]
    ) -> Relation:
        join, sources = object(), left.sources | right.sources
        columns = (*padded(left.columns, join, False), *padded(right.columns, join, True))
        rows = Relation(columns, sources)
        if not sources:
            return rows
        first, *others = sorted(sources)
        matches = Relation((*left.columns, *right.columns)).filtered(equalities)
        if not (left.sources and right.sources):
            self._report("FULL JOIN matches rows that are not partitioned once per partition")
        elif len(others) > 1 or others[0] not in matches.linked(first):
            self._report("FULL JOIN does not equate the whole keys")
        for source in others:
            rows = rows.merged(source, first)
        return rows

    # -- expressions -------------------------------------------------------------------------

    def _condition(self, node: Node | None, rows: Relation, scope: Scope, ctes: Ctes) -> None:
        """Inspect a filter. There, IN may be false instead of null without changing the result."""
        if node is not None and node["class"] == "CONJUNCTION":
            for child in node["children"]:
                self._condition(child, rows, scope, ctes)
        elif node is not None and node.get("comparison_type") == "COMPARE_EQUAL":
            self._expressions([node["child"]], rows, scope, ctes)
            inner = self._subquery(node, scope, ctes)
            child = node["child"]
            values = arguments(child) if child.get("function_name") == "row" else [child]
            pairs = zip(map(scope.value, values), positional(inner.columns), strict=False)
            if inner.filtered([(value, column, False) for value, column in pairs]).sources:
                self._report("an IN subquery does not compare the whole key")
        else:
            self._expressions([node], rows, scope, ctes)

    def _subquery(self, node: Node, scope: Scope, ctes: Ctes) -> Relation:
        return self._query(node["subquery"]["node"], scope, ctes)

    def _expressions(self, tree: object, rows: Relation, scope: Scope, ctes: Ctes) -> None:
        """Inspect the windows and subqueries below ``tree``."""
        for node in expressions(tree):
            if node["class"] == "WINDOW":
                if not rows.groups_by_key(map(scope.value, node["partitions"])):
                    name = node["function_name"].removesuffix("_star")
                    self._report(f"the window {name}() OVER is not partitioned by the whole key")
            elif node["class"] == "SUBQUERY":
                if not self._subquery(node, scope, ctes).sources:
                    continue
                if node["subquery_type"] == "ANY":
                    self._report("a NOT IN, IN, ANY or ALL subquery misses other partitions' rows")
                else:
                    self._report("a subquery is not correlated by the whole key")
