"""Binds the ``FROM`` clause: tables, subqueries, joins, aliases and samples.

The clause is a list of items with commas between them. An item is a table factor followed by any
number of joins, and a table factor is a table, subquery, table function or ``UNNEST``.

In this module, ``scope`` has the names of the enclosing queries. ``lateral_entries`` are the
columns further left in the same clause, which only ``LATERAL`` subqueries and ``UNNEST`` can read.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

import pyarrow as pa

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Key
from laminar.query.corrections.algebra.expressions import Column, Expr, quoted
from laminar.query.corrections.algebra.instants import declare_like
from laminar.query.corrections.algebra.relations import Join, JoinKind, Relation, Source
from laminar.query.corrections.binding.conversions import (
    as_series_bound,
    stored_field,
    with_conversions,
)
from laminar.query.corrections.binding.scalars import bind, bind_all, cast_to
from laminar.query.corrections.binding.scopes import BoundRelation, Entry, Scope, find_unqualified
from laminar.query.corrections.binding.syntax import (
    SCHEMAS,
    Node,
    keywords,
    name_of,
    names_of,
    positional_arguments,
    refuse,
    variant,
)
from laminar.query.corrections.faults import Fault, UncheckedError
from laminar.query.corrections.rules.times.late_years import check_series
from laminar.query.inputs.tables import FILE_COLUMN, Table

_JOIN_KINDS: Final[dict[str, JoinKind]] = {
    **dict.fromkeys(("Join", "Inner", "CrossJoin"), "inner"),
    **dict.fromkeys(("Left", "LeftOuter"), "left"),
    **dict.fromkeys(("Right", "RightOuter"), "right"),
    **dict.fromkeys(("Semi", "LeftSemi", "RightSemi"), "semi"),
    **dict.fromkeys(("Anti", "LeftAnti", "RightAnti"), "anti"),
    "FullOuter": "full",
}
"""The algebra's kind of join for each of the parser's join operators."""


def bind_from(from_items: Sequence[Node], scope: Scope) -> BoundRelation:
    """Bind ``FROM`` to the cross join of its items, or to a single row if there are none."""
    result = BoundRelation(rel.ONE_ROW, [])
    for from_item in from_items:
        bound = _bind_from_item(from_item, scope, result.entries)
        if result.relation is rel.ONE_ROW:
            result = bound
        else:
            cross_join = Join("inner", result.relation, bound.relation)
            result = BoundRelation(cross_join, [*result.entries, *bound.entries])
    return result


# --- Joins ---


def _bind_from_item(item: Node, scope: Scope, lateral_entries: Sequence[Entry]) -> BoundRelation:
    """Bind a table factor and the joins that follow it, from left to right."""
    previous_factor = item["relation"]
    left = _bind_table_factor(previous_factor, scope, lateral_entries)
    for join in item["joins"]:
        operator, constraint = variant(join["join_operator"])
        _check_positional_join(previous_factor, constraint)
        if operator not in _JOIN_KINDS:
            refuse(join, f"{keywords(operator)} is not supported: use JOIN, or [LEFT] JOIN LATERAL")
        right = _bind_table_factor(join["relation"], scope, [*lateral_entries, *left.entries])
        if operator in ("RightSemi", "RightAnti"):  # the algebra has only the left forms
            left, right = right, left
        left = _bind_join(_JOIN_KINDS[operator], left, right, constraint, scope)
        previous_factor = join["relation"]
    return left


def _check_positional_join(left_factor: Node, constraint: Node) -> None:
    """Refuse ``a POSITIONAL JOIN b``, which the parser reads as ``a AS positional JOIN b``."""
    _, body = variant(left_factor)
    alias = body.get("alias")
    if alias and name_of(alias["name"]) == "positional" and constraint == "None":
        refuse(alias, "POSITIONAL JOIN is not supported: join on row_number()")


def _bind_join(
    kind: JoinKind, left: BoundRelation, right: BoundRelation, constraint: Node, scope: Scope
) -> BoundRelation:
    """Bind a join whose constraint is ``ON``, ``USING``, ``NATURAL`` or absent.

    With ``USING`` or ``NATURAL``, DataFusion takes the key from one side, even if an outer join
    pads that side with nulls. If ``l.k`` is 1, 2 and ``r.k`` is 2, 3, DataFusion returns 1, 2, NULL
    instead of 1, 2, 3::

        before: SELECT k FROM l FULL JOIN r USING (k)
        after:  SELECT coalesce(l.k, r.k) FROM l FULL JOIN r ON l.k = r.k
    """
    constraint_kind, body = variant(constraint)
    if constraint_kind == "None" and kind != "inner":
        raise UncheckedError(f"a {kind} join without a condition")
    entries = [*left.entries, *right.entries]
    key_pairs = {}
    for name in _shared_key_names(constraint, left, right):
        key_pairs[name] = (_find_join_key(left, name), _find_join_key(right, name))
    if constraint_kind == "On":
        condition = bind(body, scope.child(entries))
    else:
        equalities = (ex.infix("=", *pair) for pair in key_pairs.values())
        condition = ex.all_of(with_conversions(test, scope.catalog) for test in equalities)

    if constraint_kind in ("Using", "Natural") and kind != "inner":
        scope.catalog.faults.add(Fault.USING)
    join = Join(kind, left.relation, right.relation, condition)
    if kind in ("semi", "anti"):
        return BoundRelation(join, left.entries)
    return _merge_join_keys(join, entries, key_pairs, scope)


def _shared_key_names(constraint: Node, left: BoundRelation, right: BoundRelation) -> list[str]:
    """Return the names on which ``USING`` or ``NATURAL`` joins; none for other constraints."""
    kind, body = variant(constraint)
    if kind == "Using":
        return [names_of(name)[-1] for name in body]
    if kind != "Natural":
        return []
    names = []
    for entry in left.entries:
        if not entry.name or not entry.is_visible:
            continue
        if find_unqualified(right.entries, entry.name) is not None:
            names.append(entry.name)
    return names


def _find_join_key(side: BoundRelation, name: str) -> Expr:
    key = find_unqualified(side.entries, name)
    if key is None:
        raise UncheckedError(f"no column named {name}")
    return key


def _merge_join_keys(
    join: Join,
    input_entries: Sequence[Entry],
    key_pairs: Mapping[str, tuple[Expr, Expr]],
    scope: Scope,
) -> BoundRelation:
    """Expose each pair of ``USING`` keys as one column, at the position of the left key."""
    rows: Relation = join
    entries = list(input_entries)
    for name, (left_key, right_key) in key_pairs.items():
        if join.kind == "full":
            merged_value = with_conversions(ex.call("coalesce", left_key, right_key), scope.catalog)
        elif join.kind == "right":
            merged_value = right_key
        else:
            merged_value = left_key
        rows, [merged_column] = rel.append_columns(rows, [merged_value])

        key_indexes = []
        for index, entry in enumerate(entries):
            if entry.name == name and not entry.is_merged:
                entries[index] = entry._replace(is_merged=True)
                key_indexes.append(index)
        entries.insert(key_indexes[0], Entry(None, name, merged_column))
    return BoundRelation(rows, entries)


# --- Table factors ---


def _bind_table_factor(node: Node, scope: Scope, lateral_entries: Sequence[Entry]) -> BoundRelation:
    kind, body = variant(node)
    default_alias = None
    if kind == "Derived":
        outer = scope.child(lateral_entries) if body["lateral"] else scope
        bound = scope.bind_query(body["subquery"], outer)
    elif kind == "NestedJoin":
        bound = _bind_from_item(body["table_with_joins"], scope, lateral_entries)
    elif kind == "UNNEST":
        bound = _bind_unnest(body["array_exprs"], scope.child(lateral_entries))
    elif kind in ("Table", "Function") and body["args"] is not None:
        bound = _bind_table_function(body, scope)
        default_alias = names_of(body["name"])[-1]
    elif kind == "Table":
        name_parts = tuple(names_of(body["name"]))
        bound = _bind_table_name(name_parts, scope)
        default_alias = name_parts[-1]
    else:
        raise UncheckedError(f"this form of {kind} in FROM")

    alias = body["alias"]
    if alias:
        bound = apply_alias(bound, name_of(alias["name"]), alias["columns"], scope)
    elif default_alias:
        bound = apply_alias(bound, default_alias, [], scope)
    if body.get("sample"):
        _, sample = variant(body["sample"])
        bound = BoundRelation(_apply_sample(bound.relation, sample, scope), bound.entries)
    return bound


def _bind_table_name(name_parts: tuple[str, ...], scope: Scope) -> BoundRelation:
    """Bind a reference to a CTE, view or input table."""
    if name_parts in scope.relations:
        bind_reference = scope.relations[name_parts]
        bound = bind_reference()
        # Each reference gets its own columns, so that a CTE can be joined with itself.
        return bound.with_relation(rel.renamed(bound.relation, bound.values))
    *schema, name = name_parts
    if name not in scope.catalog.tables or tuple(schema) not in SCHEMAS:
        raise UncheckedError(f"no table named {'.'.join(name_parts)}")
    return _bind_scan(scope.catalog.tables[name], scope)


def _bind_scan(table: Table, scope: Scope) -> BoundRelation:
    """Bind an input table, with a hidden column for each file function that the query mentions."""
    fields = [stored_field(table.name, field, scope.catalog) for field in table.schema]
    entries = [Entry(None, column.name, column) for column, _ in fields]
    file_functions = {
        "input_file_name": (Column("file", pa.string()), quoted(FILE_COLUMN)),
        "file_row_index": (Column("row", pa.int64()), "file_row_index()"),
    }
    for function, (column, text) in file_functions.items():
        if function in scope.catalog.text:
            fields.append((column, text))
            entries.append(Entry(None, function, column, is_hidden=True))
    return BoundRelation(Source(quoted(table.private_name), tuple(fields)), entries)


def bind_opaque_source(text: str, scope: Scope) -> BoundRelation:
    """Bind SQL such as ``range(10)``, which stays as it is, and ask DataFusion for its columns."""
    schema = scope.catalog.schema_of(f"SELECT * FROM {text}")
    fields = tuple((Column(field.name, field.type), quoted(field.name)) for field in schema)
    return BoundRelation.from_names(Source(text, fields), schema.names)


def _bind_table_function(body: Node, scope: Scope) -> BoundRelation:
    argument_list = body["args"]
    if isinstance(argument_list, dict):  # the variant Table wraps the list, and Function does not
        argument_list = argument_list["args"]
    argument_nodes = positional_arguments(argument_list)
    if argument_nodes is None:
        raise UncheckedError("named arguments of a table function")
    arguments = bind_all(argument_nodes, scope)
    if not all(argument.is_constant for argument in arguments):
        raise UncheckedError("a table function whose arguments are not constant")
    name = names_of(body["name"])[-1]
    catalog = scope.catalog
    values = [as_series_bound(catalog.inline_parameters(arg), catalog) for arg in arguments]
    check_series(values, catalog)
    bound = bind_opaque_source(ex.call(name, *values).key, scope)
    declare_like(bound.relation.columns[0], arguments, catalog)
    return bound


def _bind_unnest(array_nodes: Sequence[Node], lateral_scope: Scope) -> BoundRelation:
    elements = []
    for array in bind_all(array_nodes, lateral_scope):
        if pa.types.is_struct(lateral_scope.catalog.type_of(array)):
            raise UncheckedError("UNNEST of a struct in FROM; write it in the select list")
        elements.append(ex.call("unnest", array))
    rows = rel.renamed(rel.ONE_ROW, elements)
    return BoundRelation(rows, [Entry(None, None, column) for column in rows.columns])


# --- Aliases and samples ---


def apply_alias(
    bound: BoundRelation, table: str, column_aliases: Sequence[Node], scope: Scope
) -> BoundRelation:
    """Apply ``AS table(column type, …)``, which may list only the first columns, or none.

    DataFusion ignores a type in the list, and returns the integer 1 instead of the string '1'::

        before: SELECT x FROM (VALUES (1)) t(x TEXT)
        after:  SELECT CAST(x AS TEXT) FROM (VALUES (1)) t(x)
    """
    visible_entries = [entry for entry in bound.entries if entry.is_visible]
    entries = _rename_entries(visible_entries, table, column_aliases)
    rows = bound.relation
    for index, column_alias in enumerate(column_aliases):
        if column_alias["data_type"]:
            scope.catalog.faults.add(Fault.SYNTAX)
            cast = cast_to(entries[index].value, column_alias["data_type"], scope)
            rows, [cast_column] = rel.append_columns(rows, [cast])
            entries[index] = entries[index]._replace(value=cast_column)
    for entry in bound.entries:
        if entry.is_hidden:
            entries.append(entry._replace(table=table))
    return BoundRelation(rows, entries)


def _rename_entries(
    entries: Sequence[Entry], table: str, column_aliases: Sequence[Node]
) -> list[Entry]:
    """Apply the names of an alias. Duplicates become ``k``, ``k:1``, ``k:2``, as in DataFusion."""
    if len(column_aliases) > len(entries):
        raise UncheckedError(f"more names than {table} has columns")
    renamed = []
    earlier_uses: Counter[str | None] = Counter()
    for index, entry in enumerate(entries):
        name = entry.name
        if index < len(column_aliases):
            name = name_of(column_aliases[index]["name"])
        unique_name = name
        if name and table and earlier_uses[name] > 0:
            unique_name = f"{name}:{earlier_uses[name]}"
        earlier_uses[name] += 1
        renamed.append(Entry(table, unique_name, entry.value))
    return renamed


def _apply_sample(rows: Relation, sample: Node, scope: Scope) -> Relation:
    """Apply ``TABLESAMPLE``. ``SYSTEM`` may choose any rows, so it is treated as ``BERNOULLI``.

    DataFusion ignores the clause, and returns every row of the table for both of these::

        before: SELECT a FROM t TABLESAMPLE (2 ROWS)
        after:  SELECT a FROM t ORDER BY random() LIMIT 2

        before: SELECT a FROM t TABLESAMPLE BERNOULLI (5 PERCENT)
        after:  SELECT a FROM t WHERE random() * 100 < 5
    """
    quantity = sample["quantity"]
    if sample["offset"] or not quantity:
        refuse(sample, "a repeatable sample is not supported: filter by md5() of a key")
    scope.catalog.faults.add(Fault.SYNTAX)
    size = bind(quantity["value"], scope)
    random = ex.call("random")
    if quantity["unit"] == "Rows":
        rows, [random_column] = rel.append_columns(rows, [ex.volatile(random)])
        limit = scope.catalog.value_of(size)
        if not isinstance(limit, int):
            refuse(sample, "the number of rows of a sample must be an integer")
        return rel.Sort(rows, (Key(random_column),), limit)
    if quantity["unit"] is None and sample["name"] is None:
        refuse(sample, "write PERCENT or ROWS after the size of a sample")
    random_percentage = ex.infix("*", ex.volatile(random), ex.number(100))
    return rel.Filter(rows, ex.infix("<", random_percentage, size))
