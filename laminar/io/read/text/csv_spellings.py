"""Rewrites numbers, dates and nulls as people save them into the form that Arrow parses. No I/O.

A value that is in none of the known spellings is returned unchanged, or in a form that no type has.
"""

from __future__ import annotations

import datetime
import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.read.text.csv_values import bytes_of

NULL_MARKERS: Final = ("", "NA", "N/A", "n/a", "#N/A", "NULL", "null", "\\N")
"""Null in every column that is not text."""

SPACES: Final = " \u00a0\u202f"
SEPARATORS: Final = "'\u2019\u00a0\u202f"
"""Thousands separators that no locale uses as its decimal mark."""

MONTHS: Final = (
    *("january", "february", "march", "april", "may", "june", "july"),
    *("august", "september", "october", "november", "december"),
)
CENTURY_TURN: Final = 69
"""Years of two digits from this one on are in the 20th century, as in POSIX."""

_WITH_FRACTION: Final = r"\d[^.,()]*[.,]\S*\d"
_SIGNS: Final = (
    ("\u2212", "^\u2212", "-"),
    ("+", r"^\+(\d{1,7}|\d+\D.*|[.,iI].*)$", r"\1"),  # a longer integer may be a phone number
    ("(", rf"^\(({_WITH_FRACTION})\)$", r"-\1"),
    ("-", rf"^({_WITH_FRACTION})-$", r"-\1"),
    ("n", r"^nan$", "NaN"),
    ("N", r"^NAN$", "NaN"),
)
_DECLARED_SIGNS: Final = (
    ("+", r"^\+(\d)", r"\1"),
    ("(", r"^\((\d.*)\)$", r"-\1"),
    ("-", r"^(\d+)-$", r"-\1"),
)
"""Each rewrite is a character without which it is skipped, a pattern and its replacement."""

_CLOCK: Final = (
    r"(?P<clock>\d\d?:\d\d(?::\d\d)?)(?P<fraction>[.,]\d+)?(?P<half>[ \x{202f}]?[AaPp]\.?[Mm]\.?)?"
)
_MOMENT: Final = (
    rf"^(?P<day>.{{6,}}?)(?:(?:T|,? +){_CLOCK} ?(?P<zone>Z|UTC|GMT|[-+]\d\d(?::?\d\d)?)?)?$"
)
_WEEKDAY: Final = r"(?:(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*,? )?"
_DAY: Final = r"(?P<d>\d\d?)(?:st|nd|rd|th|\.)?"
_MONTH: Final = r"(?P<m>[a-z]{3,9})\.?"
_YEAR: Final = r"(?P<y>\d{4}|\d\d)"
_DAYS: Final = (
    re.compile(r"(?P<y>\d{4})([-/])(?P<m>\d\d?|[a-z]{3})\2(?P<d>\d\d?)"),
    re.compile(r"(?P<y>\d{4})\.(?P<m>\d\d)\.(?P<d>\d\d)"),
    re.compile(rf"{_WEEKDAY}{_DAY}[-/ ]{_MONTH},?[-/ ]{_YEAR}"),
    re.compile(rf"{_WEEKDAY}{_MONTH}[-/ ]{_DAY},?[-/ ]{_YEAR}"),
)
_DAYS_IN_ORDER: Final = {
    "": re.compile(r"(?P<d>\d\d?)\.(?P<m>\d\d?)\.(?P<y>\d{4})"),
    "dmy": re.compile(rf"(?P<d>\d\d?)([-/.])(?P<m>\d\d?)\2{_YEAR}"),
    "mdy": re.compile(rf"(?P<m>\d\d?)([-/.])(?P<d>\d\d?)\2{_YEAR}"),
}
_INVALID: Final = "?"

compute: Final[Any] = pc  # the stubs reject many valid calls


def without_markers(text: Any, *, trim: bool) -> Any:
    """Null markers as nulls. With ``trim``, the spaces around values are removed first."""
    if trim:
        text = compute.utf8_trim(text, SPACES)
    return compute.if_else(compute.is_in(text, pa.array(NULL_MARKERS, pa.string())), None, text)


def standard_numbers(text: Any, mark: str, thousands: str = "", *, declared: bool = False) -> Any:
    """Numbers with a decimal point, a leading minus sign, and no separators.

    ``mark`` is the decimal mark, or empty if it is unknown. In a column that is ``declared`` as
    numbers, values that could be codes, such as ``(555)``, have signs too.
    """
    content = bytes_of(text).tobytes()
    for needle, pattern, replacement in (*_SIGNS, *(_DECLARED_SIGNS if declared else ())):
        if needle.encode() in content:
            text = compute.replace_substring_regex(text, pattern, replacement)
    certain = SEPARATORS + thousands + {".": ",", ",": ".", "": ""}[mark]
    fraction = rf"({re.escape(mark or '.')}\d+)"
    for separator in dict.fromkeys(certain + ("," if not mark else "") + " "):
        if separator.encode() in content:
            code = rf"\x{{{ord(separator):x}}}"
            lakhs = r"(,\d\d)*" if separator == "," else ""
            # Without a fraction, 1,234 may have a decimal comma, and 555 123 may be a phone number.
            end = fraction + "?" * (separator in certain)
            grouped = compute.match_substring_regex(
                text, rf"^-?[1-9]\d{{0,2}}{lakhs}({code}\d{{3}})+{end}$"
            )
            text = compute.if_else(grouped, compute.replace_substring(text, separator, ""), text)
    if mark == ",":
        text = compute.replace_substring(compute.replace_substring(text, ".", _INVALID), ",", ".")
    return text


def standard_moments(text: Any, order: str, *, short_years: bool) -> Any:
    """Dates and timestamps in ISO 8601. ``order`` is ``dmy``, ``mdy``, or empty if unknown."""
    encoded = text.dictionary_encode()
    parts = compute.extract_regex(encoded.dictionary, _MOMENT)
    days = _mapped(parts.field("day"), partial(_iso_day, order=order, short_years=short_years))
    zones = _mapped(parts.field("zone"), lambda zone: "Z" if zone.isalpha() else zone)
    joined = compute.binary_join_element_wise(days, _iso_clocks(parts, " "), zones, "")
    return compute.if_else(parts.is_valid(), joined, _INVALID).take(encoded.indices)


def standard_times(text: Any) -> Any:
    """Times of day in ISO 8601."""
    parts = compute.extract_regex(text, f"^{_CLOCK}$")
    return compute.if_else(parts.is_valid(), _iso_clocks(parts, ""), text)


def _iso_clocks(parts: Any, prefix: str) -> Any:
    clocks = compute.binary_join_element_wise(parts.field("clock"), parts.field("half"), "|")
    fractions = parts.field("fraction")
    if len(bytes_of(fractions)):  # SQL Server pads microseconds with a seventh digit
        fractions = compute.replace_substring_regex(fractions, r"^[.,](\d{6})0+$|^,", r".\1")
    return compute.binary_join_element_wise(
        _mapped(clocks, partial(_iso_clock, prefix)), fractions, ""
    )


def _iso_clock(prefix: str, spelled: str) -> str:
    clock, _, half = spelled.partition("|")
    if not clock:
        return ""
    hours, _, rest = clock.partition(":")
    hour = int(hours)
    if half:
        if not 1 <= hour <= 12:
            return _INVALID
        hour = hour % 12 + (12 if "p" in half.lower() else 0)
    return f"{prefix}{hour:02}:{rest}"


def _iso_day(spelled: str, *, order: str, short_years: bool) -> str:
    spelled = " ".join(spelled.lower().split())
    matches = (pattern.fullmatch(spelled) for pattern in (_DAYS_IN_ORDER[order], *_DAYS))
    match = next(filter(None, matches), None)
    if match is None or (len(match["y"]) == 2 and not short_years):
        return _INVALID
    year, month = int(match["y"]), match["m"]
    if len(match["y"]) == 2:
        year += 1900 if year >= CENTURY_TURN else 2000
    named = (number for number, name in enumerate(MONTHS, 1) if name.startswith(month))
    number = int(month) if month.isdigit() else next(named, 0)
    try:
        return datetime.date(year, number, int(match["d"])).isoformat()
    except ValueError:
        return _INVALID


def _mapped(text: Any, function: Callable[[str], str]) -> Any:
    """Calls ``function`` once for each distinct value."""
    encoded = text.dictionary_encode()
    values = [function(value) for value in encoded.dictionary.to_pylist()]
    return pa.array(values, pa.string()).take(encoded.indices)
