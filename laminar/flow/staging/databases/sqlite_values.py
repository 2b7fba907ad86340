"""Converts values to the Python objects that SQLite stores unchanged in a column. Pure.

A column's declared type only sets its *affinity*, to which SQLite converts a value even with a
loss: ``'007'`` becomes 7, a large integer the nearest float, and a float a text of 15 digits.
"""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from laminar.flow.staging.databases.values import portable
from laminar.io.conversion.exact import NUMBER, SAFE_DIGITS, double_keeps
from laminar.io.conversion.messages import convert

_AFFINITIES: Final = {
    "INTEGER": "INT",
    "TEXT": "CHAR|CLOB|TEXT",
    "BLOB": "BLOB|^$",
    "REAL": "REAL|FLOA|DOUB",
}
"""The first pattern that a declared type has decides. Without any, the affinity is NUMERIC."""
_FOR_NUMBERS: Final = re.compile("INT|REAL|FLOA|DOUB|NUM|DEC")
_TAKEN_FOR_A_NUMBER: Final = r"^[\s\v]*[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?[\s\v]*$"
_INTEGERS: Final = range(-(2**63), 2**63)


def affinity_of(declared: str) -> str:
    """TEXT, BLOB, INTEGER, REAL or NUMERIC."""
    found = (name for name, words in _AFFINITIES.items() if re.search(words, declared.upper()))
    return next(found, "NUMERIC")


def bound(column: Any, kind: str, declared: str, *, is_key: bool = False) -> list[Any]:
    """The parameters for a column of the type ``declared``. Raises ``ValueError``."""
    values, affinity = portable(column, kind), affinity_of(declared)
    if kind == "float" and affinity == "TEXT":
        return [None if value is None else repr(value) for value in values.to_pylist()]
    if kind == "float" and pc.is_nan(values).true_count:
        raise ValueError("SQLite would store NaN as null")
    if kind == "duration":
        values = values.cast(pa.int64())
    if kind in ("integer", "duration"):
        wanted = {"REAL": pa.float64(), "TEXT": pa.large_string()}.get(affinity)
        values = values.cast(pa.int64()) if wanted is None else convert(values, wanted)
    items: list[Any] = values.to_pylist()
    if affinity in ("TEXT", "BLOB") or kind not in ("text", "decimal"):
        return items
    if kind == "decimal" and getattr(column.type, "precision", SAFE_DIGITS + 1) <= SAFE_DIGITS:
        return items
    # In a STRING, '1.10' is not 1.1; and as keys, the two must not replace each other.
    keeps_text = kind == "text" and (is_key or not _FOR_NUMBERS.search(declared.upper()))
    is_number = pc.match_substring_regex(values, _TAKEN_FOR_A_NUMBER)
    for position in pc.indices_nonzero(is_number).to_pylist():
        text = items[position]
        items[position] = number = _number(text, affinity)
        if number is None or (keeps_text and str(number) != text):
            raise ValueError(f"SQLite would change {text!r:.60} in a column of type {declared}")
    return items


def _number(text: str, affinity: str) -> int | float | None:
    """The number that such a column stores for ``text``; None if that would be another one."""
    if not re.fullmatch(NUMBER, text):
        return None
    number = Decimal(text)
    if number == number.to_integral_value() and _INTEGERS.start <= number < _INTEGERS.stop:
        return int(number) if affinity != "REAL" or float(number) == number else None
    return float(text) if double_keeps(text) else None
