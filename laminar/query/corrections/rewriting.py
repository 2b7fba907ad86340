"""Applies the rules to a query."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeAlias

from laminar.errors import QueryError
from laminar.query.corrections.algebra import text
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.pruning import pruned
from laminar.query.corrections.algebra.relations import Filter, Join, Project, Relation, transformed
from laminar.query.corrections.binding import syntax
from laminar.query.corrections.binding.fields import check_statement
from laminar.query.corrections.binding.queries import bind_statements
from laminar.query.corrections.faults import Fault, UncheckedError
from laminar.query.corrections.rules.aggregates import calls as aggregates
from laminar.query.corrections.rules.aggregates import splitting
from laminar.query.corrections.rules.equality import canonical as equality
from laminar.query.corrections.rules.optimizer import guards, keys, offsets, totals, volatility
from laminar.query.corrections.rules.scalars import casts, date_patterns, overflow, replacements
from laminar.query.corrections.rules.scalars import simplification as scalars
from laminar.query.corrections.rules.scalars import times, unsigned
from laminar.query.corrections.rules.subqueries import lowering as subqueries
from laminar.query.corrections.rules.windows import frames
from laminar.query.engine import Engine
from laminar.query.inputs.tables import Table
from laminar.query.script import Script

Rule: TypeAlias = Callable[[Relation, Catalog], Relation]


class Rewritten(NamedTuple):
    """A query that DataFusion answers as SQL defines the user's."""

    script: Script
    names: list[str | None]
    """Of the result's columns; None for an expression without an alias."""
    faults: frozenset[Fault]


def _applied(rule: Rule, catalog: Catalog, rows: Relation) -> Relation:
    return rule(rows, catalog)


def _on_values(rule: Callable[[Expr, Catalog], Expr]) -> Rule:
    def on_operator(rows: Relation, catalog: Catalog) -> Relation:
        if not isinstance(rows, Project | Filter | Join):
            return rows
        return rows.mapped(lambda value: rule(value, catalog))

    return on_operator


def _on_nodes(*rules: Callable[[Expr, Catalog], Expr]) -> Rule:
    """The first rule that changes a node is the only one for it."""

    def on_node(node: Expr, catalog: Catalog) -> Expr:
        results = (rule(node, catalog) for rule in rules if node.args)
        return next((result for result in results if result is not node), node)

    return _on_values(lambda value, catalog: value.mapped(partial(on_node, catalog=catalog)))


def _retyping(rule: Rule) -> Rule:
    """For a rule that can change the type of a column."""

    def on_operator(rows: Relation, catalog: Catalog) -> Relation:
        changed = rule(rows, catalog)
        if isinstance(changed, Project):
            for (column, value), before in zip(changed.items, rows.expressions, strict=True):
                if value != before:
                    catalog.redefine(column, value)
        return changed

    return on_operator


_RULES: Final = (
    overflow.with_whole_steps,
    _retyping(
        _on_nodes(
            scalars.exact_literals,
            times.date_with_time,
            times.local_time,
            times.common_zone,
            unsigned.integer_division,
        )
    ),
    _on_values(overflow.checked),
    _on_nodes(
        casts.opaque,
        date_patterns.checked,
        scalars.decimal_comparison,
        scalars.null_struct,
        scalars.patterns,
        replacements.with_delimited_groups,
        scalars.large_text,
        scalars.like_escape,
        scalars.shifts,
        scalars.simplification,
        times.distant_dates,
        times.duration_field,
        times.timestamp_bounds,
    ),
    # These add aggregates, comparisons and keys, which the rest correct.
    subqueries.without_subqueries,
    splitting.with_separate_aggregates,
    _on_nodes(equality.comparison),
    aggregates.with_right_calls,
    totals.with_own_statistics,
    equality.with_canonical_keys,
    equality.with_plain_join_keys,
    frames.with_supported_frames,
    # Any rule may have repeated an operand.
    volatility.with_random_columns,
)
"""Each is applied to every operator."""

_QUERY_RULES: Final = (
    guards.with_guarded_filters,
    guards.with_guarded_projections,
    offsets.with_numbered_offsets,
    totals.with_guarded_totals,
    keys.with_unknown_keys,
    keys.with_unconstrained_groups,
)

_PRECAUTIONS: Final = {Fault.GUARD, Fault.NAMES, Fault.UNSIGNED}
"""Most queries with these are right as they are, so one that cannot be corrected gets a note."""

_OTHER_STATEMENTS: Final = (
    "write a result with out, or keep it with CREATE TABLE … AS in a laminar.Context"
)


def rewrite(
    statements: Sequence[str],
    engine: Engine,
    tables: Mapping[str, Table],
    user_functions: frozenset[str],
) -> Rewritten:
    """``statements`` are views, then the query.

    Raises :class:`~.faults.UncheckedError`, and :class:`~laminar.errors.QueryError` for a refusal.
    """
    catalog = Catalog(engine, tables, user_functions, "".join(statements).lower())
    *views, query = _checked(statements)
    try:
        root, entries = bind_statements(views, query, catalog)
        root = pruned(root)
        for rule in _RULES:
            root = transformed(root, partial(_applied, rule, catalog))
        for rule in _QUERY_RULES:
            root = rule(root, catalog)
        root = pruned(root)
        *shared, result = text.queries(root, volatility.shared_relations(root, catalog))
    except (UncheckedError, RecursionError) as error:
        reason = "too many levels of nesting" if isinstance(error, RecursionError) else str(error)
        raise UncheckedError(reason, frozenset(catalog.faults - _PRECAUTIONS)) from error
    names = [entry.name for entry in entries]
    return Rewritten(Script(result, shared=tuple(shared)), names, frozenset(catalog.faults))


def _checked(statements: Sequence[str]) -> list[syntax.Node]:
    """The tree of each view, and then of the query."""
    trees = []
    for number, statement in enumerate(statements, 1):
        kind, tree = syntax.parse_statement(statement)
        is_last = number == len(statements)
        if not is_last and kind != "CreateView":
            syntax.refuse(
                tree, f"only CREATE VIEW statements can precede the query: {_OTHER_STATEMENTS}"
            )
        if is_last and kind == "CreateView":
            raise QueryError("invalid query: a query must follow CREATE VIEW, after a semicolon")
        if is_last and not kind:
            raise UncheckedError("a statement that is not a query")
        if is_last and kind != "Query":
            syntax.refuse(
                tree, f"{syntax.keywords(kind)} is not supported here: {_OTHER_STATEMENTS}"
            )
        check_statement(kind, tree)
        trees.append(tree)
    return trees
