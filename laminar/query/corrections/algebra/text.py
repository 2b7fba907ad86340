"""Writes a plan as SQL, which is the last step of a correction.

Each operator becomes a CTE, except that filters and joins become clauses of the operator above
them. Without its quotes, the text for ``SELECT k FROM t WHERE v > 0`` looks like this::

    WITH step AS (SELECT k AS k, v AS v FROM t)
    SELECT k AS k#2 FROM step WHERE (v > 0)

The plan must be decorrelated: the only subqueries that can be written are uncorrelated scalar ones.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final, TypeAlias

from laminar.query.corrections.algebra.expressions import TRUE, Column, Expr, Subquery, leaf, quoted
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    CallOperator,
    Filter,
    Join,
    Project,
    Relation,
    Sort,
    Source,
    Union,
    passthrough_items,
)
from laminar.query.script import shared_name

_Item: TypeAlias = tuple[Column, Expr]
"""An item of a select list: the output column and its value."""

_JOIN_KEYWORDS: Final = {
    "inner": "JOIN",
    "left": "LEFT JOIN",
    "right": "RIGHT JOIN",
    "full": "FULL JOIN",
    "semi": "LEFT SEMI JOIN",
    "anti": "LEFT ANTI JOIN",
}


def write_queries(root: Relation, shared: Sequence[Relation]) -> list[str]:
    """Write a query for each shared relation, and a last one for ``root``.

    Each query reads the results of the queries before it as tables.
    """
    names = _UniqueNames()
    texts = []
    for index, relation in enumerate([*shared, root]):
        writer = _QueryWriter(names, shared[:index])
        texts.append(writer.write(relation))
    return texts


class _UniqueNames:
    """Assigns quoted identifiers to columns and CTEs: ``"price"``, then ``"price#2"``, and so on.

    Columns keep their names where they can, because the descriptions of stages show them.
    """

    def __init__(self) -> None:
        self._column_names: dict[Column, str] = {}
        self._use_counts: Counter[str] = Counter()

    def allocate(self, preferred: str) -> str:
        # DataFusion parses some names again, and would take a dot for a qualifier.
        name = re.sub(r"\W", "_", preferred.lower())
        name = name.lstrip("_") or "value"
        self._use_counts[name] += 1
        if self._use_counts[name] == 1:
            return quoted(name)
        return quoted(f"{name}#{self._use_counts[name]}")

    def of(self, column: Column) -> str:
        if column not in self._column_names:
            self._column_names[column] = self.allocate(column.name)
        return self._column_names[column]


class _QueryWriter:
    """Writes one query, and collects its CTEs on the way."""

    def __init__(self, names: _UniqueNames, shared: Sequence[Relation]) -> None:
        self._names = names
        self._shared = shared
        self._table_names: dict[Relation, str] = {}
        """The relations that ``FROM`` can already name: shared results, and the CTEs so far."""
        for index, relation in enumerate(shared):
            self._table_names[relation] = quoted(shared_name(index))
        self._ctes: list[str] = []
        self._has_recursive_cte = False

    def write(self, root: Relation) -> str:
        body = self._select(root)
        if not self._ctes:
            return body
        with_clause = self._with_clause(separator=",\n")
        return f"{with_clause}\n{body}"

    def _with_clause(self, separator: str) -> str:
        keyword = "WITH RECURSIVE" if self._has_recursive_cte else "WITH"
        return f"{keyword} {separator.join(self._ctes)}"

    def _table_name(self, relation: Relation) -> str:
        """Return the name by which ``FROM`` reads a relation, and define its CTE on first use."""
        if relation not in self._table_names:
            body = self._select(relation)
            name = self._names.allocate("step")
            self._table_names[relation] = name
            self._ctes.append(f"{name} AS ({body})")
        return self._table_names[relation]

    def _select(self, relation: Relation) -> str:
        """Write the query that computes a relation from the CTEs of its inputs."""
        if isinstance(relation, Source):
            return self._source(relation)
        if isinstance(relation, Union):
            if relation.work_table is not None:
                return self._recursive_union(relation, relation.work_table)
            branches = [self._union_branch(branch, relation) for branch in relation.branches]
            return " UNION ALL ".join(branches)
        if isinstance(relation, CallOperator):
            select_list = self._select_list(_call_items(relation))
            group_by = self._group_by(relation)
            return f"SELECT {select_list}{self._from_and_where(relation.input)}{group_by}"

        items: Sequence[_Item]
        if isinstance(relation, Project):
            items = relation.items
            rows = relation.input
        else:
            items = passthrough_items(relation.columns)
            rows = relation
        if all(isinstance(value, Column) for _, value in items):
            # DataFusion drops the ORDER BY of a CTE, so the last one must be in the query itself.
            items, rows = self._inline_renames(items, rows)
            if isinstance(rows, Sort) and rows not in self._table_names:
                return self._sort(rows, items)
        return f"SELECT {self._select_list(items)}{self._from_and_where(rows)}"

    def _inline_renames(
        self, items: Sequence[_Item], rows: Relation
    ) -> tuple[Sequence[_Item], Relation]:
        """Make a list of plain columns read from below any projections that only rename."""
        while isinstance(rows, Project) and rows not in self._table_names and rows.only_renames:
            input_columns: dict[Expr, Expr] = dict(rows.items)
            items = [(column, input_columns[value]) for column, value in items]
            rows = rows.input
        return items, rows

    def _source(self, source: Source) -> str:
        items = [(column, leaf("FIELD", text)) for column, text in source.fields]
        select = f"SELECT {self._select_list(items)}"
        if source.text:
            select += f" FROM {source.text}"
        return select

    def _select_list(self, items: Iterable[_Item]) -> str:
        texts = []
        for column, value in items:
            text = self._expression(value)
            if column != value:
                text += f" AS {self._names.of(column)}"
            texts.append(text)
        return ", ".join(texts) or "TRUE"  # a relation can have rows but no columns

    def _from_and_where(self, rows: Relation) -> str:
        # Joins stay directly below their filter, where DataFusion looks for their keys.
        if isinstance(rows, Filter) and rows not in self._table_names:
            return f" FROM {self._join_chain(rows.input)} WHERE {self._expression(rows.condition)}"
        return f" FROM {self._join_chain(rows)}"

    def _join_chain(self, rows: Relation) -> str:
        """Write left-deep joins as ``a JOIN b … JOIN c …``, and any other relation by name."""
        if not isinstance(rows, Join) or rows in self._table_names:
            return self._table_name(rows)
        left = self._join_chain(rows.left)
        right = self._table_name(rows.right)
        if rows.kind == "inner" and rows.condition == TRUE:
            return f"{left} CROSS JOIN {right}"
        return f"{left} {_JOIN_KEYWORDS[rows.kind]} {right} ON {self._expression(rows.condition)}"

    def _sort(self, sort: Sort, items: Iterable[_Item]) -> str:
        keys = [f"{self._expression(key.value)} {key.direction}" for key in sort.keys]
        select = f"SELECT {self._select_list(items)} FROM {self._table_name(sort.input)}"
        if keys:
            select += " ORDER BY " + ", ".join(keys)
        if sort.limit is not None:
            select += f" LIMIT {sort.limit}"
        if sort.offset > 0:
            select += f" OFFSET {sort.offset}"
        return select

    def _group_by(self, operator: CallOperator) -> str:
        if not isinstance(operator, Aggregate):
            return ""
        if operator.sets:
            sets = ", ".join(f"({self._column_list(keys)})" for keys in operator.sets)
            return f" GROUP BY GROUPING SETS ({sets})"
        if operator.keys:
            return f" GROUP BY {self._column_list(operator.keys)}"
        return ""

    def _column_list(self, columns: Iterable[Column]) -> str:
        return ", ".join(map(self._names.of, columns))

    def _union_branch(self, branch: Relation, union: Union) -> str:
        items = zip(union.columns, branch.columns, strict=True)
        return f"SELECT {self._select_list(items)} FROM {self._table_name(branch)}"

    def _recursive_union(self, union: Union, work_table: Source) -> str:
        """Define a recursive CTE with the name of its work table, and select from it."""
        anchor = self._union_branch(union.branches[0], union)
        # The CTEs of the recursive term read the work table, so they are nested within that term.
        term_writer = _QueryWriter(self._names, self._shared)
        # A recursion that the enclosing query has defined must not be defined again.
        for relation, name in self._table_names.items():
            if isinstance(relation, Union) and relation.work_table is not None:
                term_writer._table_names[relation] = name
        term_select = term_writer._union_branch(union.branches[1], union)
        term_ctes = term_writer._with_clause(separator=", ")

        field_names = [name for _, name in work_table.fields]
        header = f"{work_table.text}({', '.join(field_names)})"
        operator = "UNION" if union.distinct else "UNION ALL"
        self._ctes.append(f"{header} AS ({anchor} {operator} ({term_ctes} {term_select}))")
        self._has_recursive_cte = True

        items = []
        for field_name, column in zip(field_names, union.columns, strict=True):
            items.append(f"{field_name} AS {self._names.of(column)}")
        return f"SELECT {', '.join(items)} FROM {work_table.text}"

    def _expression(self, value: Expr) -> str:
        if isinstance(value, Column):
            return self._names.of(value)
        if isinstance(value, Subquery):
            [column] = value.relation.columns
            return f"(SELECT {self._names.of(column)} FROM {self._table_name(value.relation)})"
        return value.template.format(*map(self._expression, value.args))


def _call_items(operator: CallOperator) -> list[_Item]:
    """Return the select list of an aggregation or window: its input columns and its calls."""
    calls = {column: call.expression for column, call in operator.calls}
    return [(column, calls.get(column, column)) for column in operator.columns]
