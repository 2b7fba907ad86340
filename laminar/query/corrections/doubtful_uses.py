"""Refuses a query that orders or computes with a doubtful column: see ``io.read.doubts``."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

import pyarrow.types as pat

from laminar.errors import QueryError
from laminar.io.conversion.exact import is_number
from laminar.io.read.doubts import COMPARED, COMPUTED, ISO_DATE, ORDERED, refusal
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import (
    COMPARISONS,
    MEMBERSHIP_FUNCTIONS,
    Column,
    Expr,
    Subquery,
    case_results,
)
from laminar.query.corrections.rules.sizes import scanned_table

_CHOICE: Final = re.compile(
    r"(?i)UNION|NESTED|ARRAY|TUPLE|DICTIONARY|ACCESS|coalesce|ifnull|nvl2?|unnest\w*|get_field"
    r"|(named_)?struct|make_(array|list)|(array|list)_(element|extract|distinct|slice|concat)"
    r"|[blr]?trim|lower|upper"
)
"""The operators whose result has values of their arguments, apart from padding and case."""
_PICK: Final = re.compile(r"(any|first|last|nth)_value|lag|lead|array_agg")
_ORDERING: Final = re.compile(
    r"[<>]=?|BETWEEN|(array_|list_)?(min|max|sort)|greatest|least|\w*(median|percentile|quantile)\w*"
)
_ARITHMETIC: Final = re.compile(
    r"(?i)[-+*/%]|NEGATIVE|sum|avg|mean|abs|round|ceil|floor|trunc|sqrt|pow(er)?|ln|log\d*|corr"
    r"|(stddev|var|covar|regr)\w*|EXTRACT|date_?(part|trunc|bin|format)|to_char"
)
_EQUALITIES: Final = frozenset(
    (*COMPARISONS, *MEMBERSHIP_FUNCTIONS, "IN", "ANYOP", "ALLOP", "nullif", "array_position")
)


def check_doubtful_uses(root: rel.Relation, catalog: Catalog) -> dict[int, str]:
    """Raise :class:`~laminar.errors.QueryError` for such a use in the bound query.

    Returns the doubts about the columns of the result, by position.
    """
    if not any(table.plan.texts.doubts for table in catalog.tables.values()):
        return {}
    doubts: dict[Expr, tuple[str, str]] = {}
    recursive: dict[Expr, Sequence[Expr]] = {}
    for relation in rel.walk(root):
        if isinstance(relation, rel.Union) and relation.work_table:
            branches = list(zip(*(branch.columns for branch in relation.branches), strict=True))
            for columns in (relation.outputs, relation.work_table.columns):
                recursive.update(zip(columns, branches, strict=False))
        elif table := scanned_table(relation, catalog):
            for column in relation.columns:
                if doubt := table.plan.texts.doubts.get(column.name):
                    doubts[column] = (column.name, doubt)

    def doubt_of(*values: Expr) -> tuple[str, str] | None:
        return next((doubts[it] for it in _origins(values, recursive) if it in doubts), None)

    for relation in rel.walk(root):
        for use, operands in _uses(relation):
            found = doubt_of(*operands)
            if found and (use != COMPARED or any(_is_typed(peer, catalog) for peer in operands)):
                raise QueryError(f"invalid query: {refusal(*found, use)}")
    return {place: it[1] for place, it in enumerate(map(doubt_of, root.columns)) if it}


def _origins(values: Sequence[Expr], recursive: Mapping[Expr, Sequence[Expr]]) -> Iterator[Expr]:
    """``values`` and all their sources; ``recursive`` has those of recursive queries' columns."""
    pending, seen = list(values), set(values)
    while pending:
        yield (value := pending.pop())
        sources = [it for it in recursive.get(value) or _sources(value) if it not in seen]
        seen.update(sources)
        pending += sources


def _sources(value: Expr) -> Sequence[Expr]:
    """The expressions whose values ``value`` may have, unchanged."""
    if isinstance(value, Column):
        return [value.origin] if isinstance(value.origin, Expr) else ()
    if isinstance(value, Subquery):
        return value.relation.columns if value.kind == "scalar" else ()
    if value.op == "CASE":
        return case_results(value)
    if value.op == "nullif":
        return value.args[:1]
    if _PICK.fullmatch(value.op):  # the operands of a call start with its filter
        return value.args[1:2]
    return value.args if _CHOICE.fullmatch(value.op) else ()


def _uses(relation: rel.Relation) -> Iterator[tuple[str, Sequence[Expr]]]:
    nodes: Iterable[Expr] = relation.nodes()
    if isinstance(relation, rel.Sort):
        yield ORDERED, relation.expressions
    elif isinstance(relation, rel.CallOperator):
        calls = [call for _, call in relation.calls]
        yield ORDERED, [key.value for call in calls for key in call.order]
        nodes = [Expr(call.name, "", call.args) for call in calls]
    for node in nodes:
        if isinstance(node, Subquery):
            for pair in zip(node.args, node.relation.columns, strict=False):
                yield ORDERED if _ORDERING.fullmatch(node.comparison) else COMPARED, pair
        elif _ORDERING.fullmatch(node.op) or re.search(r" [<>]=? (ANY|ALL)", node.template):
            yield ORDERED, node.args
        elif node.op in _EQUALITIES:
            yield COMPARED, node.args
        elif _ARITHMETIC.fullmatch(node.op):
            yield COMPUTED, node.args


def _is_typed(value: Expr, catalog: Catalog) -> bool:
    """Whether ``value`` is a number, a time, a string that spells a date, or a list of these."""
    kind = catalog.type_or_null(value)
    kind = getattr(kind, "value_type", kind)
    if is_number(kind) or pat.is_temporal(kind):
        return True
    constant = catalog.value_of(value) if value.is_constant else None
    items = constant if isinstance(constant, list) else [constant]
    return any(ISO_DATE.match(str(item)) for item in items)
