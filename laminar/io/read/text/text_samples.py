"""Schema inference for text files, from their first block or from all rows.

When bad rows are skipped, the whole file is scanned and its piece gets the number of good rows.
The reader checks that number, so it cannot drop a row that the report does not list.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import pyarrow as pa

from laminar.errors import InputError
from laminar.io.input_options import CsvOptions
from laminar.io.nested import leaves
from laminar.io.read.file_facts import FileFacts, Piece, row_bytes_of
from laminar.io.read.sources import SourceFile
from laminar.io.read.text.csv_hints import Hint, options_for
from laminar.io.read.text.csv_reader import CsvReader
from laminar.io.read.text.csv_types import ColumnTypes, Types
from laminar.io.read.text.json_blocks import PIECE_BYTES, is_divisible
from laminar.io.read.text.json_fields import SPARSE_NOTE
from laminar.io.read.text.json_reader import JsonReader, replace_types
from laminar.io.read.text.records import EmptyFileError, TextFile

_EMPTY_OBJECT: Final = pa.struct([])


def inspect_csv(source: SourceFile, file: TextFile, whole: bool, options: CsvOptions) -> FileFacts:
    """The columns of a CSV file, and the types that fit each."""
    reader = CsvReader(file, options)
    columns = ColumnTypes(options, file.rules)
    names, counted = reader.names, file.on_bad_row is not None
    types: list[Types | None] = [columns.fitting(name, pa.nulls(0, pa.string())) for name in names]
    hints: dict[str, Hint] = {}
    rows = size_bytes = 0
    for batch in reader.batches():
        types = [columns.fitting(*each) for each in zip(names, batch.columns, types, strict=True)]
        if not options.all_text:
            hints = hints or options_for(batch, types, file.name, reader.lines())
        rows, size_bytes = rows + batch.num_rows, size_bytes + batch.nbytes
        # A single candidate is final, and the reader checks the values of a declared type.
        if rows and not counted and (not whole or all(it and len(it) == 1 for it in types)):
            break
    best = [kinds[0] if kinds else pa.string() for kinds in types]
    schema = pa.schema(zip(names, best, strict=True))
    return FileFacts(
        source,
        schema,
        (Piece(0, rows if counted else None, source.size_bytes),),
        size_bytes / rows if rows else row_bytes_of(schema),
        fitting=tuple(types),
        options=hints,
        is_sample=not (whole or counted),
        notes=reader.notes,
    )


def inspect_json(
    source: SourceFile, file: TextFile, whole: bool, wanted: Collection[str] | None, measure: bool
) -> FileFacts:
    """The columns of a JSON file; those that are not ``wanted`` may be missing.

    With ``measure``, the digits of all numbers are counted.
    """
    reader = JsonReader(file, None, wanted, pa.schema([]))
    counted = file.on_bad_row is not None
    rows = size_bytes = 0
    for block_rows, block_bytes in reader.infer(measure=measure):
        rows, size_bytes = rows + block_rows, size_bytes + block_bytes
        if not (whole or counted or measure):
            break
    schema = reader.schema
    if not rows:
        raise EmptyFileError(f"{source.name}: the file has no JSON objects")
    if not schema.names and wanted is None:
        raise InputError(
            f"{source.name}: its JSON objects have no fields: remove it from the input"
        )
    if schema.names and not file.rules.legacy:  # Parquet cannot store a struct without fields
        schema = pa.schema(replace_types(pa.struct(schema), _EMPTY_OBJECT.equals, pa.null()))
    notes = tuple(
        f"column {field.name!r}: objects that are empty in all rows become null"
        for field, found in zip(schema, reader.schema, strict=True)
        if field != found and (wanted is None or field.name in wanted)
    )
    if reader.has_many_fields:
        notes += (SPARSE_NOTE,)
    size = source.size_bytes
    piece_bytes = PIECE_BYTES if not counted and is_divisible(file) else size
    pieces = tuple(
        Piece(number, rows if counted else None, min(piece_bytes, size - start))
        for number, start in enumerate(range(0, size, piece_bytes))
    )
    row_bytes = max(size_bytes / rows, row_bytes_of(pa.schema(leaves(schema))))
    return FileFacts(
        source,
        schema,
        pieces,
        row_bytes,
        notes=notes,
        precision=reader.precision,
        inspected_rows=rows,
    )
