"""Hints on which option would convert a CSV column that is inferred as text."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain, islice
from shlex import quote
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.location import shown_name
from laminar.io.read.text.csv_types import ANY_NUMBER, DATE_ORDERS, Types, fitting
from laminar.support.option_names import spell, spell_select

SAMPLE_ROWS: Final = 1_000
COLUMNS_MAX: Final = 8
"""The maximum number of columns that a note lists."""

NULLS: Final = ("NA", "N/A", "n/a", "NULL", "null", "None", "NaN", "nan", "-", "?", "#N/A", "\\N")
"""Common null markers."""

_WITH_COMMA: Final = r"^-?(\d+|[1-9]\d{0,2}(\.\d{3})+)(,\d+)?$"
_GROUPED: Final = r"^-?(\d+|[1-9]\d{0,2}(%s\d{3})+)(\.\d+)?$"
_DATE_AND_TIME: Final = r"^\d\d?[-/.]\d\d?[-/.]\d{4} \d\d:\d\d:\d\d$"
_EXAMPLES: Final = tuple(
    map(re.compile, (f"^({'|'.join(map(re.escape, NULLS))})$", r"^ | $", r"[^-\d.]", r"\."))
)
_TYPES: Final = {
    "double": r"^[-+]?((0|[1-9]\d{0,14})(\.\d*)?|\.\d+)([eE][-+]?\d{1,2})?$",
    "timestamp": r"^\d{4}-\d\d-\d\d([ T]\d\d:\d\d(:\d\d(\.\d{1,6})?)?)$",
    "timestamptz": r"^\d{4}-\d\d-\d\d[ T]\d\d:\d\d(:\d\d(\.\d{1,6})?)?(Z|[-+][\d:]+)$",
}
"""Spellings that are converted on request only, because the text could not be restored."""
_FLOAT_OR_INFINITE: Final = _TYPES["double"] + r"|(?i)^[-+]?(inf|infinity|nan)$"


class Hint(NamedTuple):
    """The option that converts a text column, and a value with its file and line."""

    option: str
    example: str


def options_for(
    batch: pa.RecordBatch, types: Sequence[Types | None], file: str, lines: Iterable[int]
) -> dict[str, Hint]:
    """By column name, the options that would convert text columns to another type."""
    found = []
    for name, text, kinds in zip(batch.schema.names, batch.columns, types, strict=True):
        if kinds and kinds[0] == pa.string():
            start = _first_untyped(text)
            if option := _option_for(name, text[start:], kinds):
                row = start + _example_row(text[start:])
                found.append((row, name, option, text[row].as_py()[:40]))
    last_row = max((row for row, *_ in found), default=-1)
    line_of_row = list(islice(lines, last_row + 1))
    return {
        name: Hint(option, f"{shown_name(file)}: line {line_of_row[row]:,} has {value!r}")
        for row, name, option, value in found
    }


def _first_untyped(text: Any) -> int:
    """Where the first sample starts that shows why the column is text."""
    starts = range(0, len(text), SAMPLE_ROWS // 2)
    return next((start for start in starts if not _has_type(text[start : start + SAMPLE_ROWS])), 0)


def _example_row(text: Any) -> int:
    """The first null marker, else the first value that is least like a plain number."""
    compute: Any = pc
    sample = text[:SAMPLE_ROWS].to_pylist()
    for pattern in _EXAMPLES:
        for row, value in enumerate(sample):
            if value and pattern.search(value):
                return row
    return int(compute.indices_nonzero(text.is_valid())[0].as_py())


def _option_for(name: str, text: Any, types: Types) -> str | None:
    compute: Any = pc
    if ANY_NUMBER in types:  # by the rules of an earlier release
        return f"{spell('--csv-types')} {_for_shell(name)}=double"
    values = text[:SAMPLE_ROWS].drop_null()
    if not len(values):
        return None

    def all_match(pattern: str) -> bool:
        return not compute.match_substring_regex(values, pattern).false_count

    if any(kind in types for kind in DATE_ORDERS.values()) or all_match(_DATE_AND_TIME):
        return f"{spell('--csv-date-order')} dmy or mdy"
    marks = [mark for mark in ",' \u00a0\u202f" if compute.match_substring(values, mark).true_count]
    options = [
        f"{spell('--csv-thousands')} {quote(mark)}" for mark in marks if all_match(_GROUPED % mark)
    ]
    if "," in marks and all_match(_WITH_COMMA):
        options.append(spell("--csv-decimal-comma"))
    options += [
        f"{spell('--csv-types')} {_for_shell(name)}={kind}"
        for kind, form in _TYPES.items()
        if all_match(form)
    ]
    if " " in marks and _has_type(compute.utf8_trim(values, " ")):
        options.append(spell("--csv-trim"))
    return " or ".join(options) or _option_for_exceptions(name, values)


def _option_for_exceptions(name: str, values: Any) -> str | None:
    """The remedy for a column that would have a type without some of its values."""
    compute: Any = pc
    for null in NULLS:
        rest = values.filter(compute.not_equal(values, null))
        if len(rest) < len(values) and _has_type(rest):
            return f"{spell('--csv-null')} {quote(null)}"
    if not compute.match_substring_regex(values, _FLOAT_OR_INFINITE).false_count:
        return f"{spell('--csv-types')} {_for_shell(name)}=double"
    others = values.filter(compute.invert(compute.match_substring_regex(values, r"^-?[\d.]+$")))
    if 0 < 2 * len(others) < len(values):  # as with a total row, or #DIV/0!
        return (
            f"{spell('--csv-types')} and {spell('--bad-rows')}, or correct values like "
            f"{others[0].as_py()[:40]!r}"
        )
    return None


def _for_shell(name: str) -> str:
    return quote(name) if "'" in name else f"'{name}'"


def _has_type(text: Any) -> bool:
    return (fitting(text) or (pa.string(),))[0] != pa.string()


def hints(found: Iterable[Mapping[str, Hint]], schema: pa.Schema) -> tuple[str, ...]:
    """Notes on options for columns without a name, and for those ``found`` that are text.

    ``schema`` is that of all files together.
    """
    columns: dict[str, list[str]] = {}
    known = dict(chain.from_iterable(file_hints.items() for file_hints in found))
    for name in schema.names:
        if name in known and schema.field(name).type == pa.string():
            columns.setdefault(known[name].option, []).append(name)
    notes = []
    for option, names in columns.items():
        listed = ", ".join(map(repr, names[:COLUMNS_MAX]))
        if len(names) > COLUMNS_MAX:
            listed += ", …"
        notes.append(f"{listed} stayed text: convert with {option} ({known[names[0]].example})")
    if "" in schema.names:
        notes.append(
            f"a column has no name, possibly a pandas index: omit it with {spell_select()}"
        )
    return tuple(notes)
