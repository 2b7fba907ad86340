"""Parsing of command-line arguments: encodings and column lists."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable

from laminar.errors import ConfigError

_QUOTED = re.compile(r'\s*"((?:[^"]|"")*)"\s*(,|$)')
_PLAIN = re.compile(r"([^,]*)(,|$)")


def utf8(word: str, option: str) -> str:
    """Reinterpret as UTF-8 an argument that Python decoded with the locale's encoding.

    Raises :class:`~laminar.errors.ConfigError` if it is not valid UTF-8.
    """
    try:
        return os.fsencode(word).decode("utf-8")
    except UnicodeDecodeError as error:
        raise ConfigError(f"{option} is not UTF-8 text: {os.fsencode(word)!r}") from error


def column_list(given: Iterable[str], option: str) -> tuple[str, ...]:
    """The columns in all values of a repeated ``option``; see :func:`columns`."""
    return tuple(column for text in given for column in columns(utf8(text, option), option))


def columns(text: str, option: str = "--by") -> list[str]:
    """Parse a column list as one CSV line; commas and spaces are preserved only in quotes.

    ``a, b`` are ``a`` and ``b``; ``"a, b"`` (with the quotes) is one column, and ``""`` in
    quotes is a quote. Raises :class:`~laminar.errors.ConfigError` for an open quote.
    """
    found: list[str] = []
    position = 0
    while True:
        quoted = text[position:].lstrip().startswith('"')
        match = (_QUOTED if quoted else _PLAIN).match(text, position)
        if match is None:
            raise ConfigError(f"{option} has an unclosed or misplaced quote: {text}")
        found.append(match[1].replace('""', '"') if quoted else match[1].strip())
        if not match[2]:
            return found
        position = match.end()
