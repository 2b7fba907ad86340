"""Builds a ``Plan`` from inspected files: their splits, and how rows are held in memory. No I/O.

A *piece* is the smallest part of a file that can be read alone, such as a Parquet row group. A
*split* is a run of consecutive pieces of one file, which one reader reads.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import compress, count
from typing import Final

import pyarrow as pa

from laminar.batch.planner.input_schema import ExistingOutput, ResolvedInput
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError
from laminar.io.commit.table_schema import untyped_notes
from laminar.io.hive import check_folders
from laminar.io.memory_budget import MIB, PAGE_BYTES, ReaderNeeds, beyond_pages, readers_max
from laminar.io.nested import leaf_count
from laminar.io.read.dataset import split_of
from laminar.io.read.file_facts import FileFacts, Piece
from laminar.io.read.plan import SPLITS_PER_READER, Division, Layout, Plan, Split
from laminar.io.read.sources import local_path
from laminar.io.read.text.csv_hints import hints
from laminar.io.read.where.row_filter import RowFilter
from laminar.io.schema import check_columns, selected
from laminar.io.write.column_names import name_notes
from laminar.io.write.external_sort import check_sortable
from laminar.io.write.writers import check_writable
from laminar.support.option_names import spell
from laminar.support.redaction import without_secrets

SPLIT_BYTES_MAX: Final = 64 << 20
SPLITS_TOGETHER: Final = 8
"""The number of splits in a scheduling unit of a large input. To keep the plan small, such splits
may exceed ``SPLIT_BYTES_MAX``."""


def build_plan(
    request: PlanRequest, resolved: ResolvedInput, existing_output: ExistingOutput
) -> Plan:
    """Divide the files into splits, and check that the workers and the output can take the rows."""
    spec = request.spec
    files = resolved.facts
    files_to_read = files
    if resolved.row_filter is not None:
        files_to_read = _prune_pieces(files, resolved.row_filter)
    splits = tuple(make_splits(files_to_read, spec.cores))
    if request.division:
        splits = _restore_splits(request.division, files, splits)
        files_to_read = files

    _check_memory(spec, files)
    dictionary_columns = _dictionary_columns(spec, files_to_read)
    output_schema = selected(resolved.schema, spec.reading.select)
    output_notes = _check_output(spec, output_schema, dictionary_columns, files[0].source.name)
    if existing_output.table is not None:
        output_notes += untyped_notes(output_schema)
    elif spec.compute is None:
        output_notes += name_notes(output_schema, spec.writing.partition_by)

    layout = _choose_layout(spec, resolved, dictionary_columns)
    return Plan(
        layout=layout,
        splits=splits,
        files=len(files),
        rows=_exact_row_count(spec, splits),
        size_bytes=sum(split.size_bytes for split in splits),
        notes=(
            *_folder_notes(files[0], output_schema),
            *dict.fromkeys(note for file in files for note in file.notes),
            *resolved.notes,
            *hints([file.options for file in files], output_schema),
            *_limit_notes(spec, layout.readers),
            *output_notes,
        ),
    )


def make_splits(files: Sequence[FileFacts], readers: int) -> Iterator[Split]:
    """Group the pieces of ``files`` into splits of about equal size, several for each reader."""
    total_bytes = sum(piece.size_bytes for file in files for piece in file.pieces)
    scheduling_unit_bytes = total_bytes // (readers * SPLITS_PER_READER)
    split_bytes_max = max(SPLIT_BYTES_MAX, scheduling_unit_bytes // SPLITS_TOGETHER)
    target_bytes = min(scheduling_unit_bytes, split_bytes_max)

    for file in files:
        pieces: list[Piece] = []
        split_bytes = 0
        for piece in file.pieces:
            if pieces and split_bytes + piece.size_bytes > target_bytes:
                yield split_of(file, pieces)
                pieces = []
                split_bytes = 0
            pieces.append(piece)
            split_bytes += piece.size_bytes
        if pieces:
            yield split_of(file, pieces)


def _prune_pieces(files: Sequence[FileFacts], row_filter: RowFilter) -> list[FileFacts]:
    """Copy ``files`` without the pieces whose statistics or partition values rule out a match."""
    statistics = [(piece.ranges, file.constants) for file in files for piece in file.pieces]
    matching_positions = row_filter.possible(statistics)
    # Each file consumes the flags of its own pieces.
    may_match = (position in matching_positions for position in count())
    return [replace(file, pieces=tuple(compress(file.pieces, may_match))) for file in files]


def _restore_splits(
    division: Division, files: Sequence[FileFacts], new_splits: tuple[Split, ...]
) -> tuple[Split, ...]:
    """Rebuild the splits of an interrupted run, which may have pruned fewer pieces.

    If those splits lack a needed piece, or have one that is gone, the result is ``new_splits``.
    The check of the manifest then reports what has changed.
    """
    # A piece is identified by its file's name and its index.
    files_by_name = {without_secrets(file.source.name): file for file in files}
    existing_pieces = {
        (name, piece.index): piece for name, file in files_by_name.items() for piece in file.pieces
    }
    saved_pieces = {(name, index) for name, indices, _ in division for index in indices}
    needed_pieces = {
        (without_secrets(split.source), index) for split in new_splits for index in split.pieces
    }
    if not needed_pieces <= saved_pieces <= existing_pieces.keys():
        return new_splits

    saved_splits = []
    for name, indices, _ in division:
        pieces = [existing_pieces[name, index] for index in indices]
        saved_splits.append(split_of(files_by_name[name], pieces))
    return tuple(saved_splits)


def _exact_row_count(spec: JobSpec, splits: Sequence[Split]) -> int | None:
    """The number of rows that the job will read; None if only reading them can tell."""
    if spec.reading.where is not None or any(split.rows is None for split in splits):
        return None
    return sum(split.rows or 0 for split in splits)


def _check_memory(spec: JobSpec, files: Sequence[FileFacts]) -> None:
    """Fail early if a part of a file that must be read whole, such as a page, is too large."""
    worst_file = max(files, key=lambda file: file.unit.size_bytes)
    unit = worst_file.unit
    required_bytes = spec.least_memory_bytes + beyond_pages(unit.size_bytes)
    if spec.memory_limit_bytes < required_bytes:
        unit_mib = math.ceil(unit.size_bytes / MIB)
        required_mib = math.ceil(required_bytes / MIB)
        raise InputError(
            f"{worst_file.source.name}: {unit.what} takes {unit_mib:,} MiB to read and must fit in "
            f"memory: use {spell('--memory-limit')} {required_mib}MiB or more, not "
            f"{spec.memory_limit_bytes // MIB}MiB"
        )


def _check_output(
    spec: JobSpec, schema: pa.Schema, dictionary_columns: tuple[str, ...], source_name: str
) -> tuple[str, ...]:
    """Check that the rows can be sorted, partitioned and written; return notes on changed types."""
    partition_by = spec.writing.partition_by
    check_columns(schema, (*partition_by, *spec.sort_columns), source_name)
    check_sortable(schema, spec.writing.order)
    check_folders(schema, partition_by)
    return check_writable(schema, dictionary_columns, spec.output_format, spec.codec)


def _choose_layout(
    spec: JobSpec, resolved: ResolvedInput, dictionary_columns: tuple[str, ...]
) -> Layout:
    """Decide how a worker holds the rows in memory, and how many of its threads read at once."""
    files = resolved.facts
    unit_bytes = max(file.unit.size_bytes for file in files)
    reader_needs = _estimate_reader_needs(files, resolved.schema)
    readers_that_fit = readers_max(spec.memory_limit_bytes, unit_bytes, reader_needs)
    return Layout(
        schema=resolved.packed_schema,
        dictionary_columns=dictionary_columns,
        decimal_columns=_short_decimal_columns(spec, resolved.schema, files),
        row_bytes=max(file.row_bytes for file in files),
        unit_bytes=unit_bytes,
        readers=min(spec.threads, readers_that_fit),
        reader_needs=reader_needs,
    )


def _estimate_reader_needs(files: Sequence[FileFacts], schema: pa.Schema) -> ReaderNeeds:
    """Estimate the memory of one reader from the largest Parquet row groups.

    If the pages turn out to be larger, the reader spills columns.
    """
    row_group_bytes = 0
    prefetch_bytes = 0
    for file in files:
        if file.source.format != "parquet" or not file.pieces:
            continue
        rows_max = max(piece.rows or 0 for piece in file.pieces)
        row_group_bytes = max(row_group_bytes, round(file.row_bytes * rows_max))
        is_remote = local_path(file.source.name) is None
        if is_remote:
            piece_bytes_max = max(piece.size_bytes for piece in file.pieces)
            prefetch_bytes = max(prefetch_bytes, piece_bytes_max)
    pages_bytes = min(row_group_bytes, PAGE_BYTES * leaf_count(schema))
    return ReaderNeeds(pages_bytes, prefetch_bytes)


def _dictionary_columns(spec: JobSpec, files: Sequence[FileFacts]) -> tuple[str, ...]:
    """The columns that are small dictionaries in every file, except keys to hash or sort by."""
    low_cardinality = files[0].low_cardinality
    for file in files[1:]:
        if file.pieces:
            low_cardinality &= file.low_cardinality
    eligible = low_cardinality - {*spec.by, *spec.sort_columns}
    return tuple(name for name in files[0].schema.names if name in eligible)


def _short_decimal_columns(
    spec: JobSpec, schema: pa.Schema, files: Sequence[FileFacts]
) -> tuple[str, ...]:
    """The decimal columns that can be held in a narrow type.

    Few Arrow kernels take short decimals. A column therefore qualifies only if the job just moves
    it, to a Parquet file or to a function.
    """
    moves_to_parquet = spec.compute is None and spec.output_format == "parquet"
    moves_to_function = spec.compute is not None and bool(spec.by)
    if not (moves_to_parquet or moves_to_function) or spec.reading.where:
        return ()
    keys = spec.writing.sources((*spec.by, *spec.writing.partition_by, *spec.sort_columns))
    columns = []
    for name, data_type in zip(schema.names, schema.types, strict=True):
        if name not in keys and _is_short_decimal_in_all(files, name, data_type):
            columns.append(name)
    return tuple(columns)


def _is_short_decimal_in_all(files: Sequence[FileFacts], name: str, data_type: pa.DataType) -> bool:
    if not all(name in file.short_decimals for file in files):
        return False
    distinct_schemas = {id(file.schema): file.schema for file in files}
    return all(schema.field(name).type == data_type for schema in distinct_schemas.values())


def _folder_notes(first_file: FileFacts, output_schema: pa.Schema) -> Iterator[str]:
    names = [repr(name) for name, _ in first_file.constants if name in output_schema.names]
    if names:
        yield f"partition columns from folder names: {', '.join(names)}"


def _limit_notes(spec: JobSpec, readers: int) -> Iterator[str]:
    """Yield notes if the job is too large for checkpoints, or lacks memory for its threads."""
    if not spec.has_checkpoints:
        yield (
            f"this run cannot be resumed: {spec.cores:,} threads and {spec.partitions:,} "
            "partitions are too many to checkpoint their progress"
        )
    user_chose_threads = spec.sizing is not None and spec.sizing.threads is not None
    if user_chose_threads and readers < spec.threads:
        yield (
            f"{readers} of the {spec.threads} threads of a worker read this input at a time: raise "
            f"{spell('--memory-limit')} to use all"
        )
