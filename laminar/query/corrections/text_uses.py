"""Finds the dirty columns that a query uses as text.

A *dirty* column has numbers, dates or booleans in the files that are read, and text in skipped
files; see :mod:`laminar.io.read.dirty_columns`. As numbers, ``1.10`` equals ``1.1``. So if its
values meet other text or a string function, the query is planned again with that column as text.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from typing import Final, TypeAlias

import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.nested_types import any_type
from laminar.io.conversion.exact import is_number
from laminar.io.nested import is_text, storage
from laminar.io.read.dirty_columns import spells_number
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr, Subquery, case_results
from laminar.query.corrections.faults import UncheckedError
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


class UsedAsTextError(Exception):
    """Tells the planner that these dirty ``columns`` must be text."""

    def __init__(self, columns: frozenset[InputColumn]) -> None:
        super().__init__(columns)
        self.columns = columns


def check_text_uses(root: rel.Relation, catalog: Catalog) -> None:
    """Raise :class:`UsedAsTextError` if the bound query uses a dirty column as text."""
    if not catalog.dirty_columns:
        return
    finder = _Finder(catalog)
    used: set[Column] = set()
    numbers: set[Column] = set()
    required: set[Column] = set()
    for relation in rel.walk(root):
        for value in _expressions_of(relation):
            for node in value.walk():
                used.update(finder.used_as_text(node))
                numbers.update(finder.beside(node, finder.is_number))
                required.update(finder.beside(node, finder.is_word))
        for _, call in relation.calls if isinstance(relation, rel.Window) else ():
            if call.name in ("lag", "lead"):  # the default follows the value and the offset
                used.update(finder.beside_text(call.args[::2]))
    used_names, number_names, required_names = (
        frozenset(catalog.dirty_columns[column] for column in columns)
        for columns in (used, numbers, required)
    )
    # DataFusion casts text to the type of a number beside it, which fails for '0.5' > 0.
    if texts := used_names - (number_names - required_names):
        raise UsedAsTextError(texts)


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

    def used_as_text(self, node: Expr) -> Iterator[Column]:
        """The dirty columns that ``node`` itself takes as text."""
        if node.op in _FIRST_IS_TEXT or node.op in _ALL_ARE_TEXT:
            for operand in node.args if node.op in _ALL_ARE_TEXT else node.args[:1]:
                yield from self._sources(operand)
        elif node.op == "string_agg":
            for operand in _first_argument(node):
                yield from self._sources(operand)
        elif node.op in CASTS:
            sources = self._sources(node.args[0])
            yield from (column for column in sources if self._casts_text(node, column))
        elif isinstance(node, Subquery):
            for pair in zip(node.args, node.relation.columns, strict=False):
                yield from self.beside_text(pair)
        elif node.op == "CASE":
            yield from self.beside_text(case_results(node))
        elif node.op in _EQUALITIES or node.op in _CHOICES:
            yield from self.beside_text(node.args)
        elif node.op in _ORDERINGS:  # amount > '5' compares numbers
            yield from self.beside_text([arg for arg in node.args if not arg.is_constant])

    def beside(self, node: Expr, is_wanted: Callable[[Expr], bool]) -> frozenset[Column]:
        """The dirty columns that ``node`` compares or mixes with a value that ``is_wanted``."""
        if node.op not in {*_EQUALITIES, *_ORDERINGS, *_CHOICES, "CASE"}:
            return frozenset()
        values = case_results(node) if node.op == "CASE" else node.args
        columns = frozenset[Column]().union(*map(self._sources, values))
        peers = (peer for peer in values if not self._sources(peer))
        return columns if columns and any(map(is_wanted, peers)) else frozenset()

    def is_number(self, value: Expr) -> bool:
        """Whether ``value`` is a number."""
        return is_number(self._type_of(value))

    def is_word(self, value: Expr) -> bool:
        """Whether ``value`` is a string that cannot spell a number."""
        is_string = value.is_constant and self._has_text(value)
        return is_string and not spells_number(self._catalog.constant_text(value))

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
        return frozenset().union(*map(self._sources, origins))

    def _casts_text(self, cast: Expr, column: Column) -> bool:
        """Whether ``cast`` gives text, or reads a date such as 20260105."""
        target, source = self._type_of(cast), self._type_of(column)
        return is_text(target) or (pat.is_date(target) and pat.is_integer(source))

    def beside_text(self, peers: Sequence[Expr]) -> Iterator[Column]:
        """The dirty columns among ``peers``, if another peer is text."""
        columns = frozenset().union(*map(self._sources, peers))
        texts = [peer for peer in peers if self._has_text(peer)] if columns else []
        for column in columns:
            is_time = pat.is_temporal(self._type_of(column))
            if any(not (is_time and self._may_spell_time(text)) for text in texts):
                yield column

    def _has_text(self, value: Expr) -> bool:
        if self._has_samples and not value.is_constant:  # it may be text in the sample alone
            return False
        return any_type(self._type_of(value), lambda kind: is_text(storage(kind)))

    def _type_of(self, value: Expr) -> pa.DataType:
        try:
            return self._catalog.type_of(value)
        except UncheckedError:  # it may become valid once a column within it is text
            return pa.null()

    def _may_spell_time(self, text: Expr) -> bool:
        return any(map(str.isdigit, self._catalog.constant_text(text)))
