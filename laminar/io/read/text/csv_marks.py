"""Finds the decimal mark of a CSV file from all of its columns. No I/O.

``1.234`` and ``1,234`` are numbers with either mark. A column that has values like ``9.5`` or
``9,50`` settles them, because a program saves all numbers of a file in one locale.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.conversion.exact import NUMBER
from laminar.io.read.text.csv_spellings import standard_numbers, without_markers
from laminar.io.read.text.csv_values import bytes_of, has_only_digits

MARKS: Final = frozenset(".,")

_NUMBER: Final = rf"^({NUMBER}|NaN|(?i:-?inf(inity)?))$"
_COMMA_IN_QUOTES: Final = re.compile(rb""",\d[\d.E+)-]* *["']""")
_COMMA_OR_GROUP: Final = re.compile(rb",\d|\.\d{3}\b")


class Marks(NamedTuple):
    """The result of :func:`marks_of`."""

    decimal: str = ""
    """The decimal mark; empty if the file does not show one."""
    ambiguous: frozenset[str] = frozenset()
    """The columns in which a point may be either the decimal mark or a thousands separator."""
    is_open: bool = True
    """Whether further rows could settle the mark."""


def may_have_other_marks(text: bytes, delimiter: str) -> bool:
    """A cheap test that most clean files fail."""
    return (_COMMA_IN_QUOTES if delimiter == "," else _COMMA_OR_GROUP).search(text) is not None


def marks_of(batches: Iterable[pa.RecordBatch], delimiter: str) -> Marks:
    """Decide from columns of text."""
    fitting: dict[str, frozenset[str]] = defaultdict(lambda: MARKS)
    seen: dict[str, set[str]] = defaultdict(set)
    for batch in batches:
        for name, column in zip(batch.schema.names, batch.columns, strict=True):
            if fitting[name] and not (has_only_digits(column) and ord(".") not in bytes_of(column)):
                values = without_markers(column, trim=True).drop_null()
                found = {mark for mark in MARKS if pc.match_substring(values, mark).true_count}
                seen[name] |= found
                fitting[name] = frozenset(mark for mark in fitting[name] if _fits(values, mark))
    certain: set[str] = set()
    for name, marks in fitting.items():
        # 192.168.100.200 is an address, except perhaps in the files of a locale with semicolons.
        if len(marks) == 1 and seen[name] and (seen[name] & {",", *marks} or delimiter == ";"):
            certain |= marks
    either = frozenset(name for name in fitting if fitting[name] == MARKS and "." in seen[name])
    if certain == {"."}:
        return Marks(".", is_open=False)
    if certain == {","}:
        # Between commas, "1,5" may also be a list, unlike "1.234,5".
        has_groups = any(seen[name] == MARKS and fitting[name] == {","} for name in fitting)
        return Marks(",", either if delimiter == "," and not has_groups else frozenset(), False)
    return Marks("", either if certain or delimiter == ";" else frozenset(), not certain)


def _fits(values: Any, mark: str) -> bool:
    return all(
        not pc.match_substring_regex(standard_numbers(part, mark), _NUMBER).false_count
        for part in (values[:1], values)
    )
