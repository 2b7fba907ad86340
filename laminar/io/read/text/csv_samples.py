"""Schema inference for CSV files, from their first block or from all rows.

When bad rows are skipped, the whole file is scanned and its piece gets the number of good rows.
The reader checks that number, so it cannot drop a row that the report does not list.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from typing import Final

import pyarrow as pa

from laminar.errors import InputError
from laminar.io.conversion import exact
from laminar.io.input_options import CsvOptions
from laminar.io.memory_budget import RECORD_BYTES_MIN
from laminar.io.nested import is_text
from laminar.io.read.file_facts import FileFacts, Piece, byte_pieces, row_bytes_of
from laminar.io.read.plan import CsvDialect
from laminar.io.read.sources import SourceFile
from laminar.io.read.text import csv_pieces
from laminar.io.read.text.csv_dialect import HEAD_BYTES, dialect_of, head_of
from laminar.io.read.text.csv_hints import (
    Hint,
    hint_for,
    hint_for_points,
    looks_typed,
    points_error,
)
from laminar.io.read.text.csv_marks import Marks, marks_of, may_have_other_marks
from laminar.io.read.text.csv_reader import CsvReader
from laminar.io.read.text.csv_types import Types, candidates, order_of, stands_for, type_named
from laminar.io.read.text.records import TextFile

SCAN_THREADS_MAX: Final = 8


@dataclass(slots=True)
class _CsvScan:
    """What some rows of a CSV file show."""

    types: list[Types | None]
    ambiguous: Collection[str] = ()
    """See :attr:`.Marks.ambiguous`."""
    rows: int = 0
    size_bytes: int = 0
    hints: dict[str, Hint] = field(default_factory=dict)

    @property
    def is_final(self) -> bool:
        """A single candidate stays, and the reader checks the values of a declared type."""
        return all(column_types and len(column_types) == 1 for column_types in self.types)

    def add(self, batch: pa.RecordBatch, reader: CsvReader) -> None:
        for position, (name, text) in enumerate(zip(reader.names, batch.columns, strict=True)):
            before = self.types[position]
            types = self.types[position] = reader.types.fitting(name, text, before)
            if not (types and reader.types.may_doubt(name)) or (before and is_text(before[0])):
                continue
            if name in self.ambiguous:
                self.types[position] = (pa.string(),)
                self.hints[name] = hint_for_points(name, text, reader)
            elif is_text(types[0]) and (before or looks_typed(text)):
                self.hints[name] = hint_for(name, text, types, reader)
        self.rows, self.size_bytes = self.rows + len(batch), self.size_bytes + batch.nbytes


def inspect_csv(
    source: SourceFile,
    file: TextFile,
    whole: bool,
    options: CsvOptions,
    stored: Mapping[str, pa.DataType],
) -> FileFacts:
    """The columns of a CSV file, and the types that fit each, unless they are ``stored``."""
    head = head_of(file, options)
    dialect = dialect_of(file, options, head)
    marks, is_stated = Marks(), options.decimal_comma or options.thousands or options.all_text
    finds_marks = file.rules.since_0_8 and not is_stated
    find_marks = partial(_marks, options, stored, dialect)
    inspect = partial(_inspect_csv, source, whole, options, stored, dialect, head)
    if finds_marks and may_have_other_marks(head, dialect.delimiter):
        marks = find_marks(replace(file, block_bytes=HEAD_BYTES), blocks=1)
    if marks.is_open and marks.ambiguous:
        return inspect(file, find_marks(file, blocks=None))
    facts = inspect(file, marks)
    has_points = dialect.delimiter == ";" and any(map(_has_fraction, facts.schema.types))
    has_commas = any(hint.depends_on_mark for hint in facts.options.values())
    if finds_marks and marks.is_open and (has_points or has_commas):
        in_all_rows = find_marks(file, blocks=None)
        if in_all_rows.decimal or in_all_rows.ambiguous:
            return inspect(_unreported(file), in_all_rows)
    return facts


def _has_fraction(kind: pa.DataType) -> bool:
    return pa.types.is_floating(kind) or pa.types.is_decimal(kind)


def _marks(
    options: CsvOptions,
    stored: Mapping[str, pa.DataType],
    dialect: CsvDialect,
    file: TextFile,
    blocks: int | None,
) -> Marks:
    given = {**stored, **{name: type_named(kind) for name, kind in options.types.items()}}
    numbers = {name for name, kind in given.items() if exact.is_number(kind)}
    reader = CsvReader(_unreported(file), replace(options, types={}), dialect)
    batches = reader.batches(set(reader.names) - (given.keys() - numbers))
    marks = marks_of(islice(batches, blocks), dialect.delimiter, numbers)
    # A column that is declared as fractions has decimal points, unless the file shows commas.
    return marks._replace(ambiguous=marks.ambiguous.difference(options.types))


def _unreported(file: TextFile) -> TextFile:
    """For a pass that must not list the bad rows a second time."""
    return replace(file, on_bad_row=file.on_bad_row and (lambda *_: None))


def _inspect_csv(
    source: SourceFile,
    whole: bool,
    options: CsvOptions,
    stored: Mapping[str, pa.DataType],
    dialect: CsvDialect,
    head: bytes,
    file: TextFile,
    marks: Marks,
) -> FileFacts:
    dialect = replace(dialect, decimal_mark=marks.decimal)
    given = _exact_in_csv(file, options, dialect, stored)
    if ambiguous := marks.ambiguous.intersection(given):
        raise points_error(file.name, min(ambiguous))
    new_reader = partial(CsvReader, options=options, dialect=dialect, exact=given)
    reader = new_reader(file)
    names, counted = reader.names, file.on_bad_row is not None
    nothing = pa.nulls(0, pa.string())
    scan = _CsvScan([reader.types.fitting(name, nothing) for name in names], marks.ambiguous)
    divided: tuple[Piece, ...] = ()
    if csv_pieces.is_divisible(file, options):
        divided = byte_pieces(source, csv_pieces.PIECE_BYTES, 1)
    for batch in reader.batches():
        scan.add(batch, reader)
        if whole and divided:
            if _scan_pieces(file, new_reader, divided, scan):
                break
            divided = ()
        if scan.rows and not counted and (not whole or scan.is_final):
            break
    columns = list(zip(names, scan.types, strict=True))
    if file.rules.since_0_8:
        unnamed = set(reader.unnamed).difference(stored)
        empty = tuple(name for name, types in columns if name in unnamed and not types)
        columns = [(name, types) for name, types in columns if name not in empty]
        dialect = replace(dialect, empty_columns=empty)
    schema = pa.schema((name, stands_for((types or [pa.string()])[0])) for name, types in columns)
    one_piece = Piece(csv_pieces.WHOLE, scan.rows if counted else None, source.size_bytes)
    return FileFacts(
        source,
        schema,
        divided if divided and not counted else (one_piece,),
        scan.size_bytes / scan.rows if scan.rows else row_bytes_of(schema),
        fitting=tuple(types for _, types in columns),
        options=scan.hints,
        dialect=dialect,
        head=head if source.may_grow else b"",
        assumed_points=marks.assumed.difference(options.types),
        is_sample=not (whole or counted),
        notes=reader.notes,
        inspected_rows=scan.rows,
        exact=tuple(name for name in names if name in given),
    )


def _exact_in_csv(
    file: TextFile, options: CsvOptions, dialect: CsvDialect, stored: Mapping[str, pa.DataType]
) -> dict[str, pa.DataType]:
    """Dates such as ``14/01/2026`` are left to inference, which needs all of them for the order."""
    given = {
        name: kind
        for name, kind in stored.items()
        if exact.is_parsed(kind) and name not in options.types and not options.all_text
    }
    moments = [name for name, kind in given.items() if kind == pa.date32()]
    if file.rules.since_0_8:
        moments += [name for name, kind in given.items() if pa.types.is_timestamp(kind)]
    if moments and not options.date_order:
        reader = CsvReader(_unreported(file), options, dialect)
        if batch := next(reader.batches(moments), None):
            for name in set(moments).intersection(reader.names):
                types = reader.types.fitting(name, batch[name]) or ()
                if any(map(order_of, types)) and is_text(types[0]):
                    del given[name]
    return given


def _scan_pieces(
    file: TextFile,
    new_reader: Callable[[TextFile], CsvReader],
    pieces: Sequence[Piece],
    sample: _CsvScan,
) -> bool:
    """Extend ``sample`` in parallel. False after a fault, which only a whole scan can place."""
    file = replace(file, before_growing=None, record_bytes_max=RECORD_BYTES_MIN)

    def scanned(piece: Piece) -> _CsvScan:
        reader, scan = new_reader(file), _CsvScan(list(sample.types), sample.ambiguous)
        if scan.is_final:
            reader.check(piece.index)
        else:
            for batch in reader.batches(piece=piece.index):
                scan.add(batch, reader)
        return scan

    with ThreadPoolExecutor(min(SCAN_THREADS_MAX, os.cpu_count() or 1)) as threads:
        try:
            found = list(threads.map(scanned, pieces))
        except InputError:
            return False
    columns: list[tuple[str, Types | None]] = []
    for scan in found:  # by position, as names may repeat
        columns += [(str(position), types) for position, types in enumerate(scan.types)]
        sample.hints = scan.hints | sample.hints
    sample.types = list(candidates(columns).values())
    return True
