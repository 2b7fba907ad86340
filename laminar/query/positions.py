"""Finds the place in a query that an error refers to; DataFusion reports it only for syntax."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from laminar.errors import QueryError

_TOKEN: Final = re.compile(
    r"""--[^\n]*|/\*.*?\*/|'(?:[^']|'')*'|"(?:[^"]|"")*"|\w+|<>|!=|<=|>=|\|\||::|\S""", re.DOTALL
)
_NAME: Final = r'(?:(?:"(?:[^"]|"")*"|[^\s."]+)\.)*("(?:[^"]|"")*"|[^\s."]+)'
_SUBJECTS: Final = tuple(
    map(
        re.compile,
        (
            rf"No field named {_NAME}",
            rf"(?:no column named|no table named|ambiguous name) {_NAME}",
            rf"unqualified field {_NAME}",
            r"table '(?:[^'.]*\.[^'.]*\.)?(.*)' not found",
            r'column "(?:[^"]*\.)?([^"]*)" must appear',
            r"(?:call to|[Ff]unction|argument types) '(\w+)",
            r"Cannot cast string ('.*') to",
            r"(?:expression|operation) .*? (<>|!=|<=|>=|\|\||[-+*/%<>=]|AND|OR) ",
            r"in (I?LIKE|CASE)\b",
            r"\b(IN) list|(UNION|INTERSECT|EXCEPT)\b",
            r"SQL type (\w+)",
        ),
    )
)
_OTHER_OPERATOR: Final = {
    "+": "-",
    "-": "+",
    "*": "/",
    "/": "*",
    "%": "*",
    "AND": "OR",
    "OR": "AND",
    "<": "<=",
    "<=": "<",
    ">": ">=",
    ">=": ">",
    "=": "!=",
    "!=": "=",
}
_UNKNOWN_NAME: Final = "zzzzzzzzzzzz"
_TRIED_MAX: Final = 20
_LISTED_MAX: Final = 3


def with_position(query: str, reason: str, reason_for: Callable[[str], str]) -> str:
    """``reason`` after its line and column. ``reason_for`` plans a query and returns its error.

    If the subject of the error occurs several times, each occurrence is changed in turn: the error
    follows the one that causes it.
    """
    if stated := re.search(r" at Line: (\d+), Column: (\d+)", reason):
        return f"line {stated[1]}, column {stated[2]}: {reason.replace(stated[0], '')}"
    if "found: EOF" in reason:
        return f"{_place(query, len(query.rstrip()))}: {reason}"
    subject = _subject(reason)
    spellings = ("where", "having", "on") if "non-boolean predicate" in reason else (subject,)
    found = [it for it in _TOKEN.finditer(query) if _unquoted(it[0]) in spellings]
    if f'named "{subject}"' in reason.lower():  # a name that is not lowercase must be quoted
        found = [it for it in found if it[0] in reason and it[0].startswith('"')] or found
    if len(found) > 1:
        other = _OTHER_OPERATOR.get(subject.upper(), _UNKNOWN_NAME)
        for token in found[:_TRIED_MAX]:
            changed = reason_for(f"{query[: token.start()]} {other} {query[token.end() :]}")
            if _subject(changed) == other.lower() and _normalized_reason(
                changed, other
            ) == _normalized_reason(reason, subject):
                found = [token]
                break
    places = " or ".join(_place(query, token.start()) for token in found[:_LISTED_MAX])
    return f"{places}{' or later' * (len(found) > _LISTED_MAX)}: {reason}" if found else reason


def check_supported(query: str) -> None:
    """Raise :class:`~laminar.errors.QueryError` for ``EXPLAIN``, whose plan has no stages."""
    words = (token[0] for token in _TOKEN.finditer(query) if not token[0].startswith(("--", "/*")))
    if next(words, "").lower() == "explain":
        raise QueryError("invalid query: use --explain, or explain=True, instead of EXPLAIN")


def _subject(reason: str) -> str:
    match = next(filter(None, (pattern.search(reason) for pattern in _SUBJECTS)), None)
    return _unquoted(next(filter(None, match.groups()), "")) if match else ""


def _normalized_reason(reason: str, subject: str) -> str:
    """An error without its subject, and without the suggestions that depend on it."""
    text = re.sub(r"Did you mean .*?\?|Column names are case sensitive.*", "", reason).lower()
    return "".join(text.replace('"', "").replace(subject.lower(), "", 1).split())


def _unquoted(token: str) -> str:
    text = token[1:-1].replace('""', '"') if token.startswith('"') else token
    return "!=" if text == "<>" else text.lower()


def _place(query: str, offset: int) -> str:
    before = query[:offset].split("\n")
    return f"line {len(before)}, column {len(before[-1]) + 1}"
