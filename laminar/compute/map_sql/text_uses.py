"""Finds the input columns that the query of a map uses as text."""

from __future__ import annotations

from laminar.compute.map_sql.cross_partition import Inspection
from laminar.compute.map_sql.relations import Column, Origin
from laminar.compute.text_columns import column_id
from laminar.io.read.dirty_columns import TextUses
from laminar.io.read.where.sql import Node
from laminar.io.read.where.text_uses import Term, TextSearch


def text_uses(query: Node, inspection: Inspection) -> TextUses:
    """The uses in ``query``, with each column named by :func:`~.text_columns.column_id`."""

    def resolve(node: Node) -> list[list[Term]]:
        return [_terms(column) for column in inspection.referents.get(id(node), ())]

    search = TextSearch(resolve)
    uses = search.uses_below(query)
    for left, right in inspection.matched:
        uses |= search.uses_among([_terms(left), _terms(right)])
    return uses


def _terms(column: Column) -> list[Term]:
    """The terms of ``column``, with each input column replaced by its id."""
    return [
        column_id(term.input, term.position) if isinstance(term, Origin) else term
        for term in column.terms
    ]
