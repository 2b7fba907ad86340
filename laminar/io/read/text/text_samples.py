"""What the first rows of a text file tell: names and types of columns, and how large rows are."""

from __future__ import annotations

from typing import Final

import pyarrow as pa

from laminar.errors import InputError
from laminar.io.input_options import CsvOptions
from laminar.io.read.file_facts import FileFacts, Piece, row_bytes_of
from laminar.io.read.sources import SourceFile
from laminar.io.read.text.csv_hints import options_for
from laminar.io.read.text.csv_reader import read_text
from laminar.io.read.text.csv_types import ColumnTypes, Types, settle
from laminar.io.read.text.json_reader import PIECE_BYTES, blocks_of, inferred, is_divisible

SAMPLE_BYTES: Final = 1 << 20


def inspect_csv(source: SourceFile, whole: bool, options: CsvOptions) -> FileFacts:
    """Types are inferred from the rows of the first block, or from all."""
    batches = read_text(source.name, SAMPLE_BYTES, options)
    columns = ColumnTypes(options)
    names: list[str] = []
    types: list[Types | None] = []
    hints: dict[str, str] = {}
    rows = size_bytes = 0
    for batch in batches:
        names = names or batch.schema.names
        before = types or [None] * len(names)
        types = [columns.fitting(*each) for each in zip(names, batch.columns, before, strict=True)]
        if not options.all_text:
            hints = hints or options_for(batch, types)
        rows, size_bytes = rows + batch.num_rows, size_bytes + batch.nbytes
        if rows and not whole:
            break
    kinds = settle(zip(names, types, strict=True))
    schema = pa.schema([(name, kinds[name]) for name in names])
    row_bytes = size_bytes / rows if rows else row_bytes_of(schema)
    piece = Piece(0, None, source.size_bytes)
    return FileFacts(
        source,
        schema,
        (piece,),
        row_bytes,
        fitting=tuple(types),
        options=hints,
    )


def inspect_json(source: SourceFile, whole: bool) -> FileFacts:
    """Types are inferred from the first lines, or from all."""
    schema = pa.schema([])
    row_bytes = 0.0
    for block in blocks_of(source.name, SAMPLE_BYTES):
        found = inferred(block)
        schema = pa.unify_schemas([schema, found], promote_options="permissive")
        row_bytes = row_bytes or len(block) / max(1, block.count(b"\n"))
        if not whole:
            break
    if not schema.names:
        raise InputError(f"{source.name}: no objects with values: leave it out")
    size = source.size_bytes
    piece_bytes = PIECE_BYTES if is_divisible(source.name) else size
    pieces = tuple(
        Piece(number, None, min(piece_bytes, size - start))
        for number, start in enumerate(range(0, size, piece_bytes))
    )
    return FileFacts(source, schema, pieces, max(row_bytes, row_bytes_of(schema)))
