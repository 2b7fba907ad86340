"""What is known about the rows of a subquery when it runs on one partition. Pure.

Each scan of a partitioned input is a *source*. Its rows have a key, which determines their
partition. A relation without sources is *complete*: every partition computes all its rows. One with
a single source is partitioned: the partitions together compute each row once. Two sources merge
when their whole keys are equated; until then, the rows that pair different partitions are missing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import reduce
from itertools import chain, takewhile
from typing import Any, NamedTuple, TypeAlias

import pyarrow as pa

from laminar.compute.map_sql.syntax import arguments
from laminar.io.read.where.sql import Node

_SELECTORS = frozenset(
    {"min", "max", "first", "last", "any_value", "mode", "arg_min", "arg_max", "min_by", "max_by"}
    | {"lag", "lead", "first_value", "last_value", "nth_value"}
)
"""Functions that return one of the values of their first argument."""


class Source(NamedTuple):
    """One scan of a partitioned input."""

    number: int
    name: str
    width: int
    """The number of key columns."""

    @property
    def keys(self) -> list[tuple[Source, int]]:
        """The key columns of this source, in the form of :attr:`Column.keys`."""
        return [(self, part) for part in range(self.width)]


class Origin(NamedTuple):
    """The input column whose values a column has."""

    input: str
    position: int
    kind: Any
    is_only_source: bool = True
    """False if some values are those of another column of the same type."""


@dataclass(frozen=True, slots=True, eq=False)
class Column:
    """A column of a relation. Names are in lower case."""

    name: str | None = ""
    """None stands for any number of columns whose names are unknown."""
    table: str = ""
    keys: frozenset[tuple[Source, int]] = frozenset()
    """The key columns that it equals, by source and position in the key."""
    padded: frozenset[tuple[object, bool]] = frozenset()
    """The joins, with a side of each, that may replace it with null in any partition."""
    origin: Origin | None = None
    hidden: bool = False
    """Whether USING has merged it with another column, so that only a qualified name finds it."""


Equality: TypeAlias = tuple[Column, Column, bool]
"""Two columns, and whether null equals null."""


@dataclass(frozen=True, slots=True)
class Relation:
    """The result of a query or of an item of its FROM clause."""

    columns: tuple[Column, ...] = (Column(None),)
    sources: frozenset[Source] = frozenset()
    ordered: bool = False
    """Whether the relation's rows were sorted in each partition."""

    def groups_by_key(self, columns: Iterable[Column]) -> bool:
        """Whether rows that agree in ``columns`` are in the same partition."""
        keys = set(chain.from_iterable(column.keys for column in columns if not column.padded))
        return all(keys.issuperset(source.keys) for source in self.sources)

    def merged(self, old: Source, new: Source) -> Relation:
        """With ``new`` in place of ``old``; complete if ``new`` belongs to an outer query."""
        columns = []
        for column in self.columns:
            keys = {(new if source == old else source, part) for source, part in column.keys}
            columns.append(replace(column, keys=frozenset(keys)))
        return replace(self, columns=tuple(columns), sources=self.sources - {old})

    def filtered(self, equalities: Sequence[Equality]) -> Relation:
        """The rows that satisfy ``equalities``, which may involve columns of outer queries."""
        equated: dict[Column, Column] = {}
        for first, second, _ in equalities:
            equated |= {first: first, second: second}
        for _ in equalities:  # enough passes for the longest chain
            for first, second, null_safe in equalities:
                left, right = equated[first], equated[second]
                if not (null_safe and (left.padded or right.padded)):
                    equated[first], equated[second] = _equated(left, right), _equated(right, left)
        columns = [equated.get(column, column) for column in self.columns]
        # The columns of outer queries take part only while the sources are merged.
        result = replace(self, columns=(*columns, *equated.values()))
        while mergeable := list(filter(result.linked, result.sources)):
            latest = max(mergeable)
            result = result.merged(latest, max(result.linked(latest)))
        return replace(result, columns=result.columns[: len(columns)])

    def linked(self, source: Source) -> set[Source]:
        """The other sources whose key equals that of ``source`` in every row."""
        exact = [column.keys for column in self.columns if not column.padded]
        by_part = []
        for part in range(source.width):
            equal_keys = chain.from_iterable(keys for keys in exact if (source, part) in keys)
            by_part.append({owner for owner, position in equal_keys if position == part})
        return set.intersection(*by_part) - {source}


@dataclass(frozen=True, slots=True)
class Scope:
    """The names that an expression can refer to."""

    columns: Sequence[Column] = ()
    parent: Scope | None = None
    aliases: Mapping[str, Node | None] = field(default_factory=dict)
    """The aliased expressions of the SELECT list; None if several have the alias."""
    outputs: Sequence[Column] = ()
    """The output columns, in clauses where they may take precedence over ``columns``."""

    def value(self, node: Node) -> Column:
        """What is known about the value of an expression."""
        if node["class"] == "COLUMN_REF":
            return self._find([name.lower() for name in node["column_names"]])
        if node["type"] == "OPERATOR_COALESCE":
            return reduce(coalesced, map(self.value, node["children"]))
        if node.get("function_name", "").lower() in _SELECTORS and not node["schema"]:
            # A third or a named argument may be a default value.
            names = [argument["name"] for argument in node["arguments"]]
            if names in ([""], ["", ""]):
                return Column(origin=self.value(arguments(node)[0]).origin)
        return Column()

    def equalities(self, condition: Node | None) -> list[Equality]:
        """The equalities that hold wherever ``condition`` is true."""
        if condition is None:
            return []
        kind = condition["type"]
        if kind == "CONJUNCTION_AND":
            return list(chain.from_iterable(map(self.equalities, condition["children"])))
        if kind == "OPERATOR_IS_NOT_NULL":
            column = self.value(condition["children"][0])
            return [(column, column, False)]
        if kind in ("COMPARE_EQUAL", "COMPARE_NOT_DISTINCT_FROM"):
            left, right = self.value(condition["left"]), self.value(condition["right"])
            return [(left, right, kind != "COMPARE_EQUAL")]
        return []

    def has(self, path: Sequence[str]) -> bool:
        """Whether a name may belong to this query, and not to an outer one."""
        first = path[0].lower()
        return any(
            column.name is None or first in (column.name, column.table) for column in self.columns
        )

    def visible(self, *qualifier: str) -> list[Column]:
        """The columns that a name or a star can refer to, after an optional table name."""
        if qualifier:
            return [column for column in self.columns if qualifier == (column.table,)]
        return [column for column in self.columns if not column.hidden]

    def _find(self, path: Sequence[str]) -> Column:
        *qualifier, name = path[1:] if len(path) == 3 and path[0] == "main" else path
        visible = self.visible(*qualifier)
        found = next((column for column in visible if column.name == name), None)
        if found is not None:
            for output in self.outputs:
                is_rival = not qualifier and output.name == name
                if is_rival and not (found.keys <= output.keys and output.padded <= found.padded):
                    return Column()
            return found
        is_field = qualifier and any(column.name == path[0] for column in self.columns)
        if is_field or any(column.name is None for column in visible):
            return Column()
        if not qualifier and name in self.aliases:
            node = self.aliases[name]
            others = {alias: aliased for alias, aliased in self.aliases.items() if alias != name}
            return Column() if node is None else replace(self, aliases=others).value(node)
        return Column() if self.parent is None else self.parent._find(path)


def positional(columns: Iterable[Column]) -> list[Column]:
    """The leading columns, whose positions are known."""
    return list(takewhile(lambda column: column.name is not None, columns))


def padded(columns: Iterable[Column], join: object, side: bool = False) -> list[Column]:
    """``columns``, which are null where ``join`` finds no row on their side."""
    return [replace(column, padded=column.padded | {(join, side)}) for column in columns]


def coalesced(left: Column, right: Column) -> Column:
    """The first of two columns that is not null."""
    either = left.padded ^ right.padded
    # A full join never pads both of its sides.
    opposite = len(either) == 2 and len({join for join, _ in either}) == 1
    opposite = opposite and len(left.padded) == len(right.padded)
    exact = opposite or not (left.padded and right.padded)
    pads = left.padded & right.padded if exact else left.padded | right.padded
    return Column(left.name, "", left.keys & right.keys, pads, common_origin(left, right))


def common_origin(left: Column, right: Column) -> Origin | None:
    """The origin of a column that has values of both."""
    if left.origin is None or right.origin is None or left.origin.kind != right.origin.kind:
        return None
    if left.origin == right.origin:
        return left.origin
    has_categories = getattr(left.origin.kind, "ordered", False)
    return None if has_categories else left.origin._replace(is_only_source=False)


def comparable(left: Column, right: Column) -> bool:
    """Whether two columns are compared without a cast that could make different values equal."""
    if left.origin is None or right.origin is None:
        return False
    kinds = left.origin.kind, right.origin.kind
    return bool(kinds[0] == kinds[1]) or all(map(pa.types.is_integer, kinds))


def _equated(column: Column, equal: Column) -> Column:
    # The planner has checked that the key columns of all inputs are compared exactly.
    parts, exact = {part for _, part in column.keys}, comparable(column, equal)
    keys = column.keys | {(source, part) for source, part in equal.keys if exact or part in parts}
    return replace(column, keys=keys, padded=frozenset())
