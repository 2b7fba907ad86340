"""CSV reader: splits a file into blocks of valid records, which Arrow parses.

Invariant: whether a record is accepted depends on that record alone, never on the block size.
"""

from __future__ import annotations

import shlex
import sys
from collections import deque
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from functools import cache, partial, reduce
from itertools import count, islice
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv as pacsv

from laminar.io.input_options import CsvOptions
from laminar.io.location import shown_name
from laminar.io.read.plan import CsvDialect, Rules
from laminar.io.read.text.csv_columns import ColumnTypes
from laminar.io.read.text.csv_dialect import HEAD_BYTES, dialect_of, head_of
from laminar.io.read.text.csv_layout import TITLE_LINES_MAX
from laminar.io.read.text.csv_pieces import WHOLE, bytes_of, lines_before
from laminar.io.read.text.csv_syntax import LINE_END, Syntax, count_lines
from laminar.io.read.text.csv_types_migration import EarlierColumnTypes
from laminar.io.read.text.records import (
    EmptyFileError,
    Record,
    TextFile,
    bisect,
    encoding_fault,
    encoding_hint,
)
from laminar.support.option_names import spell

COLUMNS_MAX: Final = 100_000


def column_types(
    options: CsvOptions,
    rules: Rules,
    exact: Mapping[str, pa.DataType] | None = None,
    decimal_mark: str = "",
) -> ColumnTypes:
    """The conversions of these ``rules``."""
    kind = ColumnTypes if rules.since_0_8 else EarlierColumnTypes
    return kind(options, rules, exact, decimal_mark)


class CsvReader:
    """Reads one file. Raises :class:`~laminar.errors.InputError` with the line of a fault."""

    def __init__(
        self,
        file: TextFile,
        options: CsvOptions,
        dialect: CsvDialect | None = None,
        renames: Mapping[str, str] | None = None,
        exact: Mapping[str, pa.DataType] | None = None,
    ) -> None:
        self._file = self._whole = file
        self._options = options
        self._dialect = dialect = dialect or dialect_of(file, options, head_of(file, options))
        self.types = column_types(options, file.rules, exact, dialect.decimal_mark)
        self._syntax_with = partial(Syntax, dialect.delimiter, options, lenient=file.rules.legacy)
        self._syntax = self._syntax_with(trim=bool(options.trim))
        self._nulls = list(options.nulls)
        if options.strict_nulls or not options.nulls:
            self._nulls.append("")
        self._has_quoted_nulls = not options.strict_nulls and (
            bool(options.nulls) or dialect.quotes_all or not file.rules.since_0_8
        )
        self._quoted_null = 2 * options.quote.encode() if dialect.quotes_all else b""
        self._checks_quotes = file.rules.since_0_8 and not (dialect.quotes_lines or options.escape)
        self._skip_lines = dialect.skip_lines
        self._block = Record(1, b"")
        self._rejected: set[int] = set()
        self.notes: tuple[str, ...] = ()
        self.unnamed: list[str] = []
        """The ``names`` of the columns that have none in the header."""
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
        for block, line_count in self._blocks_of(piece):
            self._block, self._rejected = block, set()
            try:
                batches = [parse(block.text)]
            except pa.ArrowInvalid:
                batches = []
            if not batches or len(batches[0]) < line_count:
                self._check_quotes(block)
            if batches:
                batches = [self._without_empty_rows(batches[0], block.text)]
            else:
                records = list(filter(self._is_row, self._syntax.records(block)))
                batches = list(bisect(records, parse, self._reject_value))
            if batches:
                yield from pa.Table.from_batches(batches).combine_chunks().to_batches()

    def check(self, piece: int) -> None:
        """Raise unless a piece consists of whole records."""
        deque(self._blocks_of(piece), 0)

    def place_of(self, row: int) -> str:
        """The file and line of a row of the latest batch."""
        lines = (
            line
            for line, text in self._syntax.records(self._block)
            if self._syntax.width(text) == len(self.names)
            and not (self._is_empty(text) or line in self._rejected)
        )
        line = self._file.lines_before() + next(islice(lines, row, None))
        return f"{shown_name(self._file.name)}: line {line:,}"

    def _check_quotes(self, block: Record) -> None:
        """Not a bad row, because skipping it would lose the rows that it has swallowed."""
        quote, syntax = self._options.quote, self._syntax
        if not (self._checks_quotes and quote and quote.encode() in block.text):
            return
        if syntax.may_swallow_rows(block.text, len(self.names)):
            for line, text in syntax.records(block):
                if syntax.swallows_rows(text):
                    raise self._file.error(
                        line,
                        f"a quoted field has lines that look like rows: {_quote_hint()}, and "
                        f"{spell('--csv-escape')} {shlex.quote(quote)} reads them as one field",
                    )

    def _without_empty_rows(self, batch: pa.RecordBatch, text: bytes) -> pa.RecordBatch:
        has_nulls = all(column.null_count for column in batch.columns)
        if not self._file.rules.since_0_8 or ("" in self._nulls and not has_nulls):
            return batch
        syntax = self._syntax
        if not syntax.may_have_empty(syntax.standard(text), len(self.names), self._quoted_null):
            return batch
        fields = self._table(
            text,
            column_types=dict.fromkeys(self.names, pa.binary()),
            null_values=[""],
            quoted_strings_can_be_null=self._dialect.quotes_all,
        )
        has_value = reduce(pc.or_, (column.is_valid() for column in fields.columns))
        return batch.filter(has_value.combine_chunks())

    def _is_empty(self, record: bytes) -> bool:
        if not self._file.rules.since_0_8:
            return False
        return not record.strip(b"\r\n") or self._syntax.is_empty(record, self._quoted_null)

    def _read_header(self) -> list[str]:
        options = self._options
        detect = options.trim is None and not self._file.rules.legacy
        syntax = self._syntax_with(trim=detect or bool(options.trim))
        file = replace(self._file, block_bytes=HEAD_BYTES, on_bad_row=None)
        head = next((block for block, _ in self._blocks(file, syntax) if block.text.strip()), None)
        if head is None:
            raise EmptyFileError(f"{file.name}: the file is empty and has no header")
        header = next(record for record in syntax.records(head) if record.text.strip())
        if fault := encoding_fault(header.text):
            raise file.error(header.line, f"{fault}: {encoding_hint()}")
        if syntax.width(header.text) > COLUMNS_MAX:
            raise file.error(header.line, f"the header has more than {COLUMNS_MAX:,} columns")
        fields = syntax.fields(header.text)
        names = [syntax.value(field) for field in fields]
        self._skip_lines = header.line - 1 + count_lines(header.text)
        if detect and any(field != field.strip(b" ") for field in fields):
            padded = len(fields) > 1 and all(field.startswith(b" ") for field in fields[1:])
            self._syntax = syntax if padded else self._syntax
            what = "fields" if padded else "column names"
            self.notes = (
                f"spaces around CSV {what} were removed ({spell('--no-csv-trim')} keeps them)",
            )
        unique = _numbered(names) if file.rules.since_0_3 else names
        renamed = list(zip(names, unique, strict=True))
        self.unnamed = [new for old, new in renamed if not old]
        changes = [f"{old!r} to {new!r}" for old, new in renamed if old not in (new, "")]
        if changes:
            listed = ", ".join(changes[:8]) + (", …" if len(changes) > 8 else "")
            self.notes += (f"repeated CSV column names are renamed: {listed}",)
        return unique

    def _blocks_of(self, piece: int) -> Iterator[tuple[Record, int]]:
        self._file = self._whole
        if piece == WHOLE:
            return self._blocks(self._file, self._syntax)
        part = bytes_of(self._file, piece, self._syntax, len(self.names))
        before = cache(partial(lines_before, self._whole, part.start))
        self._file = replace(self._whole, lines_before=before)
        return self._blocks(self._file, self._syntax, part, has_header=piece == 1)

    def _blocks(
        self, file: TextFile, syntax: Syntax, part: range | None = None, *, has_header: bool = True
    ) -> Iterator[tuple[Record, int]]:
        """Runs of valid records, and their numbers of lines.

        After a quoting fault, reading continues on the next line.
        """
        held, line, ended, after_return = b"", 1, False, False
        skip_lines = self._skip_lines if has_header else 0
        left = sys.maxsize if part is None else len(part)
        with file.open(self._options.encoding) if part is None else file.raw() as stream:
            if part is not None:
                stream.seek(part.start)
            while not ended:
                data = file.read(stream, min(left, file.read_size(len(held))))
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
                        yield Record(line, text), (line_count := count_lines(text))
                        start, line = end, line + line_count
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

    def _table(self, text: bytes, **conversion: Any) -> Any:
        read_csv: Any = pacsv.read_csv
        text = self._syntax.standard(text)
        marked = text.startswith("\ufeff".encode())  # Arrow would drop it, but here it is data
        return read_csv(
            pa.BufferReader("\ufeff".encode() + text if marked else text),
            read_options=pacsv.ReadOptions(
                use_threads=False, block_size=len(text) + 4, column_names=self.names
            ),
            parse_options=pacsv.ParseOptions(
                delimiter=self._dialect.delimiter,
                quote_char=self._options.quote or False,
                newlines_in_values=True,
                ignore_empty_lines=len(self.names) != 1 or self._file.rules.since_0_8,
            ),
            convert_options=pacsv.ConvertOptions(strings_can_be_null=True, **conversion),
        )

    def _parse(self, columns: list[str], text: bytes) -> pa.RecordBatch:
        table = self._table(
            text,
            check_utf8=not text.isascii(),
            include_columns=columns,
            column_types=dict.fromkeys(self.names, pa.string()),
            null_values=self._nulls,
            quoted_strings_can_be_null=self._has_quoted_nulls,
        )
        arrays = []
        for name, column in zip(table.column_names, table.columns, strict=True):
            array = column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()
            arrays.append(self.types.declared(name, array))
        return pa.RecordBatch.from_arrays(arrays, names=table.column_names)

    def _is_row(self, record: Record) -> bool:
        """Whether a record has the header's width. Others are rejected, unless they are blank."""
        if self._is_empty(record.text):
            return False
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
        self._file.reject(record, f"{fault}: {encoding_hint()}" if fault else cause)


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


def _quote_hint() -> str:
    return f"{spell('--csv-quote')} '' reads quotes as ordinary text"
