"""File inspection: the schema, pieces and encodings of a file, without a full read."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

import msgspec
import pyarrow as pa

from laminar.arrow.buffer.mapped import MappedFile
from laminar.arrow.decompression_limit import inflated_sizes
from laminar.errors import ConfigError, InputError, ProtocolError
from laminar.io.dialects import categories
from laminar.io.dialects.pandas import range_index
from laminar.io.hive import keys_of
from laminar.io.input_options import CsvOptions
from laminar.io.memory_budget import RECORD_BYTES_MIN, STREAM_LIMIT_BYTES
from laminar.io.nested import FieldPath
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.file_facts import READ_ERRORS, FileFacts, Piece, Unit, row_bytes_of, unreadable
from laminar.io.read.parquet.facts import inspect_parquet
from laminar.io.read.parquet.footer import footer_of, for_sparse_copy
from laminar.io.read.parquet.siblings import Siblings
from laminar.io.read.plan import FORMATS
from laminar.io.read.sources import SourceFile, local_path
from laminar.io.read.text.bad_rows import BadRows
from laminar.io.read.text.csv_samples import inspect_csv
from laminar.io.read.text.json_samples import inspect_json
from laminar.io.read.text.records import TextFile
from laminar.io.schema import without

SAMPLE_BYTES: Final = 1 << 20
"""The types of a text file are inferred from a block of this size."""

ARROW_FILE_MAGIC: Final = b"ARROW1"
ARROW_FILE_START_BYTES: Final = 8
"""After the padded magic, an Arrow file has the streaming format."""

FEATHER_V1_MAGIC: Final = b"FEA1"


def inspect(
    source: SourceFile,
    *,
    whole_csv: bool = False,
    csv: CsvOptions = CsvOptions(),  # noqa: B008 - a value that never changes
    json_types: Mapping[str, str] | None = None,
    stored: pa.Schema | None = None,
    wanted: Collection[str] | None = None,
    compared: Collection[str] = (),
    sample_int96: bool = False,
    record_bytes_max: int = RECORD_BYTES_MIN,
    memory_limit_bytes: int = STREAM_LIMIT_BYTES,
    bad_rows: BadRows | None = None,
    before_growing: Callable[[int], None] | None = None,
    measure: bool = False,
    kinds: Mapping[FieldPath, str] | None = None,
    siblings: Siblings | None = None,
    keep_footer: bool = False,
) -> FileFacts:
    """Inspect one file; with ``whole_csv``, scan a CSV or JSON file completely.

    Size estimates cover only the ``wanted`` columns, if given; the schema has the others too.
    ``compared`` are the filter columns. Raises :class:`~laminar.errors.InputError` if the file
    cannot be read.

    With ``sample_int96`` the first rows decide the unit of INT96 columns, and reading may raise
    :class:`~laminar.errors.ColumnTypeError`. With ``bad_rows``, text files are scanned completely
    and their malformed rows are added to it. A column of a text file that is ``stored`` in the
    output has that type. For ``measure`` and ``kinds``, see ``json_samples.inspect_json``.
    """
    if source.is_empty_table and source.schema is not None:
        schema = _table_columns(source.schema, source)
        return FileFacts(source, schema, (), row_bytes_of(schema))
    try:
        prefix_bytes = source.size_bytes if source.may_grow else None
        needs_tail = source.format == "parquet"
        opened = InputFile(source.name, needs_tail=needs_tail, prefix_bytes=prefix_bytes)
        seen = opened.fingerprint(source.rules)  # first, so that changes while reading are detected
        if source.deletes is not None:
            source = replace(source, deleted=source.deletes.load(source))
        footer = footer_of(opened) if source.format == "parquet" else b""
        if source.format == "parquet":
            siblings = None if compared else siblings  # a filter needs the statistics
            facts = siblings.facts_of(source, footer) if siblings else None
            if facts is None:
                facts = inspect_parquet(
                    source, opened, footer, wanted, compared, sample=sample_int96
                )
                if siblings is not None:
                    siblings.add(facts, footer)
        elif source.format == "arrow":
            facts = _inspect_arrow(source, opened)
        else:
            on_bad_row = None if bad_rows is None else bad_rows.add
            text = TextFile(
                source.name,
                SAMPLE_BYTES,
                record_bytes_max,
                on_bad_row,
                source.rules,
                before_growing,
                memory_limit_bytes,
                opened,
            )
            given, declared = _stored_types(source, stored, wanted), json_types or {}
            if source.format == "csv":
                facts = inspect_csv(source, text, whole_csv, csv, given)
            else:
                facts = inspect_json(
                    source, text, whole_csv, wanted, declared, given, measure=measure, kinds=kinds
                )
    except (ConfigError, InputError):
        raise
    except READ_ERRORS as error:
        raise unreadable(source.name, FORMATS[source.format], error) from error
    if source.schema is not None and facts.scan is not None:
        # A delete or a rename changes the rows, but not the file.
        seen += f" scan {zlib.crc32(msgspec.json.encode(facts.scan)):08x}"
    schema = facts.schema if source.schema is None else _table_columns(source.schema, source)
    kept = for_sparse_copy(footer, opened.size) if keep_footer and footer and opened.remote else b""
    return replace(facts, fingerprint=seen, schema=schema, footer=kept)


def _table_columns(table: pa.Schema, source: SourceFile) -> pa.Schema:
    return without(table, [name for name, _ in source.keys]) if source.keys else table


def _stored_types(
    source: SourceFile, stored: pa.Schema | None, wanted: Collection[str] | None
) -> dict[str, pa.DataType]:
    """The types of the ``stored`` columns, except those whose values folders may replace."""
    if not (stored and source.rules.since_0_4):
        return {}
    folders = dict(keys_of(source.name))
    fields = [field for field in stored if wanted is None or field.name in wanted]
    return {field.name: field.type for field in fields if field.name not in folders}


def _inspect_arrow(source: SourceFile, opened: InputFile) -> FileFacts:
    legacy = source.rules.legacy
    with opened.open() as file:
        magic = file.read(len(ARROW_FILE_MAGIC))
        if magic.startswith(FEATHER_V1_MAGIC):
            raise InputError(f"{source.name}: Feather version 1 is not supported")
        file.seek(0)
        if magic != ARROW_FILE_MAGIC:
            with pa.ipc.open_stream(file) as stream:
                schema = stream.schema
            pieces: tuple[Piece, ...] = (Piece(0, None, source.size_bytes),)
            unit = _largest_batch(source, 0, 0)
        else:
            with pa.ipc.open_file(file) as reader:
                schema, count = reader.schema, reader.num_record_batches
            pieces = tuple(Piece(i, None, source.size_bytes // count) for i in range(count))
            mean_bytes = source.size_bytes // max(1, count)
            unit = _largest_batch(source, ARROW_FILE_START_BYTES, mean_bytes)
        found: categories.Categories = {}
        if not legacy and (names := categories.open_columns(schema)):
            found = categories.collect(arrow_columns(file, [*map(schema.names.index, names)]))
        index = None if legacy else range_index(schema)
        if index and len(index.values) == sum(map(len, arrow_columns(file, [0]))):
            schema = index.in_schema(schema)
        row_bytes = row_bytes_of(schema)
        if opened.path is not None and not unit.size_bytes:
            row_bytes = max(row_bytes, _mapped_row_bytes(opened.path))
        return FileFacts(source, schema, pieces, row_bytes, unit=unit, categories=found)


def _mapped_row_bytes(path: str) -> float:
    """The mean row of the first batch of an uncompressed Arrow file; reads only its metadata."""
    with open(path, "rb") as opened:
        file = pa.BufferReader(MappedFile(opened).buffer)
    first = next(arrow_batches(file), None)
    return first.get_total_buffer_size() / len(first) if first else 0.0


def arrow_batches(
    file: pa.NativeFile, pieces: Iterable[int] | None = None, options: Any = None
) -> Iterator[pa.RecordBatch]:
    """The batches ``pieces`` of an Arrow file, by default all. A stream is a single piece."""
    file.seek(0)
    magic = file.read(len(ARROW_FILE_MAGIC))
    file.seek(0)
    if magic != ARROW_FILE_MAGIC:
        yield from pa.ipc.open_stream(file, options=options)
        return
    reader = pa.ipc.open_file(file, options=options)
    yield from map(reader.get_batch, range(reader.num_record_batches) if pieces is None else pieces)


def arrow_columns(file: pa.NativeFile, positions: list[int]) -> Iterator[pa.RecordBatch]:
    """Some columns of all batches of an Arrow file or stream."""
    options = pa.ipc.IpcReadOptions(included_fields=positions, use_threads=False)
    for batch in arrow_batches(file, options=options):
        batch.validate(full=True)
        yield batch


def _largest_batch(source: SourceFile, start: int, remote_bytes: int) -> Unit:
    """The largest batch that needs memory. Uncompressed local batches are mapped and need none.

    ``remote_bytes`` is the estimate for a remote file. The first message is at ``start``.
    """
    local = local_path(source.name)
    if local is None:
        return Unit("a record batch", remote_bytes)
    with open(local, "rb") as file:
        body = memoryview(MappedFile(file).buffer)
    try:
        size = max(inflated_sizes(body, start), default=0)
    except ProtocolError:  # not in the fabric's format; the reader will report real corruption
        size = 0
    return Unit("a compressed record batch", size)
