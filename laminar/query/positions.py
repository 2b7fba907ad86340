"""Finds the line and column that an error refers to; DataFusion reports them only for syntax.

The *subject* of an error is the name, literal or operator that its message mentions, such as ``v``
in "No field named v". The position is that of the subject among the tokens of the query.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

_TOKEN: Final = re.compile(
    r"""--[^\n]*|/\*.*?\*/|'(?:[^']|'')*'|"(?:[^"]|"")*"|\w+|<>|!=|<=|>=|\|\||::|\S""", re.DOTALL
)
"""Matches a comment, a string, a quoted name, a word or an operator."""

_NAME: Final = r'(?:(?:"(?:[^"]|"")*"|[^\s."]+)\.)*("(?:[^"]|"")*"|[^\s."]+)'
"""Matches a name that may be qualified, and captures its last part."""

_SUBJECT_PATTERNS: Final = (
    rf"No field named {_NAME}",
    rf"(?:no column named|no table named|ambiguous name) {_NAME}",
    rf"unqualified field {_NAME}",
    r"table '(?:[^'.]*\.[^'.]*\.)?(.*)' not found",
    r'column "(?:[^"]*\.)?([^"]*)" must appear',
    r"(?:call to|[Ff]unction|argument types) '(\w+)",
    r"Cannot cast string ('.*') to",
    r"(?:expression|operation) .*? (<>|!=|<=|>=|\|\||[-+*/%<>=]|AND|OR) ",
    r"in (I?LIKE|CASE)\b",
    r"(UNION|INTERSECT|EXCEPT)\b",
    r"SQL type (\w+)",
)
_SIMILAR_OPERATOR: Final = {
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
_TOKENS_TRIED_MAX: Final = 20
_POSITIONS_LISTED_MAX: Final = 3


def with_position(query: str, reason: str, planning_error_of: Callable[[str], str]) -> str:
    """Prefix ``reason`` with its line and column in ``query``, if they can be found.

    ``planning_error_of`` plans a variant of the query, and returns the reason why that fails.
    """
    if stated := re.search(r" at Line: (\d+), Column: (\d+)", reason):
        return f"line {stated[1]}, column {stated[2]}: {reason.replace(stated[0], '')}"
    if "found: EOF" in reason:
        return f"{_format_position(query, len(query.rstrip()))}: {reason}"
    candidates = _candidate_tokens(query, reason)
    if not candidates:
        return reason
    if len(candidates) > 1:
        for token in candidates[:_TOKENS_TRIED_MAX]:
            if _causes_error(query, token, reason, planning_error_of):
                return f"{_format_position(query, token.start())}: {reason}"
    listed = candidates[:_POSITIONS_LISTED_MAX]
    positions = " or ".join(_format_position(query, token.start()) for token in listed)
    if len(candidates) > len(listed):
        positions += " or later"
    return f"{positions}: {reason}"


def _candidate_tokens(query: str, reason: str) -> list[re.Match[str]]:
    """The tokens of the query that the error may refer to."""
    subject = _subject_of(reason)
    spellings = [subject]
    if "non-boolean predicate" in reason:
        spellings = ["where", "having", "on"]
    tokens = [token for token in _TOKEN.finditer(query) if _normalize_token(token[0]) in spellings]
    if f'named "{subject}"' in reason.lower():  # a name that is not lowercase must be quoted
        quoted = [token for token in tokens if token[0] in reason and token[0].startswith('"')]
        return quoted or tokens
    return tokens


def _causes_error(
    query: str, token: re.Match[str], reason: str, planning_error_of: Callable[[str], str]
) -> bool:
    """Whether replacing ``token`` gives the same error, now about the replacement."""
    subject = _subject_of(reason)
    replacement = _SIMILAR_OPERATOR.get(subject.upper(), _UNKNOWN_NAME)
    new_reason = planning_error_of(f"{query[: token.start()]} {replacement} {query[token.end() :]}")
    if _subject_of(new_reason) != replacement.lower():
        return False
    return _normalize_reason(new_reason, replacement) == _normalize_reason(reason, subject)


def _subject_of(reason: str) -> str:
    """The normalized token that an error mentions, or empty text."""
    for pattern in _SUBJECT_PATTERNS:
        if match := re.search(pattern, reason):
            return _normalize_token(match[1])
    return ""


def _normalize_reason(reason: str, subject: str) -> str:
    """Remove the subject from an error, and the suggestions that depend on the subject."""
    text = re.sub(r"Did you mean .*?\?|Column names are case sensitive.*", "", reason).lower()
    text = text.replace('"', "").replace(subject.lower(), "", 1)
    return "".join(text.split())


def _normalize_token(token: str) -> str:
    if token.startswith('"'):
        token = token[1:-1].replace('""', '"')
    if token == "<>":
        return "!="
    return token.lower()


def _format_position(query: str, offset: int) -> str:
    lines = query[:offset].split("\n")
    return f"line {len(lines)}, column {len(lines[-1]) + 1}"
