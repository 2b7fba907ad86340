"""The binder's entry point. Binds views, CTEs, set operations, ``VALUES`` and limits.

In the parser's terms, a query is ``[WITH …] body [ORDER BY …] [LIMIT …]``. The body is a set
operation, ``VALUES``, another query in parentheses, or a ``SELECT``, which :mod:`.selects` binds.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Any, Final

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr, quoted
from laminar.query.corrections.algebra.instants import declare_like
from laminar.query.corrections.algebra.relations import Relation, Sort, Source
from laminar.query.corrections.binding import macros
from laminar.query.corrections.binding.conversions import comparable_rows, with_conversions
from laminar.query.corrections.binding.orders import inherit_inner_orders
from laminar.query.corrections.binding.scalars import bind, bind_all
from laminar.query.corrections.binding.scopes import BoundRelation, Scope
from laminar.query.corrections.binding.selects import bind_select, order_result
from laminar.query.corrections.binding.sources import apply_alias, bind_opaque_source
from laminar.query.corrections.binding.syntax import (
    Node,
    name_of,
    parse,
    refuse,
    split_name,
    variant,
)
from laminar.query.corrections.faults import Fault, UncheckedError

_LATE_YEAR: Final = re.compile(r"'(2[1-9]|[3-9]\d)\d\d-(?!01|12)")
_LITERAL_OPS: Final = ("NUMBER", "STRING", "NULL", "BOOLEAN", "TYPEDSTRING", "INTERVAL", "CAST")


def bind_statements(views: Sequence[Node], query: Node, catalog: Catalog) -> BoundRelation:
    """Bind a query, given the ``CREATE VIEW`` statements that precede it.

    Raises :class:`UncheckedError` if the query cannot be bound, and
    :class:`~laminar.errors.QueryError` if it is refused.
    """
    _flag_macro_calls([views, query], catalog)
    scope = Scope(catalog, bind_query, relations={})
    for view in views:
        scope = _define_view(view, scope)
    root, entries = bind_query(query, scope)
    root = inherit_inner_orders(root, catalog, has_order_by=_has_order_by(query))
    return BoundRelation(root, entries)


def _flag_macro_calls(statements: Node, catalog: Catalog) -> None:
    """Record a fault if any statement calls a macro, before the first one is bound.

    DataFusion lacks these functions, and fails with "Invalid function 'year'"::

        before: SELECT year(d) FROM t
        after:  SELECT date_part('year', d) FROM t
    """
    if macros.called_in(statements) - catalog.user_functions:
        catalog.faults.add(Fault.FUNCTION)


def bind_query(query: Node, scope: Scope) -> BoundRelation:
    """Bind a query or subquery. ``scope`` has the names of the enclosing queries."""
    scope = _define_ctes(query, scope)
    query = _with_leading_from(query)
    order_by = _order_by_keys(query)
    if "Select" in query["body"]:
        # A SELECT binds the keys itself, because they can use columns that it does not return.
        bound = bind_select(query["body"]["Select"], order_by, scope)
    else:
        bound = _bind_body(query["body"], scope)
        bound = order_result(bound, order_by, scope)

    limit, offset = _evaluate_limit_and_offset(query, scope)
    if limit is None and offset == 0:
        return bound
    if _has_order_by(query):
        limited = _merge_limit_into_sort(bound.relation, limit, offset)
    else:
        limited = Sort(bound.relation, limit=limit, offset=offset)
    return BoundRelation(limited, bound.entries)


def _bind_body(node: Node, scope: Scope) -> BoundRelation:
    kind, body = variant(node)
    if kind == "Select":
        return bind_select(body, [], scope)
    if kind == "Query":
        return bind_query(body, scope)
    if kind == "Values":
        return _bind_values(body["rows"], scope)
    if kind == "SetOperation":
        return _bind_set_operation(body, scope)
    raise UncheckedError(f"{kind.upper()} as a query")


# --- Views and CTEs ---


def _define_view(view: Node, scope: Scope) -> Scope:
    """Return the scope that follows a ``CREATE VIEW`` statement."""
    _, name = split_name(view["name"])
    exists = (name,) in scope.relations or name in scope.catalog.tables
    may_replace = view["or_replace"] or view["or_alter"]
    if exists and not may_replace:
        if view["if_not_exists"]:
            return scope
        refuse(view["name"], f"{name} already exists: use another name, or OR REPLACE")

    # A view is evaluated for each reference; a materialized one once, as a CTE is.
    def bind_reference() -> BoundRelation:
        return apply_alias(bind_query(view["query"], scope), name, view["columns"], scope)

    bound = bind_reference()  # checks the view, even if nothing reads it
    if view["materialized"] or _can_share_user_calls(bound.relation, scope.catalog):
        return scope.with_view(name, lambda: bound)
    return scope.with_view(name, bind_reference)


def _can_share_user_calls(view: Relation, catalog: Catalog) -> bool:
    """Whether a view calls a user's function, and one evaluation can serve all references."""
    if not catalog.saves_user_calls:
        return False
    values = [value for rows in rel.walk(view) for value in rows.expressions]
    is_random = any(value.has("RANDOM") for value in values)
    return not is_random and any(value.has(*catalog.user_functions) for value in values)


def _ctes_of(query: Node) -> list[Node]:
    return query["with"]["cte_tables"] if query["with"] else []


def _with_leading_from(query: Node) -> Node:
    """Move the table of ``WITH … FROM t SELECT …``, which the parser gives to the last CTE."""
    tables = [cte["from"] for cte in _ctes_of(query) if cte["from"]]
    if not tables:
        return query
    (statement,) = parse(f"SELECT 1 FROM {quoted(name_of(tables[0]))}")
    sources = statement["Query"]["body"]["Select"]["from"]

    def with_sources(body: Node) -> Node:
        if operation := body.get("SetOperation"):
            return {"SetOperation": {**operation, "left": with_sources(operation["left"])}}
        select = body.get("Select")
        if len(tables) > 1 or select is None or select["from"]:
            raise UncheckedError("FROM directly after a CTE")
        return {"Select": {**select, "from": sources}}

    return {**query, "body": with_sources(query["body"])}


def _define_ctes(query: Node, scope: Scope) -> Scope:
    """Bind each CTE of a query once, and return the scope in which its name means the result."""
    for cte in _ctes_of(query):
        name = name_of(cte["alias"]["name"])
        operation = cte["query"]["body"].get("SetOperation")
        bound = None
        if query["with"]["recursive"] and operation and operation["op"] == "Union":
            bound = _bind_recursive_cte(name, cte, operation, scope)
        if bound is None:
            bound = bind_query(cte["query"], scope)
            bound = apply_alias(bound, name, cte["alias"]["columns"], scope)
        scope = scope.with_cte(name, bound)
    return scope


def _bind_recursive_cte(name: str, cte: Node, union: Node, scope: Scope) -> BoundRelation | None:
    """Bind ``anchor UNION recursive_term``, or return None if the CTE does not read itself."""
    query = cte["query"]
    scope = _define_ctes(query, scope)
    anchor = _bind_body(union["left"], scope)
    anchor_names = [entry.name for entry in anchor.entries]
    anchor = apply_alias(anchor, name, cte["alias"]["columns"], scope)
    anchor_rows = rel.renamed(anchor.relation, anchor.values)

    work_table = _create_work_table(anchor_rows, scope.catalog)
    recursive_scope = scope.with_cte(name, anchor.with_relation(work_table))
    bound_term = _bind_body(union["right"], recursive_scope)
    recursive_term = bound_term.relation
    if work_table not in rel.walk(recursive_term):
        return None

    if query["order_by"] or query["limit_clause"] or query["fetch"]:
        refuse(cte, "ORDER BY and LIMIT of a recursive CTE are not supported: put them outside it")
    names = [entry.name for entry in bound_term.entries]
    if union["set_quantifier"].endswith("ByName") and names != anchor_names:
        refuse(cte, "BY NAME in a recursive CTE is not supported: list the columns in one order")
    if len(recursive_term.columns) != len(work_table.columns):
        raise UncheckedError("a UNION of queries with different numbers of columns")
    recursion = rel.Union(
        branches=(anchor_rows, recursive_term),
        outputs=tuple(column.renamed() for column in work_table.columns),
        work_table=work_table,
        distinct=not union["set_quantifier"].startswith("All"),
    )
    return anchor.with_relation(recursion)


def _create_work_table(anchor: Relation, catalog: Catalog) -> Source:
    """Create the source from which a recursive CTE reads the rows of its previous iteration."""
    fields = []
    for index, anchor_column in enumerate(anchor.columns):
        # Only the type carries over, because later iterations can have any value of that type.
        column = Column("value", catalog.type_of(anchor_column))
        declare_like(column, [anchor_column], catalog)
        fields.append((column, f"c{index}"))
    first_column, _ = fields[0]
    unique_name = quoted(f"recursion {first_column.number}")
    return Source(unique_name, tuple(fields), is_work_table=True)


# --- Set operations ---


def _bind_set_operation(operation: Node, scope: Scope) -> BoundRelation:
    """Bind ``UNION``, ``INTERSECT`` or ``EXCEPT``. The first branch names the result's columns."""
    branches = []
    for operand in _set_operands(operation):
        branches.append(_bind_body(operand, scope))
    quantifier = operation["set_quantifier"]
    if quantifier.endswith("ByName"):
        branches = _align_by_name(branches)
    column_counts = {len(branch.entries) for branch in branches}
    if len(column_counts) > 1:
        raise UncheckedError("a set operation on queries with different numbers of columns")

    relations = [branch.relation for branch in branches]
    is_all = quantifier.startswith("All")
    result: Relation
    if operation["op"] == "Union":
        convert = partial(with_conversions, catalog=scope.catalog)
        result = rel.union(rel.converted_branches(relations, convert))
        if not is_all:
            result = rel.Aggregate(result, keys=result.columns)
    else:
        left, right = relations
        result = _intersect_or_except(operation["op"], left, right, scope, is_all=is_all)
    return branches[0].with_relation(result)


def _set_operands(operation: Node) -> list[Node]:
    """Return the operands of a set operation, and flatten a chain of unions of the same kind."""
    right_operands = [operation["right"]]
    leftmost = operation["left"]
    while operation["op"] == "Union" and "SetOperation" in leftmost:
        inner = leftmost["SetOperation"]
        if inner["op"] != "Union" or inner["set_quantifier"] != operation["set_quantifier"]:
            break
        right_operands.append(inner["right"])
        leftmost = inner["left"]
    return [leftmost, *reversed(right_operands)]


def _align_by_name(branches: Sequence[BoundRelation]) -> list[BoundRelation]:
    """Give all branches of ``UNION BY NAME`` the same columns, with nulls for missing ones."""
    names = list(dict.fromkeys(entry.name for branch in branches for entry in branch.entries))
    if None in names:
        raise UncheckedError("UNION BY NAME of a column without a name; give it an alias")
    aligned = []
    for branch in branches:
        value_by_name = {entry.name: entry.value for entry in branch.entries}
        values = [value_by_name.get(name, ex.NULL) for name in names]
        aligned.append(BoundRelation.from_names(rel.renamed(branch.relation, values), names))
    return aligned


def _intersect_or_except(
    op: str, left: Relation, right: Relation, scope: Scope, *, is_all: bool
) -> Relation:
    """Build ``INTERSECT`` as a semi join, or ``EXCEPT`` as an anti join, on all columns.

    With ``ALL``, the n-th duplicate of a row must match only the n-th duplicate on the other side,
    but DataFusion lets one row match all duplicates. If ``l.k`` is 1, 1, 1 and ``r.k`` is 1,
    DataFusion returns no row instead of two::

        before: SELECT k FROM l EXCEPT ALL SELECT k FROM r
        after:  SELECT l.k FROM (SELECT k, row_number() OVER (PARTITION BY k) n FROM l) l
                LEFT ANTI JOIN (SELECT k, row_number() OVER (PARTITION BY k) n FROM r) r
                ON (l.k IS NOT DISTINCT FROM r.k) AND (l.n IS NOT DISTINCT FROM r.n)
    """
    result_columns = left.columns
    if not is_all:
        left = rel.Aggregate(left, keys=left.columns)
    # The result keeps its values, but duplicates are counted as they are compared.
    left_keys, right_keys = map(list, comparable_rows(left.columns, right.columns, scope.catalog))
    if is_all:
        scope.catalog.faults.add(Fault.SET_DUPLICATES)
        left, left_number = rel.append_row_number(left, left_keys)
        right, right_number = rel.append_row_number(right, right_keys)
        left_keys.append(left_number)
        right_keys.append(right_number)
    join_kind: rel.JoinKind = "semi" if op == "Intersect" else "anti"
    join = rel.Join(join_kind, left, right, ex.null_safe_equal(left_keys, right_keys))
    return rel.Project(join, rel.passthrough_items(result_columns))


# --- VALUES ---


def _bind_values(row_nodes: Sequence[Sequence[Node]], scope: Scope) -> BoundRelation:
    """Bind ``VALUES``: as one source if it has only literals, otherwise as a union of its rows."""
    rows = [bind_all(row, scope) for row in row_nodes]
    row_lengths = {len(row) for row in rows}
    if len(row_lengths) > 1:
        raise UncheckedError("VALUES with rows of different lengths")
    if all(map(_is_literal, chain.from_iterable(rows))):
        bound = _bind_literal_rows(rows, scope)
        if bound is not None:
            return bound

    branches = [rel.renamed(rel.ONE_ROW, row) for row in rows]
    result = rel.union(branches) if len(branches) > 1 else branches[0]
    names = [f"column{index + 1}" for index in range(len(result.columns))]
    return BoundRelation.from_names(result, names)


def _is_literal(value: Expr) -> bool:
    if "TRY_CAST" in value.key and "TIMESTAMP" in value.key:  # a rule must check its range
        return False
    if _LATE_YEAR.search(value.key) and re.search("TIMESTAMPTZ|WITH TIME ZONE", value.key):
        return False  # a rule must check its summer time
    return all(node.op in _LITERAL_OPS for node in value.walk())


def _bind_literal_rows(rows: Sequence[Sequence[Expr]], scope: Scope) -> BoundRelation | None:
    """Bind rows as one source, unless that would hide casts that the rules must widen.

    A cast to a timestamp that all values of a column share is applied after the source.
    """
    catalog = scope.catalog
    columns = list(zip(*rows, strict=True))
    casts: dict[int, Expr] = {}
    for index, values in enumerate(columns):
        if not catalog.has_wide_times or not any("TIMESTAMP" in value.key for value in values):
            continue
        present = [value for value in values if value != ex.NULL]
        forms = {(value.template, *(arg.op for arg in value.args)) for value in present}
        if forms != {(present[0].template, "STRING")}:
            return None
        casts[index] = present[0]
        columns[index] = tuple(value.args[0] if value.args else value for value in values)

    row_texts = [", ".join(value.key for value in row) for row in zip(*columns, strict=True)]
    bound = bind_opaque_source(f"(VALUES ({'), ('.join(row_texts)}))", scope)
    items: list[Expr] = []
    for index, column in enumerate(bound.relation.columns):
        declare_like(column, columns[index], catalog)
        items.append(casts[index].with_args([column]) if index in casts else column)
    return bound.with_relation(rel.renamed(bound.relation, items)) if casts else bound


# --- ORDER BY and LIMIT ---


def _order_by_keys(query: Node) -> Sequence[Node]:
    if not query["order_by"]:
        return []
    kind, keys = variant(query["order_by"]["kind"])
    if kind == "All":
        raise UncheckedError("ORDER BY ALL")
    return list(keys)


def _has_order_by(query: Node) -> bool:
    """Whether a query has ``ORDER BY``, possibly within parentheses around its whole body."""
    if query["order_by"]:
        return True
    parenthesized = query["body"].get("Query")
    return parenthesized is not None and _has_order_by(parenthesized)


def _evaluate_limit_and_offset(query: Node, scope: Scope) -> tuple[int | None, int]:
    """Evaluate ``LIMIT``, ``FETCH`` and ``OFFSET``. The limit is None if the query has none."""
    limit_node = None
    offset_node = None
    if query["limit_clause"]:
        kind, clause = variant(query["limit_clause"])
        limit_node = clause.get("limit")
        offset_node = clause.get("offset")
        if offset_node and kind == "LimitOffset":  # as opposed to LIMIT offset, count
            offset_node = offset_node["value"]

    limit = _evaluate_optional(limit_node, scope)
    offset = _evaluate_optional(offset_node, scope)
    fetched = None
    if query["fetch"]:
        quantity = query["fetch"]["quantity"]  # absent in FETCH FIRST ROW ONLY
        fetched = _evaluate_optional(quantity, scope) if quantity else 1
    for count in (limit, offset, fetched):
        is_row_count = isinstance(count, int) and count >= 0
        if count is not None and not is_row_count:
            raise UncheckedError("a LIMIT or OFFSET that is not a number of rows")
    if fetched is None:
        return limit, offset or 0
    if limit is not None and limit < fetched:
        refuse(limit_node, "LIMIT contradicts FETCH: remove one")
    return fetched, offset or 0


def _evaluate_optional(node: Node | None, scope: Scope) -> Any:
    if node is None:
        return None
    return scope.catalog.value_of(bind(node, scope))


def _merge_limit_into_sort(rows: Relation, limit: int | None, offset: int) -> Relation:
    """Make a limit part of the query's sort, above which there are only projections."""
    if not isinstance(rows, Sort):
        return rows.with_inputs(_merge_limit_into_sort(rows.inputs[0], limit, offset))
    if rows.limit is not None:  # as in (… ORDER BY a LIMIT 10) LIMIT 5 OFFSET 8
        remaining_rows = max(0, rows.limit - offset)
        if limit is None or remaining_rows < limit:
            limit = remaining_rows
    return replace(rows, limit=limit, offset=rows.offset + offset)
