"""Finds the decimal mark of a CSV file from all of its columns. No I/O.

``1.234`` and ``1,234`` are numbers with either mark. A column that has values like ``9.5`` or
``9,50`` settles them, because a program saves all numbers of a file in one locale.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.conversion.exact import NUMBER
from laminar.io.read.text.csv_spellings import standard_numbers, without_markers
from laminar.io.read.text.csv_values import bytes_of, has_only_digits

MARKS: Final = frozenset(".,")

_NUMBER: Final = rf"^({NUMBER}|NaN|(?i:-?inf(inity)?))$"
_NO_LIST: Final = (
    r"^\d+\.\d+$|[^\d.,]|\..*,|,.*\.|[.,]0\d"
    r"|^\d\d?(,\d{3}){2,}$|^\d\d?(\.\d{3}){2}$|^\d{1,3}\.[3-9]\d\d\."
)
"""Numbers that can be neither a list, such as ``1,2`` or ``101,102,103``, nor an IP address."""

_MAY_MATTER: Final = {
    ",": re.compile(rb""",\d[\d.E+)-]* *["']|\.(?<!:\d\d\.)\d{3}[,\r\n]"""),
    ";": re.compile(rb"[.,]\d"),
    "": re.compile(rb",\d|\.\d{3}\b"),
}


class Marks(NamedTuple):
    """The result of :func:`marks_of`."""

    decimal: str = ""
    """The decimal mark; empty if the file does not show one."""
    ambiguous: frozenset[str] = frozenset()
    """The columns that must stay text, because their points or commas have two meanings."""
    assumed: frozenset[str] = frozenset()
    """The columns like ``1.234`` that have a decimal point only because that is usual."""
    is_open: bool = True
    """Whether further rows could settle the mark."""


@dataclass(slots=True)
class _Evidence:
    """What the values of one column show."""

    fitting: frozenset[str] = MARKS
    """The decimal marks with which all values are numbers."""
    seen: set[str] = field(default_factory=set)
    is_no_list: bool = False
    has_cents: bool = True
    """Whether every value has a comma before its last two digits."""
    has_groups: bool = False
    """Whether some value has two separators."""

    def add(self, values: Any) -> None:
        self.fitting = frozenset(mark for mark in self.fitting if _fits(values, mark))
        if self.fitting:
            self.seen.update(mark for mark in MARKS if ord(mark) in bytes_of(values))
            self.is_no_list |= bool(pc.match_substring_regex(values, _NO_LIST).true_count)
            self.has_cents &= not pc.match_substring_regex(values, r",\d\d$").false_count
            self.has_groups |= bool(pc.match_substring_regex(values, "[.,].*[.,]").true_count)

    def is_either(self, marks: Collection[str]) -> bool:
        """Whether the column has one of these ``marks``, which may have either meaning."""
        return self.fitting == MARKS and not self.seen.isdisjoint(marks)

    def is_number(self, delimiter: str) -> bool:
        """Between semicolons, a single comma is a decimal one."""
        return self.is_no_list or self.has_cents or (delimiter == ";" and not self.has_groups)


def may_have_other_marks(text: bytes, delimiter: str) -> bool:
    """A cheap test that most clean files fail."""
    return _MAY_MATTER.get(delimiter, _MAY_MATTER[""]).search(text) is not None


def marks_of(batches: Iterable[pa.RecordBatch], delimiter: str, declared: Collection[str]) -> Marks:
    """Decide from columns of text. The user says that the columns ``declared`` are numbers."""
    found: dict[str, _Evidence] = defaultdict(_Evidence)
    for batch in batches:
        for name, column in zip(batch.schema.names, batch.columns, strict=True):
            if found[name].fitting and (
                ord(".") in bytes_of(column) or not has_only_digits(column)
            ):
                found[name].add(without_markers(column, trim=True).drop_null())
    columns = {name: it for name, it in found.items() if it.fitting and it.seen}
    numbers = {name for name, it in columns.items() if name in declared or it.is_number(delimiter)}
    shown = [columns[name].fitting for name in numbers if columns[name].fitting != MARKS]
    certain = frozenset[str]().union(*shown)
    either = frozenset(name for name in columns if columns[name].is_either({"."}))
    if len(certain) == 1:
        [mark] = certain
        doubts = {name for name, it in columns.items() if it.has_groups and name not in numbers}
        # Against the delimiter's usual mark, only a value like 1.234,5 speaks for other columns.
        is_shown = any(columns[name].has_groups for name in numbers)
        if delimiter + mark in (",,", ";.") and not is_shown:
            doubts |= {name for name in columns if columns[name].is_either(MARKS - {mark})}
        return Marks(mark, frozenset(doubts), is_open=False)
    if certain or delimiter == ";" or any(it.fitting == {","} for it in columns.values()):
        return Marks(ambiguous=either, is_open=not certain)
    return Marks(assumed=either)


def _fits(values: Any, mark: str) -> bool:
    return all(
        not pc.match_substring_regex(standard_numbers(part, mark), _NUMBER).false_count
        for part in (values[:1], values)
    )
