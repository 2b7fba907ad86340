"""File inspection: the schema, pieces and encodings of a file, without a full read."""

from __future__ import annotations

import dataclasses
import zlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec
import pyarrow as pa

from laminar.errors import ConfigError, InputError, ProtocolError
from laminar.io.dialects import categories
from laminar.io.dialects.pandas import range_index
from laminar.io.hive import keys_of
from laminar.io.input_options import CsvOptions
from laminar.io.memory_budget import PAGES_BYTES_MIN, RECORD_BYTES_MIN, STREAM_LIMIT_BYTES
from laminar.io.nested import storage
from laminar.io.read.decoding import short_decimals
from laminar.io.read.file_facts import (
    READ_ERRORS,
    FileFacts,
    Piece,
    Unit,
    fixed_bytes,
    row_bytes_of,
    unreadable,
)
from laminar.io.read.pages import page_header, pages_of
from laminar.io.read.parquet_input import ParquetInput
from laminar.io.read.plan import FORMATS
from laminar.io.read.sources import SourceFile, fingerprint, local_path, locate
from laminar.io.read.tables.scan import Scanner, scan_of, stored_names
from laminar.io.read.text.bad_rows import BadRows
from laminar.io.read.text.records import TextFile
from laminar.io.read.text.text_samples import inspect_csv, inspect_json
from laminar.io.read.where.pruning import holds_only, ranges_of
from laminar.io.schema import without
from laminar.shuffle.arrow.decompression_limit import inflated_sizes
from laminar.shuffle.buffer.mapped import MappedFile

SAMPLED_ROW_GROUPS: Final = 32
"""Encodings are looked up in this many row groups of a file, spread over it."""

DICTIONARY_BYTES_MAX: Final = 16 << 10
"""A column whose dictionary page is larger is not held as dictionary indices."""

DICTIONARY_SHARE_MAX: Final = 0.25
"""Nor is one whose dictionary is more than this share of its data."""

INDEX_BYTES_MAX: Final = 4
"""Upper bound on the size of a dictionary index."""

PAGE_HEADER_BYTES_MAX: Final = 16 << 10
"""Page headers can be this large because they hold minimum and maximum values."""

SAMPLE_BYTES: Final = 1 << 20
"""The types of a text file are inferred from a block of this size."""

INSPECTION_BUFFER_BYTES: Final = 1 << 20

ARROW_FILE_MAGIC: Final = b"ARROW1"
ARROW_FILE_START_BYTES: Final = 8
"""After the padded magic, an Arrow file has the streaming format."""

FEATHER_V1_MAGIC: Final = b"FEA1"


def inspect(
    source: SourceFile,
    *,
    whole_csv: bool = False,
    csv: CsvOptions = CsvOptions(),  # noqa: B008 - a value that never changes
    wanted: Collection[str] | None = None,
    compared: Collection[str] = (),
    sample_int96: bool = False,
    record_bytes_max: int = RECORD_BYTES_MIN,
    memory_limit_bytes: int = STREAM_LIMIT_BYTES,
    bad_rows: BadRows | None = None,
    before_growing: Callable[[int], None] | None = None,
    measure: bool = False,
) -> FileFacts:
    """Inspect one file; with ``whole_csv``, scan a CSV or JSON file completely.

    Size estimates cover only the ``wanted`` columns, if given; the schema has the others too.
    ``compared`` are the filter columns. Raises :class:`~laminar.errors.InputError` if the file
    cannot be read.

    With ``sample_int96`` the first rows decide the unit of INT96 columns, and reading may raise
    :class:`~laminar.errors.ColumnTypeError`. With ``bad_rows``, text files are scanned completely
    and their malformed rows are added to it. ``measure`` scans a JSON file to count the digits of
    its numbers.
    """
    on_bad_row = None if bad_rows is None else bad_rows.add
    text = TextFile(
        source.name,
        SAMPLE_BYTES,
        record_bytes_max,
        on_bad_row,
        source.rules,
        before_growing,
        memory_limit_bytes,
    )
    inspectors: dict[str, Callable[[SourceFile], FileFacts]] = {
        "parquet": partial(
            _inspect_parquet,
            wanted=wanted,
            compared=compared,
            sample=sample_int96,
            legacy=source.rules.legacy,
        ),
        "arrow": partial(_inspect_arrow, legacy=source.rules.legacy),
        "csv": partial(inspect_csv, file=text, whole=whole_csv, options=csv),
        "json": partial(inspect_json, file=text, whole=whole_csv, wanted=wanted, measure=measure),
    }
    try:
        seen = fingerprint(source.name)  # taken first, so that changes while reading are detected
        facts = dataclasses.replace(inspectors[source.format](source), fingerprint=seen)
        if source.schema is None:
            return facts
        if facts.scan is not None:  # a delete or a rename changes the rows, but not the file
            seen += f" scan {zlib.crc32(msgspec.json.encode(facts.scan)):08x}"
        folders = [name for name, _ in source.keys or ()]
        return dataclasses.replace(facts, fingerprint=seen, schema=without(source.schema, folders))
    except (ConfigError, InputError):
        raise
    except READ_ERRORS as error:
        raise unreadable(source.name, FORMATS[source.format], error) from error


def _inspect_parquet(
    source: SourceFile,
    wanted: Collection[str] | None,
    compared: Collection[str],
    *,
    sample: bool,
    legacy: bool,
) -> FileFacts:
    filesystem, path = locate(source.name)
    with filesystem.open_input_file(path) as raw:
        file = ParquetInput(source.name, raw, pre_buffer=False, buffer_size=INSPECTION_BUFFER_BYTES)
        metadata, schema = file.metadata, file.schema_arrow
        scan = scan_of(source, schema)
        stored = stored_names(scan, schema)
        ranged = {stored[name]: name for name in compared if name in stored}
        pieces = _parquet_pieces(metadata, source.size_bytes, ranged)
        if scan is not None:
            live_rows = Scanner(scan, metadata).live_rows
            pieces = tuple(dataclasses.replace(it, rows=live_rows(it.index)) for it in pieces)
        step = max(1, metadata.num_row_groups // SAMPLED_ROW_GROUPS)
        groups = [metadata.row_group(i) for i in range(0, metadata.num_row_groups, step)]
        read = set(schema.names)
        if wanted is not None and selectable(schema.names):
            lower = {name.lower() for name in wanted}  # files may differ in letter case
            read = {stored[name] for name in stored if name.lower() in lower}
        return FileFacts(
            source,
            file.legacy_schema() if legacy else file.schema(read, sample=sample),
            pieces,
            _parquet_row_bytes(pa.schema([one for one in schema if one.name in read]), groups)
            + _repeated_bytes(source.name, groups, read),
            _low_cardinality(schema, groups).difference(scan.renames if scan else ()),
            _largest_page(source.name, metadata, read),
            categories={} if legacy else file.categories(read),
            as_folders=_as_folders(source, schema, metadata),
            scan=scan,
            short_decimals=frozenset() if scan else short_decimals(schema, metadata),
        )


def _as_folders(source: SourceFile, schema: pa.Schema, metadata: Any) -> frozenset[str]:
    keys = dict(keys_of(source.name) if source.keys is None else ())
    return frozenset(
        field.name
        for field in (schema if keys else ())
        if field.name in keys
        if all(
            holds_only(group, field.name, storage(field.type), keys[field.name])
            for group in map(metadata.row_group, range(metadata.num_row_groups))
            if group.num_rows
        )
    )


def _largest_page(name: str, metadata: Any, read: Collection[str]) -> Unit:
    """The largest page of the columns ``read``, among chunks that may exceed the page budget."""
    largest = Unit()
    filesystem, path = locate(name)
    with filesystem.open_input_file(path) as file:
        for index in range(metadata.num_row_groups):
            group = metadata.row_group(index)
            if group.total_byte_size * 3 <= PAGES_BYTES_MIN:
                continue
            for column in range(group.num_columns):
                chunk = group.column(column)
                if chunk.total_uncompressed_size * 3 > PAGES_BYTES_MIN and _is_of(chunk, read):
                    size = pages_of(file, chunk).peak_bytes
                    if size > largest.size_bytes:
                        largest = Unit(f"a page of column {chunk.path_in_schema!r}", size)
    return largest


def selectable(names: Sequence[str]) -> bool:
    """Whether Parquet columns can be selected by name: Arrow treats a dot as a nested path."""
    return len(set(names)) == len(names) and not any("." in name for name in names)


def _is_of(chunk: Any, columns: Collection[str]) -> bool:
    path: str = chunk.path_in_schema
    return path in columns or path.partition(".")[0] in columns


def _parquet_pieces(
    metadata: Any, file_bytes: int, compared: Mapping[str, str]
) -> tuple[Piece, ...]:
    groups = [metadata.row_group(index) for index in range(metadata.num_row_groups)]
    total = sum(group.total_byte_size for group in groups) or 1
    return tuple(
        Piece(
            index,
            group.num_rows,
            file_bytes * group.total_byte_size // total,
            {compared[name]: known for name, known in ranges_of(group, compared).items()},
        )
        for index, group in enumerate(groups)
        if group.num_rows > 0
    )


def _low_cardinality(schema: pa.Schema, groups: list[Any]) -> frozenset[str]:
    """Flat text columns whose every (sampled) chunk is a small dictionary and indices.

    Writers fall back to plain encoding when a dictionary exceeds about a megabyte, so a small
    dictionary page means that the whole chunk is dictionary-encoded.
    """
    text = {
        field.name
        for field in schema
        if pa.types.is_string(field.type) or pa.types.is_string_view(field.type)
        if schema.names.count(field.name) == 1
    }
    if not groups:
        return frozenset()
    for group in groups:
        for index in range(group.num_columns):
            chunk = group.column(index)
            name = chunk.path_in_schema
            if name in text and not _is_small_dictionary(chunk):
                text.discard(name)
    seen = {groups[0].column(i).path_in_schema for i in range(groups[0].num_columns)}
    return frozenset(text & seen)


def _is_small_dictionary(chunk: Any) -> bool:
    if chunk.physical_type != "BYTE_ARRAY" or not chunk.has_dictionary_page:
        return False
    dictionary_bytes = chunk.data_page_offset - chunk.dictionary_page_offset
    share = dictionary_bytes / max(1, chunk.total_compressed_size)
    small = 0 < dictionary_bytes <= DICTIONARY_BYTES_MAX
    return bool(small and (share <= DICTIONARY_SHARE_MAX or dictionary_bytes <= 1024))


def _parquet_row_bytes(schema: pa.Schema, groups: list[Any]) -> float:
    rows = sum(group.num_rows for group in groups)
    if rows == 0:
        return row_bytes_of(schema)
    fixed = sum(fixed_bytes(field.type) or 0 for field in schema)
    variable = 0
    for group in groups:
        for index in range(group.num_columns):
            chunk = group.column(index)
            top = chunk.path_in_schema.partition(".")[0]
            position = schema.get_field_index(top)
            if position >= 0 and fixed_bytes(schema.field(position).type) is None:
                variable += chunk.total_uncompressed_size + 8 * chunk.num_values
    return float(fixed + variable / rows)


def _repeated_bytes(name: str, groups: list[Any], read: Collection[str]) -> float:
    """Estimate the decoded bytes per row of dictionary-encoded text columns.

    A long dictionary value takes a few bits per row in the file, but its full length in memory. The
    lengths are taken from the first row group's dictionaries.
    """
    chunks = [groups[0].column(i) for i in range(groups[0].num_columns)] if groups else []
    repeated = [chunk for chunk in chunks if _is_all_indices(chunk) and _is_of(chunk, read)]
    size = 0.0
    if repeated:
        filesystem, path = locate(name)
        with filesystem.open_input_file(path) as file:
            for chunk in repeated:
                header = page_header(file, chunk.dictionary_page_offset)
                size += header.size_bytes / max(1, header.values)
    return size


def _is_all_indices(chunk: Any) -> bool:
    """Whether a text chunk consists of a dictionary and little more than its indices."""
    if chunk.physical_type != "BYTE_ARRAY" or not chunk.has_dictionary_page:
        return False
    dictionary_bytes = chunk.data_page_offset - chunk.dictionary_page_offset
    indices_bytes = chunk.total_compressed_size - dictionary_bytes
    return bool(indices_bytes <= INDEX_BYTES_MAX * chunk.num_values + PAGE_HEADER_BYTES_MAX)


def _inspect_arrow(source: SourceFile, *, legacy: bool) -> FileFacts:
    filesystem, path = locate(source.name)
    with filesystem.open_input_file(path) as file:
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
            unit = _largest_batch(
                source, ARROW_FILE_START_BYTES, source.size_bytes // max(1, count)
            )
        found: categories.Categories = {}
        if not legacy and (names := categories.open_columns(schema)):
            found = categories.collect(arrow_columns(file, [*map(schema.names.index, names)]))
        index = None if legacy else range_index(schema)
        if index and len(index.values) == sum(map(len, arrow_columns(file, [0]))):
            schema = index.in_schema(schema)
        return FileFacts(source, schema, pieces, row_bytes_of(schema), unit=unit, categories=found)


def arrow_columns(file: pa.NativeFile, positions: list[int]) -> Iterator[pa.RecordBatch]:
    """Some columns of all batches of an Arrow file or stream."""
    file.seek(0)
    options = pa.ipc.IpcReadOptions(included_fields=positions, use_threads=False)
    batches: Iterable[pa.RecordBatch]
    if is_arrow_stream(file):
        batches = pa.ipc.open_stream(file, options=options)
    else:
        reader = pa.ipc.open_file(file, options=options)
        batches = map(reader.get_batch, range(reader.num_record_batches))
    for batch in batches:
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


def is_arrow_stream(file: pa.NativeFile) -> bool:
    """Whether an opened Arrow file is the streaming format; leaves the position at the start."""
    magic = file.read(len(ARROW_FILE_MAGIC))
    file.seek(0)
    return bool(magic != ARROW_FILE_MAGIC)
