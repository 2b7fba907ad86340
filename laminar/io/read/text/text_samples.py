"""Schema inference for text files, from their first block or from all rows.

When bad rows are skipped, the whole file is scanned and its piece gets the number of good rows.
The reader checks that number, so it cannot drop a row that the report does not list.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import Final

import pyarrow as pa

from laminar.errors import InputError
from laminar.io.conversion import exact
from laminar.io.input_options import CsvOptions
from laminar.io.memory_budget import RECORD_BYTES_MIN
from laminar.io.nested import FieldPath, is_text, leaves
from laminar.io.read.file_facts import FileFacts, Piece, row_bytes_of
from laminar.io.read.sources import SourceFile
from laminar.io.read.text import csv_pieces, json_blocks
from laminar.io.read.text.csv_hints import Hint, options_for
from laminar.io.read.text.csv_reader import CsvReader
from laminar.io.read.text.csv_types import (
    ANY_NUMBER,
    DATE_ORDERS,
    ColumnTypes,
    Types,
    candidates,
    type_named,
)
from laminar.io.read.text.json_fields import SPARSE_NOTE
from laminar.io.read.text.json_reader import JsonReader, replace_types
from laminar.io.read.text.json_types import nested_kinds
from laminar.io.read.text.records import EmptyFileError, TextFile

SCAN_THREADS_MAX: Final = 8

_EMPTY_OBJECT: Final = pa.struct([])


@dataclass(slots=True)
class _CsvScan:
    """What some rows of a CSV file show."""

    types: list[Types | None]
    rows: int = 0
    size_bytes: int = 0
    hints: dict[str, Hint] = field(default_factory=dict)

    @property
    def is_final(self) -> bool:
        """A single candidate stays, and the reader checks the values of a declared type."""
        return all(column_types and len(column_types) == 1 for column_types in self.types)

    def add(self, batch: pa.RecordBatch, columns: ColumnTypes) -> None:
        per_column = zip(batch.schema.names, batch.columns, self.types, strict=True)
        self.types = [columns.fitting(*arguments) for arguments in per_column]
        self.rows, self.size_bytes = self.rows + len(batch), self.size_bytes + batch.nbytes


def inspect_csv(
    source: SourceFile,
    file: TextFile,
    whole: bool,
    options: CsvOptions,
    stored: Mapping[str, pa.DataType],
) -> FileFacts:
    """The columns of a CSV file, and the types that fit each, unless they are ``stored``."""
    given = _exact_in_csv(file, options, stored)
    reader = CsvReader(file, options, exact=given)
    names, counted = reader.names, file.on_bad_row is not None
    scan = _CsvScan([reader.types.fitting(name, pa.nulls(0, pa.string())) for name in names])
    divided: tuple[Piece, ...] = ()
    if csv_pieces.is_divisible(file, options):
        divided = _pieces(source, csv_pieces.PIECE_BYTES, 1)
    for batch in reader.batches():
        scan.add(batch, reader.types)
        if not options.all_text:
            scan.hints = scan.hints or options_for(batch, scan.types, file.name, reader.lines())
        if whole and divided:
            if (types := _types_of_pieces(file, options, given, divided, scan)) is not None:
                scan.types = types
                break
            divided = ()
        if scan.rows and not counted and (not whole or scan.is_final):
            break
    schema = pa.schema(zip(names, map(_first_choice, scan.types), strict=True))
    one_piece = Piece(csv_pieces.WHOLE, scan.rows if counted else None, source.size_bytes)
    return FileFacts(
        source,
        schema,
        divided if divided and not counted else (one_piece,),
        scan.size_bytes / scan.rows if scan.rows else row_bytes_of(schema),
        fitting=tuple(scan.types),
        options=scan.hints,
        is_sample=not (whole or counted),
        notes=reader.notes,
        inspected_rows=scan.rows,
        exact=tuple(name for name in names if name in given),
    )


def _first_choice(types: Types | None) -> pa.DataType:
    kind = types[0] if types else pa.string()
    return pa.float64() if kind == ANY_NUMBER else kind


def _exact_in_csv(
    file: TextFile, options: CsvOptions, stored: Mapping[str, pa.DataType]
) -> dict[str, pa.DataType]:
    """Dates such as ``14/01/2026`` are left to inference, which needs all of them for the order."""
    given = {
        name: kind
        for name, kind in stored.items()
        if exact.is_parsed(kind) and name not in options.types and not options.all_text
    }
    if pa.date32() in given.values() and not options.date_order:
        skipping = replace(file, on_bad_row=file.on_bad_row and (lambda *_: None))
        reader = CsvReader(skipping, options)
        if batch := next(reader.batches(), None):
            for name in [column for column in reader.names if given.get(column) == pa.date32()]:
                types = reader.types.fitting(name, batch[name]) or ()
                has_order = any(order in types for order in DATE_ORDERS.values())
                if has_order and pa.date32() not in types:
                    del given[name]
    return given


def _types_of_pieces(
    file: TextFile,
    options: CsvOptions,
    given: Mapping[str, pa.DataType],
    pieces: Sequence[Piece],
    sample: _CsvScan,
) -> list[Types | None] | None:
    """Scan in parallel. None after any fault, which only a scan from the start can place."""
    file = replace(file, before_growing=None, record_bytes_max=RECORD_BYTES_MIN)

    def scanned(piece: Piece) -> list[Types | None]:
        reader, scan = CsvReader(file, options, exact=given), _CsvScan(sample.types)
        if scan.is_final:
            reader.check(piece.index)
        else:
            for batch in reader.batches(piece=piece.index):
                scan.add(batch, reader.types)
        return scan.types

    with ThreadPoolExecutor(min(SCAN_THREADS_MAX, os.cpu_count() or 1)) as threads:
        try:
            found = list(threads.map(scanned, pieces))
        except InputError:
            return None
    columns: list[tuple[str, Types | None]] = []
    for piece_types in found:  # by position, as names may repeat
        columns += [(str(position), types) for position, types in enumerate(piece_types)]
    return list(candidates(columns).values())


def inspect_json(
    source: SourceFile,
    file: TextFile,
    whole: bool,
    wanted: Collection[str] | None,
    declared: Mapping[str, str],
    stored: Mapping[str, pa.DataType],
    *,
    measure: bool,
    kinds: Mapping[FieldPath, str] | None,
) -> FileFacts:
    """The columns of a JSON file; those that are not ``wanted`` may be missing.

    With ``measure``, the digits of all numbers are counted. Rows with other ``kinds`` are bad.
    """
    given: dict[str, pa.DataType] = {}
    for name, kind in stored.items():
        if is_text(kind):
            given[name] = pa.string()
        elif exact.is_parsed(kind):
            given[name] = kind
    given |= {name: type_named(kind, "--json-types") for name, kind in declared.items()}
    given = {name: kind for name, kind in given.items() if wanted is None or name in wanted}
    reader = JsonReader(file, None, wanted, pa.schema([]), given)
    kinds = {**(kinds or {}), **nested_kinds(stored)}
    counted = file.on_bad_row is not None
    rows = size_bytes = 0
    for block_rows, block_bytes in reader.infer(measure=measure, kinds=kinds):
        rows, size_bytes = rows + block_rows, size_bytes + block_bytes
        if not (whole or counted or measure):
            break
    if not rows:
        raise EmptyFileError(f"{source.name}: the file has no JSON objects")
    found = pa.schema(
        column.with_type(given.get(column.name, column.type)) for column in reader.schema
    )
    schema = found
    if not schema.names and wanted is None:
        raise InputError(
            f"{source.name}: its JSON objects have no fields: remove it from the input"
        )
    if schema.names and not file.rules.legacy:  # Parquet cannot store a struct without fields
        schema = pa.schema(replace_types(pa.struct(schema), _EMPTY_OBJECT.equals, pa.null()))
    notes = tuple(
        f"column {field.name!r}: objects that are empty in all rows become null"
        for field, before in zip(schema, found, strict=True)
        if field != before and (wanted is None or field.name in wanted)
    )
    if reader.has_many_fields:
        notes += (SPARSE_NOTE,)
    pieces: tuple[Piece, ...] = (Piece(0, rows if counted else None, source.size_bytes),)
    if not counted and json_blocks.is_divisible(file):
        pieces = _pieces(source, json_blocks.PIECE_BYTES, 0)
    return FileFacts(
        source,
        schema,
        pieces,
        max(size_bytes / rows, row_bytes_of(pa.schema(leaves(schema)))),
        notes=notes,
        precision=reader.precision,
        inspected_rows=rows,
        exact=tuple(name for name in schema.names if name in given),
        votes=reader.votes,
    )


def _pieces(source: SourceFile, piece_bytes: int, first: int) -> tuple[Piece, ...]:
    size = source.size_bytes
    return tuple(
        Piece(number, None, min(piece_bytes, size - start))
        for number, start in enumerate(range(0, size, piece_bytes), first)
    )
