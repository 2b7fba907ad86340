"""CSV reader: splits a file into blocks of valid records, which Arrow parses.

Invariant: whether a record is accepted depends on that record alone, never on the block size.
"""

from __future__ import annotations

import re
import sys
from collections import deque
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from functools import cache, partial
from itertools import count, islice
from typing import Any, Final

import pyarrow as pa
import pyarrow.csv as pacsv

from laminar.errors import InputError
from laminar.io.input_options import CsvOptions
from laminar.io.read.text.csv_pieces import WHOLE, bytes_of, lines_before
from laminar.io.read.text.csv_syntax import LINE_END, Syntax, count_lines
from laminar.io.read.text.csv_types import ColumnTypes
from laminar.io.read.text.records import EmptyFileError, Record, TextFile, bisect, encoding_fault
from laminar.support.option_names import spell
from laminar.support.paths import is_uri

COLUMNS_MAX: Final = 100_000
HEAD_BYTES: Final = 64 << 10
TITLE_LINES_MAX: Final = 20
"""How far the header is searched for below a title."""

OTHER_DELIMITERS: Final = ";\t|"

_SEPARATOR_LINE: Final = re.compile(rb"sep=([\t -~])[\r\n]+", re.IGNORECASE)
_TABS: Final = re.compile(r"\.tsv(\.\w+)?$", re.IGNORECASE)


class CsvReader:
    """Reads one file. Raises :class:`~laminar.errors.InputError` with the line of a fault."""

    def __init__(
        self,
        file: TextFile,
        options: CsvOptions,
        renames: Mapping[str, str] | None = None,
        exact: Mapping[str, pa.DataType] | None = None,
    ) -> None:
        self._file = self._whole = file
        self._options = options
        self.types = ColumnTypes(options, file.rules, exact)
        path = file.name.partition("?")[0] if is_uri(file.name) else file.name
        self._delimiter = options.delimiter or ("\t" if _TABS.search(path) else ",")
        self._dialect = partial(Syntax, self._delimiter, options, lenient=file.rules.legacy)
        self._syntax = self._dialect(trim=bool(options.trim))
        self._nulls = list(options.nulls)
        if options.strict_nulls or not options.nulls:
            self._nulls.append("")
        self._skip_lines = options.skip_lines
        self._block = Record(1, b"")
        self._rejected: set[int] = set()
        self.notes: tuple[str, ...] = ()
        names = list(options.names) or self._read_header()
        self.names = [renames.get(name, name) for name in names] if renames else names

    def batches(
        self, wanted: Collection[str] | None = None, piece: int = WHOLE
    ) -> Iterator[pa.RecordBatch]:
        """The rows of a piece in order, with at least the ``wanted`` columns.

        Columns are text unless their types are given. A field is null if it is one of
        ``options.nulls`` or, without those, empty.
        """
        names = self.names
        chosen = [name for name in names if wanted is None or name in wanted]
        # Planning listed the bad rows by reading all columns.
        everything = len(set(names)) < len(names) or self._file.on_bad_row is not None
        parse = partial(self._parse, [] if everything else chosen)
        for block in self._blocks_of(piece):
            self._block, self._rejected = block, set()
            try:
                batches = [parse(block.text)]
            except pa.ArrowInvalid:
                records = list(filter(self._is_row, self._syntax.records(block)))
                batches = list(bisect(records, parse, self._reject_value))
            if batches:
                yield from pa.Table.from_batches(batches).combine_chunks().to_batches()

    def check(self, piece: int) -> None:
        """Raise unless a piece consists of whole records."""
        deque(self._blocks_of(piece), 0)

    def lines(self) -> Iterator[int]:
        """The line on which each row of the latest batch starts."""
        for line, text in self._syntax.records(self._block):
            if self._syntax.width(text) == len(self.names) and line not in self._rejected:
                yield line

    def _read_header(self) -> list[str]:
        options = self._options
        detect = options.trim is None and not self._file.rules.legacy
        syntax = self._dialect(trim=detect or bool(options.trim))
        file = replace(self._file, block_bytes=HEAD_BYTES, on_bad_row=None)
        head = next((block for block in self._blocks(file, syntax) if block.text.strip()), None)
        if head is None:
            raise EmptyFileError(f"{file.name}: the file is empty and has no header")
        filled = (record for record in syntax.records(head) if record.text.strip())
        header, *below = islice(filled, TITLE_LINES_MAX)
        if fault := encoding_fault(header.text):
            raise file.error(header.line, f"{fault}: {_encoding_hint()}")
        if syntax.width(header.text) > COLUMNS_MAX:
            raise file.error(header.line, f"the header has more than {COLUMNS_MAX:,} columns")
        fields = syntax.fields(header.text)
        names = [syntax.value(field) for field in fields]
        self._check_header(header, names, below, syntax)
        self._skip_lines = header.line - 1 + count_lines(header.text)
        if detect and any(field != field.strip(b" ") for field in fields):
            padded = len(fields) > 1 and all(field.startswith(b" ") for field in fields[1:])
            self._syntax = syntax if padded else self._syntax
            what = "fields" if padded else "column names"
            self.notes = (
                f"spaces around CSV {what} were removed ({spell('--no-csv-trim')} keeps them)",
            )
        unique = _numbered(names) if file.rules.since_0_3 else names
        changes = [
            f"{old!r} to {new!r}" for old, new in zip(names, unique, strict=True) if old != new
        ]
        if changes:
            listed = ", ".join(changes[:8]) + (", …" if len(changes) > 8 else "")
            self.notes += (f"repeated CSV column names are renamed: {listed}",)
        return unique

    def _check_header(
        self, header: Record, names: list[str], below: list[Record], syntax: Syntax
    ) -> None:
        """Refuse a first line that is a title, or that has another delimiter."""
        error = partial(self._file.error, header.line)
        if separator := _SEPARATOR_LINE.fullmatch(header.text):
            mark = separator[1].decode()
            raise error(
                f"'sep={mark}' is not a header: use {spell('--csv-skip')} {header.line} "
                f"{_option(mark)}"
            )
        if len(names) == 1 and self._options.delimiter is None:
            for mark in OTHER_DELIMITERS:
                if mark in names[0]:
                    raise error(f"its only column would be {names[0][:200]!r}: use {_option(mark)}")
        # Two names may be "id," with a trailing comma.
        if any(names[1:]) or len(names) == 2 or self._file.rules.legacy:
            return
        # Below a single name, a wider row further down is a bad row rather than the header.
        for record in below[:1] if len(names) == 1 else below:
            if sum(map(bool, syntax.fields(record.text))) > 1:
                raise error(
                    f"this looks like a title: if the header is on line {record.line}, use "
                    f"{spell('--csv-skip')} {record.line - 1}"
                )

    def _blocks_of(self, piece: int) -> Iterator[Record]:
        self._file = self._whole
        if piece == WHOLE:
            return self._blocks(self._file, self._syntax)
        part = bytes_of(self._file, piece, self._syntax, len(self.names))
        before = cache(partial(lines_before, self._whole, part.start))
        self._file = replace(self._whole, lines_before=before)
        return self._blocks(self._file, self._syntax, part, has_header=piece == 1)

    def _blocks(
        self, file: TextFile, syntax: Syntax, part: range | None = None, *, has_header: bool = True
    ) -> Iterator[Record]:
        """Runs of valid records. After a quoting fault, reading continues on the next line."""
        held, line, ended, after_return = b"", 1, False, False
        skip_lines = self._skip_lines if has_header else 0
        left = sys.maxsize if part is None else len(part)
        with file.open(self._options.encoding) if part is None else file.raw() as stream:
            if part is not None:
                stream.seek(part.start)
            while not ended:
                data = self._read(stream, min(left, file.read_size(len(held))))
                ended, left = not data, left - len(data)
                if after_return and not held:  # the previous block ended within a CRLF
                    data = data.removeprefix(b"\n")
                if ended and held and held[-1] not in b"\r\n":  # the last line has no end
                    data = b"\n"
                held += data
                after_return, start = held.endswith(b"\r"), 0
                while line <= skip_lines and (skipped := LINE_END.search(held, start)):
                    start, line = skipped.end(), line + 1
                held, start = held[start:], 0
                while start < len(held):
                    end = syntax.valid_end(held, start) if start else syntax.valid_bytes(held)
                    if end > start:
                        text = held[start:end]
                        yield Record(line, text)
                        start, line = end, line + count_lines(text)
                    bad = self._bad_line(file, syntax, Record(line, held), start, ended=ended)
                    if not bad:
                        break
                    start, line = start + bad, line + 1
                held = held[start:]
        if part is not None and line <= skip_lines:
            raise file.error(line, "the file cannot be divided above its header")

    def _bad_line(
        self, file: TextFile, syntax: Syntax, held: Record, start: int, *, ended: bool
    ) -> int:
        """Reject the line at ``start`` and return its length, or 0 if more input must decide."""
        full = len(held.text) - start >= file.record_bytes_max
        end = LINE_END.search(held.text, start)
        if end is None:
            if full:
                raise file.error(held.line, file.too_long)
            return 0
        if not syntax.is_unfinished(held.text, start):
            cause = (
                "a quoted field is not closed, or text follows its closing quote; check "
                f"{spell('--csv-delimiter')}; {spell('--csv-escape')} '\\' reads \\\" as a quote; "
                f"{_quote_hint()}"
            )
        elif ended:
            cause = f"a quoted field is not closed; {_quote_hint()}"
        elif full:
            cause = f"a quoted field is not closed, or {file.too_long}"
        else:
            return 0
        file.reject(Record(held.line, held.text[start : end.end()]), cause)
        return end.end() - start

    def _read(self, stream: Any, size: int) -> bytes:
        try:
            return bytes(stream.read(size))
        except UnicodeError as error:
            raise InputError(f"{self._file.name}: {error}: {_encoding_hint()}") from error

    def _parse(self, columns: list[str], text: bytes) -> pa.RecordBatch:
        read_csv: Any = pacsv.read_csv
        text = self._syntax.standard(text)
        marked = text.startswith("\ufeff".encode())  # Arrow would drop it, but here it is data
        table = read_csv(
            pa.BufferReader("\ufeff".encode() + text if marked else text),
            read_options=pacsv.ReadOptions(
                use_threads=False, block_size=len(text) + 4, column_names=self.names
            ),
            parse_options=pacsv.ParseOptions(
                delimiter=self._delimiter,
                quote_char=self._options.quote or False,
                newlines_in_values=True,
                ignore_empty_lines=len(self.names) != 1,  # with one column they are empty fields
            ),
            convert_options=pacsv.ConvertOptions(
                check_utf8=not text.isascii(),
                include_columns=columns,
                column_types=dict.fromkeys(self.names, pa.string()),
                null_values=self._nulls,
                strings_can_be_null=True,
                quoted_strings_can_be_null=not self._options.strict_nulls,
            ),
        )
        arrays = []
        for name, column in zip(table.column_names, table.columns, strict=True):
            array = column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()
            arrays.append(self.types.declared(name, array))
        return pa.RecordBatch.from_arrays(arrays, names=table.column_names)

    def _is_row(self, record: Record) -> bool:
        """Whether a record has the header's width. Others are rejected, unless they are blank."""
        found, expected = self._syntax.width(record.text), len(self.names)
        if found != expected and record.text.strip(b" \t\r\n\x1a"):
            cause = f"expected {expected} columns, found {found}"
            line = self._file.lines_before() + record.line
            if found > expected and line <= self._skip_lines + TITLE_LINES_MAX:
                cause += (
                    f"; if this line is the header, use {spell('--csv-skip')} {record.line - 1}"
                )
            self._file.reject(record, cause)
        return found == expected

    def _reject_value(self, record: Record, cause: str) -> None:
        self._rejected.add(record.line)
        fault = encoding_fault(record.text)
        self._file.reject(record, f"{fault}: {_encoding_hint()}" if fault else cause)


def _numbered(names: list[str]) -> list[str]:
    """Repeated names with a suffix, as in DuckDB: ``a``, ``a_1``, ``a_2``."""
    taken, unique = set(names), []
    suffixes: dict[str, Iterator[int]] = {}
    for name in names:
        if name in suffixes:
            numbered = (f"{name}_{number}" for number in suffixes[name])
            unique.append(next(candidate for candidate in numbered if candidate not in taken))
            taken.add(unique[-1])
        else:
            suffixes[name] = count(1)
            unique.append(name)
    return unique


def _option(delimiter: str) -> str:
    return f"{spell('--csv-delimiter')} " + ("TAB" if delimiter == "\t" else repr(delimiter))


def _encoding_hint() -> str:
    return f"specify the encoding, as with {spell('--csv-encoding', 'cp1252')}"


def _quote_hint() -> str:
    return f"{spell('--csv-quote')} '' reads quotes as ordinary text"
