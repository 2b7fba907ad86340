"""Finds the columns that a condition or query for DuckDB uses as text, from its syntax tree."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from datetime import date
from functools import lru_cache
from itertools import chain, permutations, product
from typing import Final, TypeAlias

from laminar.io.read.dirty_columns import TextUses
from laminar.io.read.where.sql import Engine, Node, SqlError, descendants
from laminar.io.read.where.string_functions import formatted_as_text, returns_text, takes_text

Term: TypeAlias = Node | str
"""An expression, or the name of an input column."""

_EQUALITIES: Final = re.compile(r"COMPARE_(EQUAL|NOTEQUAL|(NOT_)?(IN|DISTINCT_FROM))")
_LIST_SEARCHES: Final = re.compile(r"contains|(list|array)_(contains|has|position|indexof)")
"""The parser turns ``x IN [1, 2]`` into ``contains``."""

_PASS_FIRST: Final = re.compile(
    r"(any|first|last|nth)_value|first|last|arbitrary|mode|arg_?(min|max)(_null)?"
    r"|(min|max)_by"
)
"""The functions that return values of their first argument, without ordering them."""

_DATE: Final = re.compile(r"\s*(\d{4})\D(\d\d?)\D(\d\d?)(\s*$|[ T]\d\d?:\d)")
_TIME_OF_DAY: Final = re.compile(r"\s*([01]?\d|2[0-4]):[0-5]?\d(?!\d)")

_ARITHMETIC: Final = frozenset(
    (
        "+",
        "-",
        "*",
        "/",
        "//",
        "%",
        "abs",
        "round",
        "floor",
        "ceil",
        "sum",
        "avg",
        "count",
        "length",
    )
)
_NUMBER_TYPES: Final = re.compile(
    r"u?(tiny|small|big|huge)?int(eger|\d+)?|decimal|numeric|double|real|float\d?"
)
_TEXT_TYPES: Final = frozenset(("text", "varchar", "string", "char", "bpchar", "nvarchar"))


@lru_cache(maxsize=8)
def text_uses_in(where: str | None) -> TextUses:
    """The uses in a filter, by the names of its columns in lower case."""
    if where is None:
        return TextUses()
    try:
        tree = Engine().parse(where)
    except SqlError:  # the condition is in the dialect of polars, which converts no type
        return TextUses()
    spell_out_methods(tree)
    return TextSearch(_own_name).uses_below(tree)


def _own_name(node: Node) -> list[list[Term]]:
    return [[name.lower()] for name in node.get("column_names", ())[-1:]]


class TextSearch:
    """Follows values from the input columns to the places where they meet text.

    ``resolve`` takes a column reference, a star or a subquery. It returns, for each of the
    columns that this stands for, the terms that provide its values.
    """

    def __init__(self, resolve: Callable[[Node], Sequence[Sequence[Term]]]) -> None:
        self._resolve = resolve

    def uses_below(self, tree: Node) -> TextUses:
        """The uses in all expressions of ``tree``."""
        uses = TextUses()
        for node in descendants(tree):
            if operands := _text_operands(node):
                uses |= TextUses(operands=self._names(operands))
            elif _cast_target(node) == "date":  # DuckDB casts no number to a date
                uses |= TextUses(compared=self._names([node["child"]]))
            elif operands := _ordered(node):
                for string in filter(_is_string, operands):
                    uses |= _beside_string(self._names(operands), string, is_ordered=True)
            for peers in self._peer_groups(node):
                uses |= self.uses_among(peers)
        return uses

    def uses_among(self, peers: Sequence[Sequence[Term]]) -> TextUses:
        """The uses among values that are converted to a common type."""
        names = self._names(chain(*peers))
        if not names:
            return TextUses()
        own = [self._names(peer) for peer in peers]
        typed_like = [self._names(peer, is_for_type=True) for peer in peers]
        places = [place for place, columns in enumerate(typed_like) if columns]
        pairs = (product(own[left], typed_like[right]) for left, right in permutations(places, 2))
        uses = TextUses(pairs=frozenset(chain(*pairs)))
        for peer in peers:
            values = self._values(peer, is_for_type=True)
            computed = [value for value in values if not isinstance(value, str)]
            # A string takes the type of another value, as in coalesce(n, '0').
            are_constants = len(computed) == len(values) and all(map(_is_string_or_null, computed))
            strings = list(filter(_is_string, computed)) if are_constants else []
            if any(map(_is_number, computed)):
                uses |= TextUses(beside_numbers=names)
            if any(map(_computes_text, computed)):
                uses |= TextUses(operands=names)
            for string in strings:
                uses |= _beside_string(names, string, is_ordered=False)
        return uses

    def _peer_groups(self, node: Node) -> list[Sequence[Sequence[Term]]]:
        """The groups of values that ``node`` converts to a common type."""
        if node.get("subquery_type") == "ANY":
            if not _EQUALITIES.fullmatch(node["comparison_type"]):
                return []
            columns = zip(_fields(node["child"]), self._resolve(node), strict=False)
            return [[[value], terms] for value, terms in columns]
        if _is_list_search(node):
            items, value = _operands(node)
            return [_as_peers([value, *_operands(items)])]
        if _EQUALITIES.fullmatch(node["type"]):
            by_field = zip(*map(_fields, _operands(node)), strict=False)
            return list(map(_as_peers, by_field))
        return [_as_peers(_choices(node))]

    def _names(self, terms: Iterable[Term], *, is_for_type: bool = False) -> frozenset[str]:
        values = self._values(terms, is_for_type=is_for_type)
        return frozenset(value for value in values if isinstance(value, str))

    def _values(self, terms: Iterable[Term], *, is_for_type: bool) -> list[Term]:
        """The input columns and computed values that ``terms`` may return unchanged.

        ``min`` and ``max`` pass on only their type: as text, they would choose other values.
        """
        values: list[Term] = []
        pending, seen = list(terms), set()
        while pending:
            term = pending.pop()
            if isinstance(term, str):
                values.append(term)
            elif id(term) not in seen:  # an invalid alias may refer to itself
                seen.add(id(term))
                sources = self._sources(term)
                if is_for_type and _function(term) in ("min", "max"):
                    sources = _operands(term)[:1]
                pending += sources
                if not sources:
                    values.append(term)
        return values

    def _sources(self, node: Node) -> Sequence[Term]:
        if node["class"] in ("COLUMN_REF", "STAR") or node.get("subquery_type") == "SCALAR":
            return list(chain(*self._resolve(node)))
        return _choices(node)


def _as_peers(nodes: Iterable[Node]) -> Sequence[Sequence[Term]]:
    """A group in which each value has a single term."""
    return [[node] for node in nodes]


def _choices(node: Node) -> list[Node]:
    """The operands of which ``node`` returns one."""
    function = _function(node)
    if node["type"] == "CASE_EXPR":
        return [*(check["then_expr"] for check in node["case_checks"]), node["else_expr"]]
    if node["type"] == "OPERATOR_COALESCE" or function in ("nullif", "ifnull"):
        return _operands(node)
    if node["type"] in ("OPERATOR_TRY", "OPERATOR_UNPACK"):
        return _operands(node)
    if node["type"] == "COLLATE":
        return [node["child"]]
    if function == "if":
        return _operands(node)[1:]
    if function in ("lag", "lead"):  # the third operand is the default
        return _operands(node)[::2]
    if _PASS_FIRST.fullmatch(function):
        return _operands(node)[:1]
    if function == "unnest" and _starts_with_list(node):
        return _operands(_operands(node)[0])
    return []


def _ordered(node: Node) -> list[Node]:
    """The operands of ``<``, ``BETWEEN`` and the like."""
    if node.get("class") == "BETWEEN":
        return [node["input"], node["lower"], node["upper"]]
    return _operands(node) if node.get("class") == "COMPARISON" and "THAN" in node["type"] else []


def _function(node: Node) -> str:
    return str(node.get("function_name", "")).lower()


def spell_out_methods(tree: Node) -> None:
    """Change each call such as ``code.trim()`` in ``tree`` into ``trim(code)``."""
    for call in descendants(tree):
        path = [part for part in (call.get("catalog"), call.get("schema")) if part]
        if "arguments" in call and path and path[-1].lower() not in ("main", "pg_catalog"):
            column = {"class": "COLUMN_REF", "type": "COLUMN_REF", "column_names": path}
            call["arguments"].insert(0, {"name": "", "expression": column})
            call.update(catalog="", schema="")


def _operands(node: Node) -> list[Node]:
    if "arguments" in node:
        return [argument["expression"] for argument in node["arguments"]]
    operands: list[Node] = node.get("children") or [node["left"], node["right"]]
    return operands


def _fields(node: Node) -> list[Node]:
    """The values of a row such as ``(a, b)``, or else ``node`` itself."""
    return _operands(node) if _function(node) == "row" else [node]


def _starts_with_list(call: Node) -> bool:
    return any(_function(first) == "list_value" for first in _operands(call)[:1])


def _is_list_search(node: Node) -> bool:
    if not _LIST_SEARCHES.fullmatch(_function(node)):
        return False
    return len(_operands(node)) == 2 and _starts_with_list(node)


def _text_operands(node: Node) -> list[Node]:
    """The operands that ``node`` takes as text."""
    if node["type"] == "ARRAY_SLICE":
        return _operands(node)[:1]
    if _cast_target(node) in _TEXT_TYPES:
        return [node["child"]]
    if "arguments" not in node or _is_list_search(node):
        return []
    function, operands = _function(node), _operands(node)
    if function in ("format", "printf") and any(map(_is_string, operands[:1])):
        positions = formatted_as_text(function, operands[0]["literal"].get("text", ""))
        return [operand for position, operand in enumerate(operands) if position in positions]
    return [operand for position, operand in enumerate(operands) if takes_text(function, position)]


def _cast_target(node: Node) -> str:
    return str(node.get("type_expr", {}).get("type_name", "")).lower()


def _computes_text(node: Node) -> bool:
    if _function(node) == "unnest" or node["type"] == "ARRAY_EXTRACT":
        return any("split" in _function(parts) for parts in _operands(node)[:1])
    if node["type"] == "ARRAY_SLICE" or ("arguments" in node and returns_text(_function(node))):
        return True
    return _cast_target(node) in _TEXT_TYPES


def _is_string(node: Node) -> bool:
    return bool(node.get("literal", {}).get("kind") == "STRING")


def _is_string_or_null(node: Node) -> bool:
    return _is_string(node) or node.get("literal", {}).get("kind") == "NULL_LITERAL"


def _is_number(node: Node) -> bool:
    if node.get("literal", {}).get("kind") in ("INTEGER", "NUMERIC"):
        return True
    return _function(node) in _ARITHMETIC or _NUMBER_TYPES.fullmatch(_cast_target(node)) is not None


def _beside_string(names: frozenset[str], string: Node, *, is_ordered: bool) -> TextUses:
    text = string["literal"].get("text", "")
    return TextUses.beside_string(
        names, text, spells_time=_spells_time(text), is_ordered=is_ordered
    )


def _spells_time(text: str) -> bool:
    """Whether ``text`` starts with a date or a time of day."""
    if (match := _DATE.match(text)) is None:
        return _TIME_OF_DAY.match(text) is not None
    try:
        date(*map(int, match.groups()[:3]))
    except ValueError:  # such as MySQL's 0000-00-00
        return False
    return True
