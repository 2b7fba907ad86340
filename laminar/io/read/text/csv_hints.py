"""Finds the CSV columns that are text although they look like numbers or dates, and the remedy."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import chain, islice
from shlex import quote
from typing import Any, Final, NamedTuple

import pyarrow as pa

from laminar.errors import InputError
from laminar.io.read.text.csv_columns import ColumnTypes
from laminar.io.read.text.csv_reader import CsvReader
from laminar.io.read.text.csv_spellings import NULL_MARKERS, SPACES
from laminar.io.read.text.csv_types import Types, order_of
from laminar.io.read.text.csv_values import TYPED_BYTES_MAX
from laminar.support.option_names import spell, spell_select

SAMPLED_VALUES: Final = 64
COLUMNS_MAX: Final = 8
"""The maximum number of columns that a note lists."""

_CURRENCY: Final = r"(?:[A-Z]{0,2}[$¢-¥\u20a0-\u20cf]|(?:USD|EUR|GBP|CHF|JPY|CNY|INR|CAD|AUD|kr) ?)"
_NUMBER: Final = r"(?:\d+(?:[.,'\u2019\s]\d{2,3})*(?:[.,]\d*)?|[.,]\d+)(?:[eE][-+]?\d+)?"
_UNIT: Final = rf"(?:\s?[%‰°]\w?|\s?{_CURRENCY}|\s[^\W\d_][\w/.]{{0,7}}|[kKMG]i?B?|[a-z]{1, 3})"
_SIGN: Final = r"[-+(<>~\u2212]?\s?"
_DATE: Final = (
    r"(?:\w{3,9},? )?(?:(?:\d{4}|\d\d?)[-/.]\s?\d\d?[-/.]\s?\d{1,4}|\d\d?/\d{4}|\d+ days?"
    r"|\d\d?-[A-Z][a-z]{2}|\d\d?\w{0,2}\.?[-/ ]"
    r"[^\W\d]{3,9}\.?,?[-/ ](?:\d\d){1,2}|[A-Z][a-z]{2,8}\.? +\d\d?\w{0,2},? \d{4}"
    r"|(?i:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]{0,6}[- ]\d\d(?:\d\d)?)"
)
_TIME: Final = r"\d{1,3}:\d\d(?:[:.,]\d+)*[\w\s.+:/-]{0,32}"
_LOOKS_TYPED: Final = re.compile(
    rf"(?!\d+(\.\d+){{3}}$){_SIGN}{_CURRENCY}?\s?{_SIGN}{_NUMBER}{_UNIT}?[-)]?"
    rf"|{_DATE}(?:[ T,]+\d[\w\s.+:/-]{{3,40}})?|{_TIME}"
    r"|[A-Z][a-z]{2} [A-Z][a-z]{2} +\d\d? \d\d[:\d].*"
)
_SORTS_AS_TEXT: Final = re.compile(r"\+?\d+|\d\d:\d\d(:\d\d(\.\d+)?)?")
"""Values that have their natural order as text, if they have one length."""

_HAS_UNIT: Final = re.compile(rf"{_CURRENCY}|%|^[-\d.,]+ ?[a-df-z]+$")
_BY_EXPRESSION: Final = "an SQL expression, such as a cast without the unit"
_TRIED_TYPES: Final = ("bigint", "decimal(38,0)", "double", "time", "date", "timestamp")


class Hint(NamedTuple):
    """The option that converts a text column, and a value with its file and line."""

    option: str
    example: str
    code_length: int = 0
    """The length of all values, if they have their natural order as text, as postal codes do."""
    depends_on_mark: bool = False
    """Whether the values are numbers with some decimal mark."""


def looks_typed(text: Any) -> bool:
    """Whether half of the distinct values in a sample look like numbers, dates or times."""
    values = set(_sample(text))
    return bool(values) and 2 * sum(map(_looks_typed, values)) >= len(values)


def hint_for(name: str, text: Any, types: Types, reader: CsvReader) -> Hint:
    """What converts a column that :func:`looks_typed`, or that had a type in earlier batches."""
    by_order = f"{spell('--csv-date-order')} dmy or mdy"
    if any(map(order_of, types)):
        return Hint(by_order, _example(text, _sample(text)[0], reader))
    present = list(filter(_is_present, text.unique().drop_null().to_pylist()))
    if len({*map(len, present)}) == 1 and all(map(_SORTS_AS_TEXT.fullmatch, present)):
        return Hint(spell("--csv-types"), _example(text, present[0], reader), len(present[0]))
    odd = list(islice((value for value in present if not _looks_typed(value)), 2))
    if not odd and _HAS_UNIT.search(present[0]):  # no option converts it, and each trial is slow
        return Hint(_BY_EXPRESSION, _example(text, present[0], reader))
    value = odd[0] if odd else _first_untyped(present, reader.types)
    sample, example = pa.array([value, *_sample(text)], pa.string()), _example(text, value, reader)

    def converts(**changes: Any) -> bool:
        return _has_type(sample, reader.types.with_options(**changes))

    if odd:
        marker = f"{spell('--csv-null')} {quote(value[:40])}, or " if len(odd) == 1 else ""
        return Hint(f"{marker}{spell('--csv-types')} and {spell('--bad-rows')}", example)
    if converts(date_order="dmy") or converts(date_order="mdy"):
        return Hint(by_order, example)
    marks = [
        f"{spell('--csv-thousands')} {quote(mark)}"
        for mark in ", "
        if mark in value and converts(thousands=mark, decimal_comma=False)
    ]
    if converts(decimal_comma=True, thousands=""):
        marks.append(spell("--csv-decimal-comma"))
    if marks:
        return Hint(" or ".join(marks), example, depends_on_mark=True)
    for kind in _TRIED_TYPES:
        with suppress(pa.ArrowInvalid):
            reader.types.with_options(types={name: kind}).declared(name, sample)
            return Hint(_declaration(name, kind), example)
    return Hint(_BY_EXPRESSION, example)


def hint_for_points(name: str, text: Any, reader: CsvReader) -> Hint:
    """The hint for one of the :attr:`~.csv_marks.Marks.ambiguous` columns."""
    values = _sample(text)
    value = next((value for value in values if not value.isdigit()), values[0])
    option = ambiguous_points(name)
    if "," in value:
        option = f"{spell('--csv-thousands')} , or {spell('--csv-decimal-comma')}"
    if value.count(".") + value.count(",") > 1:
        option = _declaration(name, "bigint")
    return Hint(option, _example(text, value, reader))


def ambiguous_points(name: str) -> str:
    """The options for thousands separators, and for decimal points."""
    return f"{spell('--csv-decimal-comma')} or {_declaration(name, 'double')}"


def points_error(file: str, name: str) -> InputError:
    """For such a column that must have the type of a destination or of earlier files."""
    remedy = ambiguous_points(name)
    return InputError(f"{file}: the points in column {name!r} may separate thousands: use {remedy}")


def _example(text: Any, value: str, reader: CsvReader) -> str:
    return f"{reader.place_of(text.index(value).as_py())} has {value[:40]!r}"


def _sample(text: Any) -> list[str]:
    """Some values from all parts of a column, of which none is a null marker."""
    values = text.drop_null()
    step = len(values) // SAMPLED_VALUES + 1
    sample = list(filter(_is_present, values[::step].to_pylist()))
    return sample or list(filter(_is_present, values.unique()[:SAMPLED_VALUES].to_pylist()))


def _is_present(value: str) -> bool:
    return value.strip(SPACES) not in NULL_MARKERS


def _looks_typed(value: str) -> bool:
    return len(value) <= 2 * TYPED_BYTES_MAX and bool(_LOOKS_TYPED.fullmatch(value.strip(SPACES)))


def _has_type(text: Any, types: ColumnTypes) -> bool:
    return (types.fitting("", text) or (pa.string(),))[0] != pa.string()


def _first_untyped(values: list[str], types: ColumnTypes) -> str:
    """The value with which the start of the column loses its last type."""
    text = pa.array(values, pa.string())
    ends = range(1, len(values))
    return values[bisect_left(ends, True, key=lambda end: not _has_type(text[:end], types))]


def _declaration(name: str, kind: str) -> str:
    quoted = quote(name) if "'" in name else f"'{name}'"
    return f"{spell('--csv-types')} {quoted}={quote(kind)}"


def hints(found: Iterable[Mapping[str, Hint]], schema: pa.Schema) -> tuple[str, ...]:
    """Notes on options for columns without a name, and for those ``found`` that are text.

    ``schema`` is that of all files together.
    """
    columns: dict[str, list[str]] = {}
    pairs = chain.from_iterable(file_hints.items() for file_hints in found)
    known = {name: hint for name, hint in pairs if not hint.code_length}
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
