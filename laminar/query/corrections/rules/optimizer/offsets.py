"""DataFusion drops the sort below an ``OFFSET`` without ``LIMIT`` unless its key is used later.

A huge limit would keep the sort, but could not spill; so the rows are numbered.
"""

from __future__ import annotations

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.relations import Filter, Key, Project, Relation, Sort
from laminar.query.corrections.faults import Fault


def with_numbered_offsets(root: Relation, catalog: Catalog) -> Relation:
    """A rule for the whole query. The sort of the result is never dropped."""
    result = root
    while isinstance(result, Project) and result.only_renames:
        result = result.input

    def numbered(rows: Relation) -> Relation:
        if not (isinstance(rows, Sort) and rows.keys and rows.offset and rows.limit is None):
            return rows
        if rows.columns == result.columns and isinstance(result, Sort) and rows.keys == result.keys:
            return rows
        catalog.faults.add(Fault.OFFSET)
        below, position = rel.numbered(rows.input, (), rows.keys)
        rest = Filter(below, ex.infix(">", position, ex.number(rows.offset)))
        return rel.selected(Sort(rest, (Key(position),)), rows.columns)

    return rel.transformed(root, numbered)
