"""Finds the dirty columns that a query uses as text.

A *dirty* column has numbers, dates or booleans in the files that are read, and text in skipped
files; see :mod:`laminar.io.read.dirty_columns`. As numbers, ``1.10`` equals ``1.1``. So if its
values meet other text or a string function, the query is planned again with that column as text.
This module finds the uses in the algebra, and ``TextUses.texts`` decides, as it does for a filter.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cache, reduce
from operator import or_
from typing import Final, TypeAlias

import pyarrow.types as pat

from laminar.arrow.nested_types import any_type
from laminar.io.conversion.exact import is_number
from laminar.io.nested import is_text, storage
from laminar.io.read.dirty_columns import TextUses
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import (
    Column,
    Expr,
    Subquery,
    case_results,
    string_of,
)
from laminar.query.corrections.rules.scalars.casts import CASTS

InputColumn: TypeAlias = tuple[str, str]
"""The name of an input, and that of its column in lower case."""

_FIRST_IS_TEXT: Final = frozenset(
    """LIKE ILIKE SIMILARTO RLIKE TRIM SUBSTRING OVERLAY
    ascii bit_length btrim char_length character_length contains ends_with find_in_set initcap
    instr left len length levenshtein lower lpad ltrim md5 octet_length regexp_count regexp_extract
    regexp_like regexp_match regexp_replace repeat replace reverse right rpad rtrim sha256 split
    split_part starts_with string_to_array strpos substr substr_index substring_index
    translate upper""".split()  # noqa: SIM905
)
"""The operators whose first argument is text. Later ones may be counts or positions."""

_ALL_ARE_TEXT: Final = frozenset(("||", "~", "~*", "!~", "!~*", "POSITION", "concat", "concat_ws"))
_CHOICES: Final = frozenset(("UNION", "nullif", "coalesce", "ifnull", "nvl"))
"""The operators that return one of their arguments, which have a common type."""

_PASS_FIRST: Final = frozenset(
    ("any_value", "first_value", "last_value", "nth_value", "lag", "lead")
)
"""The functions that return values of their first argument, without comparing them."""

_EQUALITIES: Final = frozenset(
    {"=", "<>", "IS DISTINCT FROM", "IS NOT DISTINCT FROM", "IN", "ANYOP", "ALLOP"}
    | {"array_has", "array_contains", "array_position", "list_has", "list_contains"}
)
_ORDERINGS: Final = frozenset(("<", "<=", ">", ">="))
_COMPARING: Final = _EQUALITIES | _ORDERINGS | _CHOICES
"""The operators that convert their arguments to a common type."""


class UsedAsTextError(Exception):
    """Tells the planner that these dirty ``columns`` must be text."""

    def __init__(self, columns: frozenset[InputColumn]) -> None:
        super().__init__(columns)
        self.columns = columns


def check_text_uses(root: rel.Relation, catalog: Catalog) -> None:
    """Raise :class:`UsedAsTextError` if the bound query uses a dirty column as text."""
    if not catalog.dirty_columns:
        return
    finder, uses = _Finder(catalog), TextUses()
    for relation in rel.walk(root):
        for value in _expressions_of(relation):
            for node in value.walk():
                uses = reduce(or_, finder.uses_in(node), uses)
        for _, call in relation.calls if isinstance(relation, rel.Window) else ():
            if call.name in ("lag", "lead"):  # the default follows the value and the offset
                uses = reduce(or_, finder.beside_text(call.args[::2]), uses)
    dirty = catalog.dirty_columns
    kinds = {finder.name_of(column): catalog.type_or_null(column) for column in dirty}
    if texts := uses.texts(kinds, uses.names):
        columns = (dirty[column] for column in dirty if finder.name_of(column) in texts)
        raise UsedAsTextError(frozenset(columns))


def _expressions_of(relation: rel.Relation) -> list[Expr]:
    if isinstance(relation, rel.Union):
        return [column.origin for column in relation.outputs if isinstance(column.origin, Expr)]
    return relation.expressions


def _first_argument(call: Expr) -> Sequence[Expr]:
    """The operands of an aggregate or window call are its filter, its arguments and its keys."""
    return call.args[1:2]


class _Finder:
    """Applies the rules to the expressions of one query."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._sources = cache(self._find_sources)
        self._has_samples = any(table.is_sample for table in catalog.tables.values())

    def name_of(self, column: Column) -> str:
        """A name for a dirty column that is the same in all scans of its input."""
        return repr(self._catalog.dirty_columns[column])

    def uses_in(self, node: Expr) -> Iterator[TextUses]:
        """The uses of dirty columns by ``node`` itself."""
        if node.op in _ALL_ARE_TEXT:
            yield self._as_operands(self._sources_of(node.args))
        elif node.op in _FIRST_IS_TEXT:
            yield self._as_operands(self._sources_of(node.args[:1]))
        elif node.op == "string_agg":
            yield self._as_operands(self._sources_of(_first_argument(node)))
        elif node.op in CASTS:
            sources = self._sources(node.args[0])
            yield self._as_operands(column for column in sources if self._casts_text(node, column))
        elif isinstance(node, Subquery):
            for pair in zip(node.args, node.relation.columns, strict=False):
                yield from self.beside_text(pair)
        elif node.op in _COMPARING or node.op == "CASE":
            peers = case_results(node) if node.op == "CASE" else node.args
            yield from self.beside_text(peers, is_ordered=node.op in _ORDERINGS)
            others = (peer for peer in peers if not self._sources(peer))
            columns = self._sources_of(peers)
            if columns and any(is_number(self._catalog.type_or_null(peer)) for peer in others):
                yield TextUses(beside_numbers=frozenset(map(self.name_of, columns)))

    def beside_text(self, peers: Sequence[Expr], *, is_ordered: bool = False) -> Iterator[TextUses]:
        """The uses of the dirty columns among ``peers``, for each other peer that is text."""
        columns = self._sources_of(peers)
        for text in filter(self._has_text, peers) if columns else ():
            if not text.is_constant:
                yield self._as_operands(columns)
                continue
            string = string_of(text) or self._catalog.constant_text(text)  # which runs a query
            if not string and (is_ordered or string_of(text) is None):  # a null requires no type
                yield self._as_operands(() if is_ordered else columns)
                continue
            for column in columns:
                # DataFusion reads times in many forms, such as 20260105.
                is_time = pat.is_temporal(self._catalog.type_or_null(column)) and any(
                    map(str.isdigit, string)
                )
                names = frozenset([self.name_of(column)])
                yield TextUses.beside_string(
                    names, string, spells_time=is_time, is_ordered=is_ordered
                )

    def _as_operands(self, columns: Iterable[Column]) -> TextUses:
        return TextUses(operands=frozenset(map(self.name_of, columns)))

    def _sources_of(self, values: Sequence[Expr]) -> frozenset[Column]:
        return frozenset().union(*map(self._sources, values))

    def _find_sources(self, value: Expr) -> frozenset[Column]:
        """The dirty columns whose values ``value`` may have, unchanged."""
        origins: Sequence[Expr] = ()
        if isinstance(value, Column):
            if value in self._catalog.dirty_columns:
                return frozenset([value])
            origins = [value.origin] if isinstance(value.origin, Expr) else ()
        elif isinstance(value, Subquery):
            origins = value.relation.columns if value.kind == "scalar" else ()
        elif value.op == "CASE":
            origins = case_results(value)
        elif value.op in _CHOICES:
            origins = value.args
        elif value.op in _PASS_FIRST:
            origins = _first_argument(value)
        return self._sources_of(origins)

    def _casts_text(self, cast: Expr, column: Column) -> bool:
        """Whether ``cast`` gives text, or reads a date such as 20260105."""
        target, source = self._catalog.type_or_null(cast), self._catalog.type_or_null(column)
        return is_text(target) or (pat.is_date(target) and pat.is_integer(source))

    def _has_text(self, value: Expr) -> bool:
        if self._has_samples and not value.is_constant:  # it may be text in the sample alone
            return False
        return any_type(self._catalog.type_or_null(value), lambda kind: is_text(storage(kind)))
