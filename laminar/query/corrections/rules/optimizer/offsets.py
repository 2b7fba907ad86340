"""Keeps the order that decides which rows an ``OFFSET`` skips."""

from __future__ import annotations

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Key
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.relations import Filter, Project, Relation, Sort
from laminar.query.corrections.faults import Fault


def replace_offsets(root: Relation, catalog: Catalog) -> Relation:
    """Replace each inner ``ORDER BY ... OFFSET`` without ``LIMIT`` with a filter on row numbers.

    DataFusion can drop the sort unless its key is used later, so this query skips 12 arbitrary
    rows instead of those with the lowest ``c``::

        before: SELECT DISTINCT a, b, d FROM (SELECT * FROM t ORDER BY c, a, b, d OFFSET 12)
        after:  SELECT DISTINCT a, b, d
                FROM (SELECT *, row_number() OVER (ORDER BY c, a, b, d) AS n FROM t) WHERE n > 12

    A huge limit would also keep the sort, but that sort could not spill.
    """
    top = root
    while isinstance(top, Project) and top.only_renames:
        top = top.input

    def replace_offset(rows: Relation) -> Relation:
        if not isinstance(rows, Sort):
            return rows
        if not rows.keys or not rows.offset or rows.limit is not None:
            return rows
        if isinstance(top, Sort) and rows.columns == top.columns and rows.keys == top.keys:
            return rows  # DataFusion never drops the sort of the query's result
        catalog.faults.add(Fault.OFFSET)
        numbered_rows, row_number = rel.append_row_number(rows.input, (), rows.keys)
        remaining_rows = Filter(numbered_rows, ex.infix(">", row_number, ex.number(rows.offset)))
        return rel.selected(Sort(remaining_rows, (Key(row_number),)), rows.columns)

    return rel.transformed(root, replace_offset)
