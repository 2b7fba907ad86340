"""Writes relations without correlation as SQL, with a CTE for each operator."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from laminar.query.corrections.algebra.expressions import TRUE, Column, Expr, Subquery, leaf, quoted
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    Computing,
    Filter,
    Join,
    Project,
    Relation,
    Sort,
    Source,
    Union,
    kept,
)
from laminar.query.script import shared_name

_JOINS: Final = {
    "inner": "JOIN",
    "left": "LEFT JOIN",
    "right": "RIGHT JOIN",
    "full": "FULL JOIN",
    "semi": "LEFT SEMI JOIN",
    "anti": "LEFT ANTI JOIN",
}


def queries(root: Relation, shared: Sequence[Relation]) -> list[str]:
    """A query for each shared relation, which the later ones read as a table; then for ``root``."""
    names = _Names()
    return [
        _Writer(names, shared[:number]).query(relation)
        for number, relation in enumerate([*shared, root])
    ]


class _Names:
    """Columns keep their names where they can, for the descriptions of stages."""

    def __init__(self) -> None:
        self._names: dict[Column, str] = {}
        self._counts: Counter[str] = Counter()

    def fresh(self, wanted: str) -> str:
        # DataFusion parses some names again, and would take a dot for a qualifier.
        name = "".join(it if it.isalnum() else "_" for it in wanted.lower()).lstrip("_") or "value"
        self._counts[name] += 1
        return quoted(name if self._counts[name] == 1 else f"{name}#{self._counts[name]}")

    def of(self, column: Column) -> str:
        if column not in self._names:
            self._names[column] = self.fresh(column.name)
        return self._names[column]


class _Writer:
    def __init__(self, names: _Names, shared: Sequence[Relation]) -> None:
        self._names, self._shared = names, shared
        self._tables = {one: quoted(shared_name(number)) for number, one in enumerate(shared)}
        self._ctes: list[str] = []
        self._is_recursive = False

    def query(self, root: Relation) -> str:
        body = self._select(root)
        keyword = "WITH RECURSIVE" if self._is_recursive else "WITH"
        ctes = ",\n".join(self._ctes)
        return f"{keyword} {ctes}\n{body}" if ctes else body

    def _table(self, relation: Relation) -> str:
        if relation not in self._tables:
            body = self._select(relation)
            self._tables[relation] = self._names.fresh("step")
            self._ctes.append(f"{self._tables[relation]} AS ({body})")
        return self._tables[relation]

    def _select(self, relation: Relation) -> str:
        if isinstance(relation, Union):
            return self._union(relation)
        if isinstance(relation, Source):
            fields = self._items((out, leaf("FIELD", text)) for out, text in relation.fields)
            return f"SELECT {fields}" + f" FROM {relation.text}" * bool(relation.text)
        if isinstance(relation, Computing):
            calls = {out: one.expression for out, one in relation.calls}
            listed = self._items((out, calls.get(out, out)) for out in relation.columns)
            groups = self._groups(relation) if isinstance(relation, Aggregate) else ""
            return f"SELECT {listed}{self._clauses(relation.input)}{groups}"
        items, rows = kept(relation.columns), relation
        if isinstance(relation, Project):
            items, rows = relation.items, relation.input
        if all(isinstance(value, Column) for _, value in items):
            # DataFusion drops the ORDER BY of a CTE, so the last one must be in the query itself.
            while isinstance(rows, Project) and rows not in self._tables and rows.only_renames:
                values: dict[Expr, Expr] = dict(rows.items)
                items, rows = tuple((out, values[value]) for out, value in items), rows.input
            if isinstance(rows, Sort) and rows not in self._tables:
                return self._sorted(rows, items)
        return f"SELECT {self._items(items)}{self._clauses(rows)}"

    def _items(self, items: Iterable[tuple[Column, Expr]]) -> str:
        listed = [
            self._text(value) + f" AS {self._names.of(out)}" * (out != value)
            for out, value in items
        ]
        return ", ".join(listed) or "TRUE"

    def _clauses(self, rows: Relation) -> str:
        """Joins stay directly below their filter, where DataFusion looks for their keys."""
        if isinstance(rows, Filter) and rows not in self._tables:
            return f" FROM {self._joined(rows.input)} WHERE {self._text(rows.condition)}"
        return f" FROM {self._joined(rows)}"

    def _joined(self, rows: Relation) -> str:
        if not isinstance(rows, Join) or rows in self._tables:
            return self._table(rows)
        left, right = self._joined(rows.left), self._table(rows.right)
        if rows.kind == "inner" and rows.condition == TRUE:
            return f"{left} CROSS JOIN {right}"
        return f"{left} {_JOINS[rows.kind]} {right} ON {self._text(rows.condition)}"

    def _sorted(self, sort: Sort, items: Iterable[tuple[Column, Expr]]) -> str:
        keys = ", ".join(f"{self._text(key.value)} {key.direction}" for key in sort.keys)
        return (
            f"SELECT {self._items(items)} FROM {self._table(sort.input)}"
            + f" ORDER BY {keys}" * bool(keys)
            + f" LIMIT {sort.limit}" * (sort.limit is not None)
            + f" OFFSET {sort.offset}" * (sort.offset > 0)
        )

    def _groups(self, aggregate: Aggregate) -> str:
        def listed(keys: Iterable[Column]) -> str:
            return ", ".join(map(self._names.of, keys))

        if aggregate.sets:
            sets = ", ".join(f"({listed(keys)})" for keys in aggregate.sets)
            return f" GROUP BY GROUPING SETS ({sets})"
        return f" GROUP BY {listed(aggregate.keys)}" * bool(aggregate.keys)

    def _union(self, union: Union) -> str:
        def branch(rows: Relation, writer: _Writer, columns: Iterable[Column]) -> str:
            items = writer._items(zip(columns, rows.columns, strict=True))
            return f"SELECT {items} FROM {writer._table(rows)}"

        if (work := union.work_table) is None:
            return " UNION ALL ".join(branch(it, self, union.columns) for it in union.branches)
        first = branch(union.branches[0], self, union.columns)
        inner = _Writer(self._names, self._shared)
        last = branch(union.branches[1], inner, union.columns)
        ctes = f"WITH {'RECURSIVE ' * inner._is_recursive}{', '.join(inner._ctes)}"
        names = ", ".join(text for _, text in work.fields)
        operator = "UNION" if union.distinct else "UNION ALL"
        self._is_recursive = True
        self._ctes.append(f"{work.text}({names}) AS ({first} {operator} ({ctes} {last}))")
        fields = zip(work.fields, union.columns, strict=True)
        listed = ", ".join(f"{text} AS {self._names.of(out)}" for (_, text), out in fields)
        return f"SELECT {listed} FROM {work.text}"

    def _text(self, value: Expr) -> str:
        if isinstance(value, Column):
            return self._names.of(value)
        if isinstance(value, Subquery):
            [column] = value.relation.columns
            return f"(SELECT {self._names.of(column)} FROM {self._table(value.relation)})"
        return value.template.format(*map(self._text, value.args))
