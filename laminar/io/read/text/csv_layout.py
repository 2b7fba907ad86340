"""Finds the delimiter and the header of a CSV file from its first lines. No I/O.

Invariant: a line is left out only if it cannot be a row. Where two readings are equally likely, the
file is refused.
"""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from laminar.io.input_options import CsvOptions
from laminar.io.read.text.csv_spellings import NULL_MARKERS
from laminar.support.option_names import spell

DELIMITERS: Final = ",\t;|"
TITLE_LINES_MAX: Final = 20
"""How far the header is searched for below a title."""

SAMPLED_ROWS: Final = 50

_LINE: Final = re.compile(r"[^\r\n]*(?:\r\n?|\n)|[^\r\n]+")
_SEPARATOR_LINE: Final = re.compile(r'("?)sep=([\t -~])\1[,;\t]*[\r\n]*', re.IGNORECASE)
_VALUE: Final = re.compile(
    r" *(?:(?P<year>(19|20)\d\d)|(?P<integer>[-+]?\d+)|(?P<boolean>(?i:true|false))"
    r"|(?P<date>(\d{1,4}[-/. ]\w{1,9}[-/. ]|[A-Z][a-z]{2,8} +\d\d?,? )\d{2,4}([ T]\d.*)?)"
    r"|(?P<time>\d\d?:\d\d[\d:. APM]*)|(?P<number>[-+]?[$€£]?"
    r"((\d*([.,]\d{3})*[.,])?\d+([eE][-+]\d+)?%?|NaN|nan|inf|Infinity))) *"
)
_NUMBERS: Final = frozenset({"year", "integer", "number"})


class LayoutError(ValueError):
    """The first lines have no single reading. The arguments are a line and the cause."""


class Layout(NamedTuple):
    """The result of :func:`layout_of`."""

    delimiter: str
    skip_lines: int
    """The lines above the header, or above the first row of a file without one."""


class _Row(NamedTuple):
    line: int
    cells: list[str]
    is_prose: bool = False
    """Whether a space follows a delimiter."""

    @property
    def filled(self) -> int:
        return sum(bool(cell.strip()) for cell in self.cells)

    @property
    def extent(self) -> int:
        """The number of cells up to the last one that has a value."""
        return next((at for at in range(len(self.cells), 0, -1) if self.cells[at - 1].strip()), 0)


def layout_of(head: str, options: CsvOptions, usual: str, *, is_whole: bool) -> Layout:
    """``usual`` is the delimiter that the file's name implies. Raises :class:`LayoutError`."""
    lines = _LINE.findall(head)
    skipped, given = options.skip_lines, options.delimiter
    if len(lines) > skipped + 1 and not is_whole:
        lines.pop()
    if separator := _SEPARATOR_LINE.fullmatch("".join(lines[skipped : skipped + 1])):
        skipped, given = skipped + 1, given or separator[2]
    start = "".join(lines[skipped : skipped + TITLE_LINES_MAX])
    tables = {
        mark: list(islice(_rows(lines, skipped, mark, options), SAMPLED_ROWS))
        for mark in given or DELIMITERS
        if mark in (given, usual) or (mark in start and mark not in options.quote + options.escape)
    }
    finds_title = not (options.names or options.skip_lines)
    titles = {mark: _title_rows(rows, mark) if finds_title else 0 for mark, rows in tables.items()}
    delimiter = given or _delimiter(tables, titles, usual, options)
    rows = tables[delimiter][titles[delimiter] :]
    if not rows or options.names:
        return Layout(delimiter, skipped)
    first, *below = rows
    wider = [delimiter.join(row.cells) for row in below if len(row.cells) > len(first.cells) == 1]
    if options.types.keys().isdisjoint(first.cells):
        others = [
            table[1:] for mark, table in tables.items() if mark in ";\t" and mark != delimiter
        ]
        _check_header(first, below, others)
    if 2 * len(wider) > len(below) and delimiter == "," and not given and all(map(is_value, wider)):
        return Layout(";", first.line - 1)  # one column of numbers with decimal commas
    return Layout(delimiter, first.line - 1)


def _check_header(first: _Row, below: Sequence[_Row], others: Sequence[Sequence[_Row]]) -> None:
    """Refuse what may be a row or a title. ``others`` is ``below`` with other delimiters."""
    proof = f"if it is the header, give one of its columns a type with {spell('--csv-types')}"
    if _is_data(first, below):
        remedy = f"name the columns with {spell('--csv-names')}; {proof}"
        raise LayoutError(first.line, f"this looks like a row, not a header: {remedy}")
    if not below:
        return
    second, *rest = below
    is_table = len(first.cells) == 1 and any(
        rows and all(len(row.cells) > 1 for row in rows) for rows in others
    )
    is_shorter = first.extent < second.extent and not is_value(",".join(second.cells))
    is_lone = first.extent == 1 and (len(first.cells) != 2 or not any(map(is_value, second.cells)))
    if is_table or (is_shorter and (is_lone or _names_values(second, rest))):
        remedy = f"if the header is on line {second.line}, use {spell('--csv-skip')}"
        raise LayoutError(first.line, f"this may be a title: {remedy} {second.line - 1}; {proof}")


def is_value(cell: str) -> bool:
    """Whether a cell is plainly a number, a date, a time or a boolean."""
    return _VALUE.fullmatch(cell) is not None


def _rows(lines: Sequence[str], skipped: int, mark: str, options: CsvOptions) -> Iterator[_Row]:
    """The rows that are not empty. One with broken quotes has no cells."""
    reader = csv.reader(
        lines[skipped:],
        delimiter=mark,
        quotechar=options.quote or None,
        quoting=csv.QUOTE_MINIMAL if options.quote else csv.QUOTE_NONE,
        escapechar=options.escape.replace(options.quote, "") or None,
        skipinitialspace=mark != " ",
    )
    while (line := skipped + reader.line_num + 1) <= len(lines):
        try:
            row = _Row(line, next(reader), f"{mark} " in lines[line - 1])
        except csv.Error:  # the reader of the file names the fault
            yield _Row(line, [])
        else:
            if "".join(row.cells).strip():
                yield row


def _usual_width(rows: Sequence[_Row]) -> int:
    widths = Counter(len(row.cells) for row in rows)
    return max(widths, key=lambda width: (widths[width], width), default=0)


def _title_rows(rows: Sequence[_Row], mark: str) -> int:
    """The number of rows above the header. They are set apart, narrower, or padded."""
    for count in range(1, min(len(rows) - 1, TITLE_LINES_MAX)):
        titles, header, below = rows[:count], rows[count], rows[count + 1 :]
        if header.line > titles[-1].line + 1 and below[0].line == header.line + 1:
            has_rows = any(_is_data(title, below) for title in titles[1:])
            if not has_rows and _names_values(header, below):
                return count
    width = _usual_width(rows)
    if rows and rows[0].extent == width:
        return 0
    extent = max((row.extent for row in rows if len(row.cells) == width), default=0)
    starts = enumerate(rows[:TITLE_LINES_MAX])
    count = next((at for at, row in starts if (len(row.cells), row.extent) == (width, extent)), 0)
    if not count:
        return 0
    titles, header, below = rows[:count], rows[count], rows[count + 1 :]
    is_apart = header.line > titles[-1].line + 1
    if any(title.filled > max(1, extent - 1 if is_apart else extent // 2) for title in titles):
        return 0
    if below and max(row.extent for row in below) <= max(title.extent for title in titles):
        return 0
    if _names_values(header, below):
        return count
    # Without a name above values, only the shape tells a title from a header with too few names.
    is_table = extent > 2 and (
        len(titles[-1].cells) == width or not (header.is_prose or mark == "|")
    )
    has_values = any(_kind(cell) not in (None, "year") for cell in header.cells)
    is_title = (is_apart or is_table) and all(title.filled == 1 for title in titles)
    return count if is_title and not has_values else 0


def _names_values(header: _Row, below: Sequence[_Row]) -> bool:
    """Whether a row has a word above a column of values, and nothing that only data would have."""
    if any(cell and cell in NULL_MARKERS for cell in header.cells):
        return False
    columns = [(cell, kinds) for cell, kinds in _columns(header, below) if kinds]
    is_data = any(_kind(cell) in kinds - {None} for cell, kinds in columns)
    return not is_data and any(cell and not _kind(cell) for cell, _ in columns)


def _delimiter(
    tables: dict[str, list[_Row]], titles: dict[str, int], usual: str, options: CsvOptions
) -> str:
    """The one that divides the first row, gives the most even rows, and leaves the most values."""
    tables = {mark: rows[titles[mark] :] for mark, rows in tables.items()}

    def rank(mark: str) -> tuple[bool, bool, float]:
        first, *_ = rows = tables[mark]
        even = [row for row in rows if len(row.cells) == len(first.cells)]
        cells = [cell for row in even[not options.names :] for cell in row.cells]
        score = (len(even) + sum(map(is_value, cells))) / len(rows)
        return even == rows and not titles[mark], len(first.cells) == _usual_width(rows), score

    dividing = [mark for mark, rows in tables.items() if rows and len(rows[0].cells) > 1]
    if options.names:
        dividing = [mark for mark in dividing if _usual_width(tables[mark]) == len(options.names)]
    if not dividing:
        return usual
    first, *others = sorted(dividing, key=rank, reverse=True) if dividing[1:] else dividing
    if others and rank(others[0]) == rank(first) and len(tables[first]) > 1:
        raise LayoutError(
            tables[first][0].line,
            f"the delimiter may be {first!r} or {others[0]!r}: set {spell('--csv-delimiter')}",
        )
    return first


def _kind(cell: str) -> str | None:
    match = _VALUE.fullmatch(cell)
    return match and match.lastgroup


def _columns(first: _Row, below: Sequence[_Row]) -> Iterator[tuple[str, set[str | None]]]:
    """Each cell of ``first``, and the kinds of the cells below it if most of those are values."""
    rows = [row.cells for row in below if len(row.cells) == len(first.cells)]
    for cell, *others in zip(first.cells, *rows, strict=True):
        kinds = [_kind(other) for other in others if other.strip() not in NULL_MARKERS]
        yield cell, set(kinds) if 2 * kinds.count(None) < len(kinds) else set()


def _is_data(first: _Row, below: Sequence[_Row]) -> bool:
    """Whether a row has a number above each column of numbers, a date above dates, and so on.

    Columns are named by years, by pandas' 0, 1, 2, and by integers above fractions.
    """
    if not any(map(is_value, first.cells)):
        return False
    integers = [int(cell) for cell in first.cells if _kind(cell) in ("year", "integer")]
    if first.cells[0] == "" and integers == list(range(len(first.cells) - 1)):
        return False
    columns = [
        (_kind(cell), kinds)
        for cell, kinds in _columns(first, below)
        if cell.strip() not in NULL_MARKERS
    ]
    typed = [(kind, kinds) for kind, kinds in columns if kinds]
    if len(integers) > 1:
        years = sum(kind == "year" and kinds != {"year"} for kind, kinds in columns)
        are_names = all(kinds == {"number"} for _, kinds in typed) and len(typed) == len(integers)
        if years > 1 or (typed and are_names) or integers == list(range(len(first.cells))):
            return False
    alike = all(kind in kinds or (kind in _NUMBERS and kinds & _NUMBERS) for kind, kinds in typed)
    return alike and bool(typed or not below)
