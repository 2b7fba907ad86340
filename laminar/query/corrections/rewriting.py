"""Binds a query, applies all correction rules in order, and writes the result as SQL.

Rules differ in how much of the query they see:

- An *expression rule* gets an expression, or one of its nodes. ``_for_each_expression`` and
  ``_for_each_node`` turn such rules into operator rules.
- An *operator rule* (``_RULES``) gets each operator in turn, from the scans upwards.
- A *query rule* (``_QUERY_RULES``) gets the root, because it must know what is above an operator.

:mod:`laminar.query.compiling` then chooses between the rewritten text and the user's.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from operator import is_
from typing import Final, NamedTuple, TypeAlias

import pyarrow as pa

from laminar.errors import QueryError
from laminar.query.corrections.algebra import text
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.pruning import prune_columns
from laminar.query.corrections.algebra.relations import Filter, Join, Project, Relation, transformed
from laminar.query.corrections.binding import syntax
from laminar.query.corrections.binding.fields import check_statement
from laminar.query.corrections.binding.queries import bind_statements
from laminar.query.corrections.doubtful_uses import check_doubtful_uses
from laminar.query.corrections.faults import Fault, UncheckedError
from laminar.query.corrections.passed_columns import PassedColumn, passed_columns
from laminar.query.corrections.rules import isolation, sharing, wide_rows
from laminar.query.corrections.rules.aggregates import calls, many_sums, nested_order, splitting
from laminar.query.corrections.rules.equality import canonical_keys, comparisons, null_safe_joins
from laminar.query.corrections.rules.optimizer import guards, keys, user_calls, volatility
from laminar.query.corrections.rules.scalars import (
    casts,
    date_patterns,
    list_nulls,
    literals,
    overflow,
    simplification,
    strings,
    structs,
    unsigned,
)
from laminar.query.corrections.rules.subqueries import lowering
from laminar.query.corrections.rules.times import (
    arithmetic,
    comparing,
    fallback,
    late_years,
    limits,
    traversal,
    zones,
)
from laminar.query.corrections.rules.windows import functions, large, ranks
from laminar.query.corrections.rules.windows.limits import limit_windows
from laminar.query.corrections.struct_fields import narrowed_tables
from laminar.query.engine import Engine
from laminar.query.inputs.tables import Table
from laminar.query.script import Script

Rule: TypeAlias = Callable[[Relation, Catalog], Relation]
ExpressionRule: TypeAlias = Callable[[Expr, Catalog], Expr]


class Findings(NamedTuple):
    """Facts about a query that hold for both its own text and its rewrite."""

    notes: tuple[str, ...] = ()
    """The parts of the user's text that are ignored."""
    declared_types: tuple[pa.DataType | None, ...] = ()
    """For each column of the result that holds instants without a zone, its type with the zone."""
    passed_columns: Mapping[int, PassedColumn] = {}
    row_bytes: float = 0
    """The estimated size of the query's widest rows; 0 if none is wide."""
    doubts: Mapping[int, str] = {}
    """By position, the result's columns that are :mod:`doubtful <laminar.io.read.doubts>`."""


class Rewritten(NamedTuple):
    """A query for which DataFusion returns the correct result of the user's query."""

    script: Script
    names: list[str | None]
    """The names of the result's columns; None for an expression without an alias."""
    faults: frozenset[Fault]
    """What DataFusion could get wrong in the user's text."""
    narrowed_tables: Sequence[tuple[Table, pa.Schema]]
    """The tables for which ``script`` needs only some fields of structs."""
    findings: Findings


def _for_each_expression(rule: ExpressionRule, *, changes_types: bool = False) -> Rule:
    """Make an operator rule that applies ``rule`` to each select item and condition."""

    def correct_operator(rows: Relation, catalog: Catalog) -> Relation:
        if not isinstance(rows, Project | Filter | Join):
            return rows
        corrected = [rule(expression, catalog) for expression in rows.expressions]
        if all(map(is_, corrected, rows.expressions)):
            return rows  # a copy would make the plan above be rebuilt
        values = iter(corrected)
        result = rows.mapped(lambda _: next(values))
        if changes_types:
            traversal.update_types(rows, result, catalog)
        return result

    return correct_operator


def _for_each_node(*rules: ExpressionRule, changes_types: bool = False) -> Rule:
    """Make an operator rule that applies ``rules`` to each expression node that has arguments.

    Once a rule has changed a node, the remaining rules skip that node. No rule gets the call of a
    user's function, which may have the name of a built-in one.
    """

    def correct_node(node: Expr, catalog: Catalog) -> Expr:
        if not node.args or node.op in catalog.user_functions:
            return node
        for rule in rules:
            corrected = rule(node, catalog)
            if corrected is not node:
                return corrected
        return node

    def correct_expression(expression: Expr, catalog: Catalog) -> Expr:
        return expression.mapped(partial(correct_node, catalog=catalog))

    return _for_each_expression(correct_expression, changes_types=changes_types)


_FIRST_RULES: Final = (limit_windows, large.distribute_large_windows, many_sums.check_sums_together)
"""The query rules that run first, so that the operator rules correct what they add."""

_TYPE_RULES: Final = (
    overflow.check_recursion_fractions,
    _for_each_node(
        casts.check_target,
        literals.fold_exactly,
        arithmetic.keep_hours_added_to_date,
        unsigned.truncate_integer_division,
        changes_types=True,
    ),
    zones.correct_zones,
)
"""The operator rules that settle the types of values, before any time is widened."""

_VALUE_RULES: Final = (
    partial(traversal.apply, limits.check_limits),
    partial(traversal.apply, comparing.hide_year),
    _for_each_expression(overflow.check_arithmetic),
    _for_each_node(
        casts.hide_unsafe_cast,
        date_patterns.check_date_pattern,
        literals.compare_as_decimals,
        structs.propagate_null_struct,
        strings.correct_pattern_match,
        strings.delimit_group_references,
        strings.unify_text_types,
        strings.translate_like_escape,
        overflow.check_shift_distance,
        simplification.prevent_wrong_simplification,
        comparing.compare_dates_in_microseconds,
        arithmetic.cast_first_result,
        arithmetic.correct_duration_field,
        comparing.keep_timestamp_constants_exact,
    ),
)
"""The operator rules for single functions and operators, which also make casts explicit."""

_RULES: Final = (
    # This rule must enclose each copy of a call that the checks for late years have made.
    partial(traversal.apply, zones.restore_session_zone),
    _for_each_node(casts.parse_without_seconds, casts.copy_before_fixed_size),
    _for_each_node(literals.round_to_single_precision),
    list_nulls.correct_failed_searches,
    # The next three rules add aggregates, comparisons and keys, which the later rules correct.
    lowering.lower_subqueries,
    splitting.split_aggregates,
    nested_order.order_by_ranks,
    _for_each_node(comparisons.correct_comparison),
    _for_each_node(list_nulls.correct_list_search),
    calls.correct_calls,
    canonical_keys.canonicalize_keys,
    nested_order.order_first_lists,
    null_safe_joins.expand_null_safe_keys,
    functions.replace_unsupported_frames,
    # This rule comes last, because any other rule may have repeated an operand.
    volatility.compute_random_values_once,
)
"""The other operator rules. A rule is applied to every operator before the next rule starts."""

_QUERY_RULES: Final = (
    sharing.store_repeated_joins,
    sharing.filter_shared_relations,
    guards.guard_filters,
    guards.guard_projections,
    user_calls.call_functions_once,
    keys.replace_offsets,
    guards.guard_totals,
    keys.hide_unsafe_keys,
    keys.hide_group_uniqueness,
    isolation.isolate_single_tasks,
    volatility.read_clock_once,
)
"""The query rules, which run after all operator rules."""

_TOO_DEEP: Final = (
    "too many levels of nesting; divide a long expression among CTEs, or store a CTE as a table"
)
_STATEMENT_REMEDY: Final = (
    "write a result with out, or keep it with CREATE TABLE … AS in a laminar.Context"
)


def rewrite(
    statements: Sequence[str],
    engine: Engine,
    tables: Mapping[str, Table],
    user_functions: frozenset[str],
) -> Rewritten:
    """Correct a query. ``statements`` are any number of ``CREATE VIEW``, followed by the query.

    Raises :class:`~.faults.UncheckedError` if the query cannot be analysed,
    :class:`~laminar.errors.QueryError` if it is refused.
    """
    catalog = Catalog(engine, tables, user_functions, "".join(statements).lower())
    *views, query = _parse_statements(statements, catalog)
    try:
        root, entries = bind_statements(views, query, catalog)
        root = prune_columns(root)
        doubts = check_doubtful_uses(root, catalog)
        passed = passed_columns(root, catalog)
        widths = wide_rows.Widths(root, catalog)
        for first_rule in _FIRST_RULES:
            root = first_rule(root, catalog)
        root = fallback.widen_times(_apply_rules(_TYPE_RULES, root, catalog), catalog)
        root = late_years.check_late_years(_apply_rules(_VALUE_RULES, root, catalog), catalog)
        root = _apply_rules(_RULES, root, catalog)
        for rule in _QUERY_RULES:
            root = rule(root, catalog)
        root = prune_columns(root)
        shared_relations = volatility.find_shared_relations(root, catalog)
        *shared_texts, result_text = text.write_queries(root, shared_relations)
        narrowed = narrowed_tables(root, shared_relations, catalog, engine)
    except (UncheckedError, RecursionError) as error:
        reason = _TOO_DEEP if isinstance(error, RecursionError) else str(error)
        raise UncheckedError(reason, frozenset(catalog.faults)) from error
    script = Script(
        result_text,
        shared=tuple(shared_texts),
        ranked=ranks.positions_of(ranks.RankedRanges, shared_relations),
        counted=ranks.positions_of(ranks.CountedRanges, shared_relations),
    )
    names = [entry.name for entry in entries]
    declared_types = tuple(map(catalog.declared_types.get, root.columns))
    notes = tuple(dict.fromkeys(catalog.notes))
    findings = Findings(notes, declared_types, passed, widths.row_bytes, doubts)
    return Rewritten(script, names, frozenset(catalog.faults), narrowed, findings)


def _apply_rules(rules: Sequence[Rule], root: Relation, catalog: Catalog) -> Relation:
    for rule in rules:
        root = transformed(root, partial(_apply_rule, rule, catalog))
    return root


def _apply_rule(rule: Rule, catalog: Catalog, rows: Relation) -> Relation:
    return rule(rows, catalog)


def _parse_statements(statements: Sequence[str], catalog: Catalog) -> list[syntax.Node]:
    """Return the syntax tree of each statement, and refuse all but views followed by one query."""
    trees = []
    for number, statement in enumerate(statements, 1):
        kind, tree = syntax.parse_statement(statement)
        if number == len(statements):
            _require_query(kind, tree)
        elif kind != "CreateView":
            syntax.refuse(
                tree, f"only CREATE VIEW statements can precede the query: {_STATEMENT_REMEDY}"
            )
        catalog.notes += check_statement(kind, tree)
        trees.append(tree)
    schemas: dict[str, tuple[str, ...]] = dict.fromkeys(catalog.tables, ())
    for view in trees[:-1]:
        schema, name = syntax.split_name(view["name"])
        syntax.check_same_schema(view["name"], schemas.setdefault(name, schema))
    _check_qualified_tables(trees, schemas.keys())
    return trees


def _check_qualified_tables(trees: Sequence[syntax.Node], known: Collection[str]) -> None:
    """Refuse ``FROM s.v`` for a known ``v``. DataFusion's error would not name the cause."""
    for node in syntax.nodes(list(trees)):
        table = node.get("Table")
        if isinstance(table, dict) and table.get("name") and table.get("args") is None:
            schema, name = syntax.split_name(table["name"])
            if schema and name in known:
                syntax.refuse(table["name"], f"schemas are not supported in FROM: write {name}")


def _require_query(kind: str, tree: syntax.Node) -> None:
    if kind == "CreateView":
        raise QueryError("invalid query: a query must follow CREATE VIEW, after a semicolon")
    if not kind:
        raise UncheckedError("a statement that is not a query")
    if kind != "Query":
        syntax.refuse(tree, f"{syntax.keywords(kind)} is not supported here: {_STATEMENT_REMEDY}")
