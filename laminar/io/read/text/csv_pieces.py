"""Divides a CSV file into ranges of bytes that are read in parallel.

A line break may be within quotes, which only a scan from the start can tell. So a piece starts
where the following lines look like rows, and the reader of the piece before it confirms that guess:
it fails unless its last record ends exactly there. The file is then read as a whole.
"""

from __future__ import annotations

import codecs
from itertools import islice
from typing import Any, Final

from laminar.io.input_options import CsvOptions
from laminar.io.read.text.csv_syntax import Syntax, count_lines
from laminar.io.read.text.records import UTF16_MARKS, Record, TextFile

PIECE_BYTES: Final = 16 << 20
WHOLE: Final = 0
"""The index of a piece that is the whole file. Others are numbered from 1."""

WINDOW_BYTES: Final = 128 << 10
SAMPLED_RECORDS: Final = 8
SAMPLED_LINES_MAX: Final = 1000


def is_divisible(file: TextFile, options: CsvOptions) -> bool:
    """Whether a file is large, and a range of it can be read on its own."""
    is_utf8 = codecs.lookup(options.encoding).name in ("utf-8", "ascii")
    if not (file.rules.since_0_4 and is_utf8) or file.compression or file.on_bad_row:
        return False
    with file.raw() as raw:
        head = raw.read(WINDOW_BYTES) if raw.size() > PIECE_BYTES else b""
    return b"\n" in head and not head.startswith(UTF16_MARKS)


def bytes_of(file: TextFile, piece: int, syntax: Syntax, columns: int) -> range:
    """Where a piece is. Raises :class:`~laminar.errors.InputError`."""
    with file.raw() as raw:
        start, stop = (_boundary(file, raw, index, syntax, columns) for index in (piece - 1, piece))
    if start > stop:
        raise file.error(1, "the file cannot be divided")
    return range(start, stop)


def lines_before(file: TextFile, offset: int) -> int:
    """Count the lines before a piece by reading them; meant for error messages."""
    lines, last = 0, b""
    with file.raw() as raw:
        while data := raw.read(min(file.block_bytes, offset - raw.tell())):
            lines += count_lines(data)
            if last + data[:1] == b"\r\n":  # one line end, which both blocks have counted
                lines -= 1
            last = data[-1:]
    return lines


def _boundary(file: TextFile, raw: Any, pieces: int, syntax: Syntax, columns: int) -> int:
    """The end of the first ``pieces``."""
    if not pieces:
        mark = codecs.BOM_UTF8
        return len(mark) if raw.read_at(len(mark), 0) == mark else 0
    size = int(raw.size())
    for offset in range(pieces * PIECE_BYTES, size, WINDOW_BYTES):
        window = raw.read_at(min(WINDOW_BYTES, size - offset), offset)
        if first := window.find(b"\n") + 1:
            return offset + _likely_start(window, first, syntax, columns)
        if offset - pieces * PIECE_BYTES > file.record_bytes_max:
            raise file.error(1, "the file cannot be divided")
    return size


def _likely_start(window: bytes, first: int, syntax: Syntax, columns: int) -> int:
    start = first
    for _ in range(SAMPLED_LINES_MAX):
        rest = window[start:]
        records = [text for _, text in islice(syntax.records(Record(1, rest)), SAMPLED_RECORDS)]
        widths = {syntax.width(record) for record in records if columns == 1 or record.strip()}
        is_whole = len(records) == SAMPLED_RECORDS
        if widths == {columns} and (is_whole or syntax.is_unfinished(rest, sum(map(len, records)))):
            return start
        if not (start := window.find(b"\n", start) + 1):
            break
    return first
