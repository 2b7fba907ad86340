"""Which calls in a syntax tree of DuckDB take text, and which return it."""

from __future__ import annotations

import re
from collections import defaultdict
from functools import cache
from typing import Final, NamedTuple

from laminar.io.read.where.sql import Engine

_JOINS_TEXT: Final = frozenset(
    ("||", "concat", "concat_ws", "string_agg", "listagg", "group_concat")
)
"""The functions that convert arguments of any type to text."""

_TEXT_MACROS: Final = frozenset(("split_part", "array_to_string"))
"""DuckDB's catalog has no types for macros."""

_LIKE_TEXT: Final = re.compile(r"VARCHAR|BLOB|BIT|JSON|.*\[\]")
"""The types to which DuckDB converts no number, date or boolean."""

_PLACEHOLDERS: Final = {
    "format": (re.compile(r"\{\{|\{(\d*)([^{}]*)\}"), re.compile(r"(:(.?[<>^])?([1-9]\d*)?s?)?")),
    "printf": (re.compile(r"%%|%(\d+(?=\$))?([^a-zA-Z]*[a-zA-Z])"), re.compile(r".*s")),
}
"""The pattern of a placeholder, with its position and format, and the formats that suit text."""


class _Catalog(NamedTuple):
    text_parameters: frozenset[tuple[str, int]]
    text_results: frozenset[str]


def takes_text(function: str, position: int) -> bool:
    """Whether the argument at ``position`` is converted to text, or must be text."""
    if function in _JOINS_TEXT or function == "contains":
        return True
    if function == "split_part":
        return position == 0
    return (function, position) in _catalog().text_parameters


def returns_text(function: str) -> bool:
    """Whether ``function`` returns text, unless it is given a list or bytes."""
    return function in _JOINS_TEXT | _TEXT_MACROS or function in _catalog().text_results


def formatted_as_text(function: str, template: str) -> set[int]:
    """The positions of the arguments that ``format`` or ``printf`` inserts as text."""
    placeholder, text_format = _PLACEHOLDERS[function]
    matches = [match for match in placeholder.finditer(template) if match[2] is not None]
    shift = 1 if function == "format" else 0  # format counts from 0, and printf from 1
    positions = set()
    for position, match in enumerate(matches, 1):
        if text_format.fullmatch(match[2]):
            positions.add(int(match[1]) + shift if match[1] else position)
    return positions


@cache
def _catalog() -> _Catalog:
    parameters: dict[tuple[str, int], set[str]] = defaultdict(set)
    results: dict[str, set[str]] = defaultdict(set)
    for function, result, *kinds in Engine().signatures():
        results[function].add(result)
        for position, kind in enumerate(kinds):
            parameters[function, position].add(kind)
    return _Catalog(
        frozenset(place for place, kinds in parameters.items() if _mean_text(kinds)),
        frozenset(function for function, kinds in results.items() if _mean_text(kinds)),
    )


def _mean_text(kinds: set[str]) -> bool:
    return "VARCHAR" in kinds and all(map(_LIKE_TEXT.fullmatch, kinds))
