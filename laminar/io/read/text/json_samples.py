"""Schema inference for JSON files, from their first block or from all rows.

Bad rows are counted as for CSV: see :mod:`.csv_samples`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import pyarrow as pa

from laminar.errors import InputError
from laminar.io.conversion import exact
from laminar.io.nested import Field, FieldPath, is_text, leaves, map_fields
from laminar.io.read.file_facts import FileFacts, Piece, byte_pieces, row_bytes_of
from laminar.io.read.sources import SourceFile
from laminar.io.read.text import json_blocks
from laminar.io.read.text.csv_types import type_named
from laminar.io.read.text.json_fields import SPARSE_NOTE
from laminar.io.read.text.json_reader import JsonReader
from laminar.io.read.text.json_types import nested_kinds
from laminar.io.read.text.records import EmptyFileError, TextFile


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
    if not found.names and wanted is None:
        raise InputError(
            f"{source.name}: its JSON objects have no fields: remove it from the input"
        )
    schema = found if file.rules.legacy else map_fields(found, _storable)
    notes = tuple(
        f"column {field.name!r}: objects that are empty in all rows become null"
        for field, before in zip(schema, found, strict=True)
        if field != before and (wanted is None or field.name in wanted)
    )
    if reader.has_many_fields:
        notes += (SPARSE_NOTE,)
    pieces: tuple[Piece, ...] = (Piece(0, rows if counted else None, source.size_bytes),)
    if not counted and json_blocks.is_divisible(file):
        pieces = byte_pieces(source, json_blocks.PIECE_BYTES, 0)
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


def _storable(_: FieldPath, field: Field) -> Field:
    """Parquet cannot store a struct without fields."""
    return field.with_type(pa.null()) if field.type == pa.struct([]) else field
