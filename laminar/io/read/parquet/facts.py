"""Inspects a Parquet file: its schema, row groups, encodings, and the habits of its writer."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from itertools import chain
from typing import Any, Final

import pyarrow as pa

from laminar.io.hive import keys_of
from laminar.io.memory_budget import PAGES_BYTES_MIN
from laminar.io.nested import storage
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.file_facts import FileFacts, Piece, Unit, fixed_bytes, row_bytes_of
from laminar.io.read.parquet.decoding import short_decimals
from laminar.io.read.parquet.footer import (
    all_chunks,
    chunks_of,
    groups_of,
    parsed,
    read_metadata,
    selectable,
)
from laminar.io.read.parquet.pages import HEADER_START_BYTES, pages_of, peek_page
from laminar.io.read.parquet.parquet_input import ParquetInput
from laminar.io.read.sources import Ranges, SourceFile
from laminar.io.read.tables.scan import Scanner, scan_of, stored_names
from laminar.io.read.where.bounds import holds_only, ranges_of_groups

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

INSPECTION_BUFFER_BYTES: Final = 1 << 20

_ORDERS_TEXT_BY_SIGNED_BYTES: Final = re.compile(
    r"parquet-mr version 1\.\d\b|parquet-cpp version 1\.[012]\b"
)
_WRITES_SHORT_DELTA_BLOCKS: Final = ("parquet-cpp", "parquet-mr", "parquet-rs")
_WRITES_TESTED_INDEXES: Final = ("parquet-cpp", "parquet-mr", "DuckDB", "Polars", "delta-rs")


def inspect_parquet(
    source: SourceFile,
    opened: InputFile,
    footer: bytes,
    wanted: Collection[str] | None,
    compared: Collection[str],
    *,
    sample: bool,
) -> FileFacts:
    """See :func:`~laminar.io.read.footers.inspect`."""
    legacy, buffering = source.rules.legacy, {"buffer_size": INSPECTION_BUFFER_BYTES}
    with opened.open() as raw:
        file = ParquetInput(source.name, raw, parsed(footer), pre_buffer=False, **buffering)
        metadata, schema = file.metadata, file.schema_arrow
        scan = scan_of(source, schema)
        stored = stored_names(scan, schema)
        wrong_bounds = frozenset(_columns_with_wrong_bounds(metadata))
        all_groups = list(groups_of(metadata))
        ranges = _ranges(all_groups, stored, compared, wrong_bounds)
        scanner = Scanner(scan, metadata) if scan else None
        pieces = _parquet_pieces(all_groups, source.size_bytes, ranges, scanner)
        groups = all_groups[:: max(1, len(all_groups) // SAMPLED_ROW_GROUPS)]
        read = set(schema.names)
        if wanted is not None and selectable(schema.names):
            lower = {name.lower() for name in wanted}  # files may differ in letter case
            read = {stored[name] for name in stored if name.lower() in lower}
        logical = file.legacy_schema() if legacy else file.schema(read, sample=sample)
        read_schema = pa.schema([field for field in schema if field.name in read])
        return FileFacts(
            source,
            logical,
            pieces,
            _parquet_row_bytes(read_schema, groups) + _repeated_bytes(opened, groups, read),
            _low_cardinality(schema, groups).difference(scan.renames if scan else ()),
            _largest_page(opened, metadata, read),
            categories={} if legacy else file.categories(read),
            as_folders=_as_folders(source, schema, metadata),
            sampled_units=frozenset(file.precise_columns if sample and not source.schema else ()),
            scan=scan,
            short_decimals=frozenset() if scan else short_decimals(schema, metadata),
            row_groups=metadata.num_row_groups,
            stored_schema=schema if file.is_standard else None,
            wrong_bounds=wrong_bounds,
            has_trusted_indexes=_has_trusted_indexes(metadata) and not wrong_bounds,
            has_long_delta_blocks=_has_long_delta_blocks(metadata),
        )


def metadata_of(facts: FileFacts) -> Any:
    """Parse the footer of an inspected file, which is read again unless it was kept."""
    return parsed(facts.footer) if facts.footer else read_metadata(facts.source.name)


def group_ranges(facts: FileFacts, columns: Collection[str]) -> list[Ranges]:
    """The statistics of each row group; where it has none, those in the log of the file's table."""
    source = facts.source
    metadata = metadata_of(facts)
    stored = stored_names(facts.scan, metadata.schema.to_arrow_schema())
    logged = source.statistics(columns) if source.statistics else {}
    in_file = _ranges(list(groups_of(metadata)), stored, columns, facts.wrong_bounds)
    return [{**logged, **ranges} for ranges in in_file]


def _ranges(
    groups: list[Any], stored: Mapping[str, str], columns: Collection[str], ignored: Collection[str]
) -> list[Ranges]:
    """The usable statistics of each row group. ``stored`` has the file's name for each column."""
    names = {stored[name]: name for name in columns if name in stored}
    names = {column: name for column, name in names.items() if column not in ignored}
    by_group = ranges_of_groups(groups, names)
    return [{names[column]: known for column, known in ranges.items()} for ranges in by_group]


def _as_folders(source: SourceFile, schema: pa.Schema, metadata: Any) -> frozenset[str]:
    """See :attr:`FileFacts.as_folders`."""
    keys = dict(keys_of(source.name) if source.keys is None else ())

    def matches_folder(field: pa.Field[Any]) -> bool:
        kind, value = storage(field.type), keys[field.name]
        groups = (group for group in groups_of(metadata) if group.num_rows)
        return all(holds_only(group, field.name, kind, value) for group in groups)

    if not keys:
        return frozenset()
    return frozenset(field.name for field in schema if field.name in keys and matches_folder(field))


def _largest_page(opened: InputFile, metadata: Any, read: Collection[str]) -> Unit:
    """The largest page of the columns ``read``, among chunks that may exceed the page budget."""
    largest = Unit()
    with opened.open() as file:
        for group in groups_of(metadata):
            if group.total_byte_size * 3 <= PAGES_BYTES_MIN:
                continue
            for chunk in chunks_of(group):
                if chunk.total_uncompressed_size * 3 > PAGES_BYTES_MIN and _is_of(chunk, read):
                    size = pages_of(file, chunk).peak_bytes
                    if size > largest.size_bytes:
                        largest = Unit(f"a page of column {chunk.path_in_schema!r}", size)
    return largest


def _is_of(chunk: Any, columns: Collection[str]) -> bool:
    path: str = chunk.path_in_schema
    return path in columns or path.partition(".")[0] in columns


def _parquet_pieces(
    groups: list[Any], file_bytes: int, ranges: Sequence[Ranges], scanner: Scanner | None
) -> tuple[Piece, ...]:
    total = sum(group.total_byte_size for group in groups) or 1
    pieces = []
    for index, group in enumerate(groups):
        if group.num_rows > 0:
            rows = scanner.live_rows(index) if scanner else group.num_rows
            size_bytes = file_bytes * group.total_byte_size // total
            pieces.append(Piece(index, rows, size_bytes, ranges[index]))
    return tuple(pieces)


def _low_cardinality(schema: pa.Schema, groups: list[Any]) -> frozenset[str]:
    """Flat text columns whose every (sampled) chunk is a small dictionary and indices.

    Writers fall back to plain encoding when a dictionary exceeds about a megabyte, so a small
    dictionary page means that the whole chunk is dictionary-encoded.
    """
    text = {
        field.name
        for field in schema
        if pa.types.is_string(field.type) or pa.types.is_string_view(field.type)
        if len(schema.get_all_field_indices(field.name)) == 1
    }
    if not groups:
        return frozenset()
    for group in groups:
        for chunk in chunks_of(group):
            name = chunk.path_in_schema
            if name in text and not _is_small_dictionary(chunk):
                text.discard(name)
    seen = {chunk.path_in_schema for chunk in chunks_of(groups[0])}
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
        for chunk in chunks_of(group):
            top = chunk.path_in_schema.partition(".")[0]
            position = schema.get_field_index(top)
            if position >= 0 and fixed_bytes(schema.field(position).type) is None:
                variable += chunk.total_uncompressed_size + 8 * chunk.num_values
    return float(fixed + variable / rows)


def _repeated_bytes(opened: InputFile, groups: list[Any], read: Collection[str]) -> float:
    """Estimate the decoded bytes per row of dictionary-encoded text columns.

    A long dictionary value takes a few bits per row in the file, but its full length in memory. The
    lengths are taken from the first row group's dictionaries.
    """
    chunks = chunks_of(groups[0]) if groups else ()
    repeated = [chunk for chunk in chunks if _is_all_indices(chunk) and _is_of(chunk, read)]
    size = 0.0
    if repeated:
        if opened.remote:
            offsets = (chunk.dictionary_page_offset for chunk in repeated)
            opened.remote.prefetch(range(offset, offset + HEADER_START_BYTES) for offset in offsets)
        with opened.open() as file:
            for chunk in repeated:
                header = peek_page(file, chunk.dictionary_page_offset)
                size += header.size_bytes / max(1, header.values)
    return size


def _is_all_indices(chunk: Any) -> bool:
    """Whether a text chunk consists of a dictionary and little more than its indices."""
    if chunk.physical_type != "BYTE_ARRAY" or not chunk.has_dictionary_page:
        return False
    dictionary_bytes = chunk.data_page_offset - chunk.dictionary_page_offset
    indices_bytes = chunk.total_compressed_size - dictionary_bytes
    return bool(indices_bytes <= INDEX_BYTES_MAX * chunk.num_values + PAGE_HEADER_BYTES_MAX)


def _columns_with_wrong_bounds(metadata: Any) -> set[str]:
    """Return the columns whose minimum and maximum follow another order than their values."""
    writer = metadata.created_by or ""
    if writer.startswith("fastparquet"):  # it uses the order of a pandas column's categories
        # pyarrow hides some of those bounds, so a column counts even if it seems to have none.
        return {chunk.path_in_schema for chunk in all_chunks(metadata) if _has_dictionary(chunk)}
    if _ORDERS_TEXT_BY_SIGNED_BYTES.match(writer):
        columns = map(metadata.schema.column, range(metadata.num_columns))
        return {column.path for column in columns if column.physical_type.endswith("BYTE_ARRAY")}
    return set()


def _has_trusted_indexes(metadata: Any) -> bool:
    """Whether the tests show that the page indexes and Bloom filters of the writer are right."""
    writer: str = metadata.created_by or ""
    return writer.startswith(_WRITES_TESTED_INDEXES)


def _has_long_delta_blocks(metadata: Any) -> bool:
    """Whether a file may have delta blocks like DuckDB's, within which DataFusion cannot skip."""
    writer = metadata.created_by or ""
    if writer.startswith(_WRITES_SHORT_DELTA_BLOCKS):
        return False
    if writer.startswith("DuckDB") and metadata.format_version != "1.0":
        return True  # the answer is also used for similar files, which may have other encodings
    encodings = chain.from_iterable(chunk.encodings for chunk in all_chunks(metadata))
    return any(encoding.startswith("DELTA") for encoding in encodings)


def _has_dictionary(chunk: Any) -> bool:
    return any(encoding.endswith("DICTIONARY") for encoding in chunk.encodings)
