"""Binds statements: views, CTEs, set operations, ``VALUES`` and limits."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, quoted
from laminar.query.corrections.algebra.relations import Relation, Sort, Source
from laminar.query.corrections.binding import macros
from laminar.query.corrections.binding.orders import with_inherited_orders
from laminar.query.corrections.binding.scalars import bind
from laminar.query.corrections.binding.scopes import Bound, Entry, Scope
from laminar.query.corrections.binding.selects import bind_select, order_result
from laminar.query.corrections.binding.sources import aliased, source_of
from laminar.query.corrections.binding.syntax import Node, defined_name, name_of, refuse, variant
from laminar.query.corrections.faults import Fault, UncheckedError


def bind_statements(views: Sequence[Node], query: Node, catalog: Catalog) -> Bound:
    """Raises :class:`UncheckedError`, and :class:`~laminar.errors.QueryError` for a refusal."""
    if macros.called_in([views, query]) - catalog.user_functions:
        catalog.faults.add(Fault.FUNCTION)
    scope = Scope(catalog, bind_query, {})
    for view in views:
        name = defined_name(view["name"])
        exists = (name,) in scope.relations or name in catalog.tables
        if exists and not (view["or_replace"] or view["or_alter"]):
            if view["if_not_exists"]:
                continue
            refuse(view["name"], f"{name} already exists: use another name, or OR REPLACE")
        # A view is evaluated for each reference; a materialized one once, as a CTE is.
        bind_view: Callable[[], Bound] = partial(_view, name, view, scope)
        if view["materialized"]:
            bind_view = cache(bind_view)
        bind_view()
        scope = scope.with_view(name, bind_view)
    root, entries = bind_query(query, scope)
    return Bound(with_inherited_orders(root, catalog, is_ordered=_is_ordered(query)), entries)


def bind_query(query: Node, scope: Scope) -> Bound:
    """``scope`` has the names of the enclosing queries."""
    if query["pipe_operators"]:
        raise UncheckedError("pipe operators")
    for cte in query["with"]["cte_tables"] if query["with"] else ():
        scope = _with(cte, scope, is_recursive=query["with"]["recursive"])
    kind, order_by = variant(query["order_by"]["kind"]) if query["order_by"] else ("", [])
    if kind == "All":
        raise UncheckedError("ORDER BY ALL")
    if "Select" in query["body"]:
        rows = bind_select(query["body"]["Select"], order_by, scope)
    else:
        rows = order_result(_body(query["body"], scope), order_by, scope)
    limit, offset = _limits(query, scope)
    if limit is None and not offset:
        return rows
    if _is_ordered(query):
        return Bound(_limited(rows.relation, limit, offset), rows.entries)
    return Bound(Sort(rows.relation, (), limit, offset), rows.entries)


def _is_ordered(query: Node) -> bool:
    inner = query["body"].get("Query")
    return bool(query["order_by"] or (inner and _is_ordered(inner)))


def _view(name: str, view: Node, scope: Scope) -> Bound:
    return aliased(bind_query(view["query"], scope), name, view["columns"], scope)


def _with(cte: Node, scope: Scope, *, is_recursive: bool) -> Scope:
    name, query = name_of(cte["alias"]["name"]), cte["query"]
    if cte["from"]:
        refuse(cte["from"], "FROM cannot follow a CTE: write SELECT … FROM")
    operation = query["body"].get("SetOperation")
    rows = None
    if is_recursive and operation and operation["op"] == "Union":
        rows = _recursive(name, cte, operation, scope)
    bound = rows or aliased(bind_query(query, scope), name, cte["alias"]["columns"], scope)
    return scope.with_cte(name, lambda: bound)


def _recursive(name: str, cte: Node, operation: Node, scope: Scope) -> Bound | None:
    """None if the CTE does not read itself."""
    query = cte["query"]
    for inner in query["with"]["cte_tables"] if query["with"] else ():
        scope = _with(inner, scope, is_recursive=query["with"]["recursive"])
    start = aliased(_body(operation["left"], scope), name, cte["alias"]["columns"], scope)
    first = rel.renamed(start.relation, [entry.value for entry in start.entries])
    types = map(scope.catalog.type_of, first.columns)  # later values can be any of their type
    fields = tuple((Column("value", kind), f"c{number}") for number, kind in enumerate(types))
    work = Source(quoted(f"recursion {fields[0][0].number}"), fields, is_work_table=True)
    step = _body(operation["right"], scope.with_cte(name, partial(start.over, work))).relation
    if work not in rel.walk(step):
        return None
    if query["order_by"] or query["limit_clause"] or query["fetch"]:
        refuse(cte, "ORDER BY and LIMIT of a recursive CTE are not supported: put them outside it")
    if operation["set_quantifier"].endswith("ByName"):
        refuse(cte, "BY NAME in a recursive CTE is not supported: list the columns in one order")
    if len(step.columns) != len(fields):
        raise UncheckedError("a UNION of queries with different numbers of columns")
    outputs = tuple(column.renamed() for column in work.columns)
    return start.over(rel.Union((first, step), outputs, work, operation["set_quantifier"] != "All"))


def _body(node: Node, scope: Scope) -> Bound:
    kind, body = variant(node)
    if kind == "Select":
        return bind_select(body, [], scope)
    if kind == "Query":
        return bind_query(body, scope)
    if kind == "Values":
        return _values(body["rows"], scope)
    if kind != "SetOperation":
        raise UncheckedError(f"{kind.upper()} as a query")
    op, quantifier, sides = body["op"], body["set_quantifier"], [body["right"]]
    while (inner := body["left"].get("SetOperation")) and op == inner["op"] == "Union":
        if inner["set_quantifier"] != quantifier:
            break
        body = inner
        sides.append(body["right"])
    branches = [_body(side, scope) for side in [body["left"], *reversed(sides)]]
    if quantifier.endswith("ByName"):
        branches = _by_name(branches)
    if len({len(branch.entries) for branch in branches}) > 1:
        raise UncheckedError("a set operation on queries with different numbers of columns")
    relations, is_all = [branch.relation for branch in branches], quantifier.startswith("All")
    result: Relation
    if op == "Union":
        result = rel.union(relations) if is_all else rel.distinct(rel.union(relations))
    else:
        result = _matched("semi" if op == "Intersect" else "anti", relations, is_all, scope)
    return branches[0].over(result)


def _by_name(branches: Sequence[Bound]) -> list[Bound]:
    names = list(dict.fromkeys(entry.name for branch in branches for entry in branch.entries))
    if None in names:
        raise UncheckedError("UNION BY NAME of a column without a name; give it an alias")
    arranged = []
    for relation, entries in branches:
        values = {entry.name: entry.value for entry in entries}
        rows = rel.renamed(relation, [values.get(name, ex.NULL) for name in names])
        arranged.append(Bound(rows, list(map(partial(Entry, None), names, rows.columns))))
    return arranged


def _matched(kind: rel.JoinKind, sides: Sequence[Relation], is_all: bool, scope: Scope) -> Relation:
    """With ALL, the n-th duplicate of a row matches only the n-th duplicate on the other side."""
    left, right = sides
    if is_all:
        scope.catalog.faults.add(Fault.SET_DUPLICATES)
        left, right = (rel.numbered(side, side.columns)[0] for side in sides)
    else:
        left = rel.distinct(left)
    joined = rel.Join(kind, left, right, ex.same(left.columns, right.columns))
    return rel.Project(joined, rel.kept(sides[0].columns))


def _values(nodes: Sequence[Sequence[Node]], scope: Scope) -> Bound:
    rows = [[bind(node, scope) for node in row] for row in nodes]
    if len({len(row) for row in rows}) > 1:
        raise UncheckedError("VALUES with rows of different lengths")
    literals = ("NUMBER", "STRING", "NULL", "BOOLEAN", "TYPEDSTRING", "INTERVAL", "CAST")
    if all(node.op in literals for row in rows for value in row for node in value.walk()):
        listed = ", ".join(f"({', '.join(value.key for value in row)})" for row in rows)
        text = f"(VALUES {listed})"
        return source_of(text, scope.catalog.schema_of(f"SELECT * FROM {text}"))
    branches = [rel.renamed(rel.ONE_ROW, row) for row in rows]
    result = rel.union(branches) if len(rows) > 1 else branches[0]
    numbered = enumerate(result.columns, 1)
    return Bound(result, [Entry(None, f"column{number}", column) for number, column in numbered])


def _limits(query: Node, scope: Scope) -> tuple[int | None, int]:
    kind, clause = variant(query["limit_clause"] or {"None": {}})
    limit, offset = clause.get("limit"), clause.get("offset")
    offset = offset["value"] if offset and kind == "LimitOffset" else offset
    if fetch := query["fetch"]:
        if limit:
            refuse(limit, "a query cannot have both LIMIT and FETCH: remove one")
        limit = fetch["quantity"]
    counts = [node and scope.catalog.value_of(bind(node, scope)) for node in (limit, offset)]
    if not all(it is None or (isinstance(it, int) and it >= 0) for it in counts):
        raise UncheckedError("a LIMIT or OFFSET that is not a number of rows")
    return 1 if fetch and not limit else counts[0], counts[1] or 0


def _limited(rows: Relation, limit: int | None, offset: int) -> Relation:
    """The limit becomes part of the sort that it follows, above which are only projections."""
    if not isinstance(rows, Sort):
        return rows.over(_limited(rows.inputs[0], limit, offset))
    left = None if rows.limit is None else max(0, rows.limit - offset)
    counts = [count for count in (limit, left) if count is not None]
    return replace(rows, limit=min(counts, default=None), offset=rows.offset + offset)
