"""Passes the order of a view, CTE or subquery on to the operators above it that depend on it.

DataFusion drops an inner ``ORDER BY``, so ``SELECT name FROM (… ORDER BY amount) LIMIT 3`` would
give any three rows. It becomes ``SELECT name FROM (…) ORDER BY amount LIMIT 3``. The same holds
for the result, and for calls without an order of their own, such as ``row_number() OVER ()``.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column
from laminar.query.corrections.algebra.relations import (
    Call,
    Computing,
    Filter,
    Key,
    Project,
    Relation,
    Sort,
    Window,
)
from laminar.query.corrections.binding.calls import DEFAULT_FRAME, ORDERED
from laminar.query.corrections.faults import Fault

_POSITIONAL: Final = (*ORDERED, "row_number", "ntile", "lag", "lead")
_ALL_ROWS: Final = "ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING"


def with_inherited_orders(root: Relation, catalog: Catalog, *, is_ordered: bool) -> Relation:
    """``is_ordered`` tells whether the query has an ``ORDER BY`` of its own."""
    if not (is_ordered or isinstance(root, Sort)) and _path_to_sort(result := Sort(root))[1]:
        root = result
    inherited: dict[Relation, tuple[Key, ...]] = {}
    passing: set[Relation] = set()
    for relation in rel.walk(root):
        if _depends_on_order(relation):
            path, keys = _path_to_sort(relation)
            if keys:
                inherited |= dict.fromkeys([relation, *path], keys)
                passing.update(path)
    if not inherited:
        return root
    catalog.faults.add(Fault.INNER_ORDER)

    def with_keys(original: Relation, rows: Relation) -> Relation:
        keys = inherited.get(original)
        if not keys:
            return rows
        if isinstance(rows, Project):
            columns = [key.value for key in keys if isinstance(key.value, Column)]
            missing = [column for column in columns if column not in rows.columns]
            rows = replace(rows, items=rows.items + rel.kept(missing))
        elif isinstance(rows, Sort):
            rows = replace(rows, keys=keys)
        elif isinstance(rows, Computing):
            calls = ((result, _ordered(call, keys)) for result, call in rows.calls)
            rows = replace(rows, calls=tuple(calls))
        return rows if original in passing else rel.selected(rows, original.columns)

    return rel.rebuilt(root, with_keys)


def _depends_on_order(rows: Relation) -> bool:
    if isinstance(rows, Computing):
        return any(_lacks_order(call) for _, call in rows.calls)
    return isinstance(rows, Sort) and not rows.keys


def _lacks_order(call: Call) -> bool:
    """Whether its result depends on an order of rows that it does not state."""
    if call.distinct or not all(key.value.is_constant for key in call.order):
        return False
    if call.frame in (None, "", DEFAULT_FRAME, _ALL_ROWS):
        return call.name in _POSITIONAL
    return str(call.frame).startswith("ROWS") and not call.name.endswith(("rank", "cume_dist"))


def _ordered(call: Call, keys: tuple[Key, ...]) -> Call:
    if not _lacks_order(call):
        return call
    if call.name in ORDERED and call.frame in ("", DEFAULT_FRAME):  # all rows were peers
        call = replace(call, frame=_ALL_ROWS)
    return replace(call, order=keys)


def _path_to_sort(reader: Relation) -> tuple[list[Relation], tuple[Key, ...]]:
    """The operators down to a sort that each keep its order, and its keys; none without a sort."""
    path: list[Relation] = []
    rows, is_limit = reader.inputs[0], isinstance(reader, Sort) and reader.drops_rows
    while isinstance(rows, Project | Filter | Window | Sort):
        if isinstance(rows, Project) and rows.unnests and not is_limit:
            break  # another sort would mix up the elements of each list
        if isinstance(rows, Sort) and rows.keys:
            return path, rows.keys
        path.append(rows)
        rows = rows.input
    return [], ()
