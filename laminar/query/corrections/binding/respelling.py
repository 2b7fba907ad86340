"""Rewrites the syntax that DataFusion's parser accepts, but its older version in sqloxide does not.

::

    before: WITH c (SELECT …) SELECT … GROUP BY GROUPING SETS (a, b)
    after:  WITH c AS(SELECT …) SELECT … GROUP BY GROUPING SETS ((a), (b))
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

_TOKEN: Final = re.compile(
    r"""--[^\n]*|/\*.*?\*/|[eE]'(?:[^'\\]|\\.)*'|'[^']*'|(?:"[^"]*")+|`[^`]*`"""
    r"|(\$(?:[^\W\d]\w*)?\$).*?\1|\w+|\S",
    re.DOTALL,
)
"""Matches a comment, any kind of string or quoted name, a word, or a single character."""
_QUERY_STARTS: Final = ("select", "with", "values", "from", "(")


class _Item(NamedTuple):
    """A token, or an opening bracket with everything up to the closing one."""

    word: str
    start: int
    end: int
    inner: Sequence[_Item] = ()


class Respelled:
    """A text with the parentheses and keywords that the older parser requires."""

    def __init__(self, original: str) -> None:
        self._original = original
        self._insertions = sorted(_insertions_in(_items_of(original)))
        self.text = original
        for offset, addition in reversed(self._insertions):
            self.text = self.text[:offset] + addition + self.text[offset:]

    def original_column(self, line: int, column: int) -> int:
        """Translate a column of :attr:`text`, so that errors point at what the user wrote."""
        for offset, addition in self._insertions:
            is_in_line = self._original.count("\n", 0, offset) + 1 == line
            if is_in_line and offset - self._original.rfind("\n", 0, offset) < column:
                column -= len(addition)
        return column


def _items_of(text: str) -> list[_Item]:
    levels: list[list[_Item]] = [[]]
    for token in _TOKEN.finditer(text):
        word = token[0].lower()
        if word in (")", "]", "}") and len(levels) > 1:
            inner = levels.pop()
            levels[-1][-1] = levels[-1][-1]._replace(end=token.end(), inner=inner)
        elif not word.startswith(("--", "/*")):
            levels[-1].append(_Item(word, *token.span()))
            if word in ("(", "[", "{"):
                levels.append([])
    return levels[0]


def _insertions_in(outermost: Sequence[_Item]) -> Iterator[tuple[int, str]]:
    pending = [outermost]
    while pending:
        items = pending.pop()
        words = [item.word for item in items]
        for index, item in enumerate(items):
            pending.append(item.inner)
            if words[index : index + 3] == ["grouping", "sets", "("]:
                yield from _parentheses_of_sets(items[index + 2].inner)
            elif item.word == "with":
                is_recursive = words[index + 1 : index + 2] == ["recursive"]
                yield from _keywords_of_ctes(items[index + (2 if is_recursive else 1) :])


def _parentheses_of_sets(items: Sequence[_Item]) -> Iterator[tuple[int, str]]:
    for element in _split_at_commas(items):
        if element and [item.word for item in element] != ["("]:
            yield element[0].start, "("
            yield element[-1].end, ")"


def _keywords_of_ctes(items: Sequence[_Item]) -> Iterator[tuple[int, str]]:
    for cte in _split_at_commas(items):
        position = next((index for index, item in enumerate(cte) if _is_query(item)), None)
        if position is None:
            return
        if [item.word for item in cte[1:position]] in ([], ["("]):
            yield cte[position].start, " AS"
        if position < len(cte) - 1:  # the main query follows
            return


def _is_query(item: _Item) -> bool:
    return bool(item.inner) and item.inner[0].word in _QUERY_STARTS


def _split_at_commas(items: Sequence[_Item]) -> list[list[_Item]]:
    elements: list[list[_Item]] = [[]]
    for item in items:
        if item.word == ",":
            elements.append([])
        else:
            elements[-1].append(item)
    return elements
