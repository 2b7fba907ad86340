"""Guards against data loss when a job replaces a table or folder but reads only a part of it.

For example, a compaction that reads two of a partition's three files, and then replaces the
partition, would drop the rows of the third file.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TypeAlias
from urllib.parse import unquote

from laminar.batch.planner.output.overlap import canonical_path
from laminar.batch.request.spec import JobSpec
from laminar.errors import OutputError
from laminar.io.commit.file_metadata import folder_schema
from laminar.io.commit.named_partition import check_within, spelled
from laminar.io.commit.output_folder import locked_parts
from laminar.io.commit.replacement import check_removable, in_partitions
from laminar.io.commit.tables import load_table, table_errors
from laminar.io.hive import Keys, keys_of
from laminar.io.read.sources import SourceFile
from laminar.io.read.where.row_filter import columns_in
from laminar.io.schema import unpack_schema
from laminar.support.option_names import spell
from laminar.support.paths import is_uri

CountRows: TypeAlias = Callable[[JobSpec, list[SourceFile]], Mapping[str, int]]
"""By name, the rows that a job reads from some of its files."""


def check_replacement(
    spec: JobSpec, inputs: Sequence[tuple[JobSpec, Sequence[SourceFile]]], count: CountRows
) -> None:
    """Raise :class:`~laminar.errors.OutputError` if a job reads only a part of what it replaces.

    ``inputs`` has the spec and the listing of each input. Files that a table cannot remove are
    refused too.
    """
    if not spec.writing.replaces:
        return
    removed_with = _table_removal(spec) if spec.writing.table else partial(_folder_removal, spec)
    listings = [{_comparable_name(file.name): file for file in files} for _, files in inputs]
    listed = set().union(*listings)
    removed = removed_with(listed)
    if removed & listed and (unread := removed - listed):
        whole = "table" if spec.writing.replace_rows else "partition"
        raise _unread_error(
            spec, f"the rows of {min(unread)}", f"use the whole {whole} as the input"
        )
    for (reader, _), files in zip(inputs, listings, strict=True):
        if own := {name: file for name, file in files.items() if name in removed}:
            _check_columns(spec, reader.reading.select, next(iter(own.values())))
            if _may_divide_partitions(spec, reader, own.values()):
                matching = count(reader, list(own.values()))
                touched = removed_with({name for name in own if matching.get(own[name].name)})
                unfiltered = replace(reader, reading=replace(reader.reading, where=None))
                partitions = [own[name] for name in sorted(touched) if name in own]
                rows = sum(matching.values())
                if rows and (lost := sum(count(unfiltered, partitions).values()) - rows):
                    raise _unread_error(
                        spec,
                        f"{lost:,} rows" if lost > 1 else "1 row",
                        f"select whole partitions with {spell('--where')}; to delete rows, use "
                        "the WHERE of a query",
                    )


def _table_removal(spec: JobSpec) -> Callable[[set[str]], set[str]]:
    """A function that gives the files with rows that go if a job writes back the files it gets."""
    writing = spec.writing
    with table_errors(writing):
        table = load_table(writing)
        files = {file: _comparable_name(file.name) for file in table.live_files() if file.is_data}

    def removed_with(read: set[str]) -> set[str]:
        removed = list(files)
        if writing.replace_partitions:
            partitions = {file.partition for file, name in files.items() if name in read}
            if partitions and writing.named_partition:
                partitions = {table.named_partition()}
            removed = in_partitions(files, partitions)
        check_removable(removed)
        return {files[file] for file in removed if file.rows}

    return removed_with


def _folder_removal(spec: JobSpec, read: set[str]) -> set[str]:
    """The files of the output folder that go if a job writes back the files ``read``."""
    out = Path(canonical_path(str(spec.out)))
    named_columns = dict(spec.writing.named_partition)
    partitions = {}
    with locked_parts(out) as file_names:
        for name in file_names:
            keys = keys_of(name)
            if named_columns:
                keys = tuple(key for key in keys if key[0] in named_columns)
            partitions[str(out / name)] = keys
    read_partitions = {keys for file, keys in partitions.items() if file in read}
    if named_columns and read_partitions:
        schema = folder_schema(Path(file) for file in partitions if file in read)
        replaced = set(spelled(spec.writing.named_partition, schema))
        if schema:  # without the types, any of them may be the named one
            read_partitions = {keys for keys in read_partitions if set(keys) == replaced}
    return {file for file, keys in partitions.items() if keys in read_partitions}


def _may_divide_partitions(spec: JobSpec, reader: JobSpec, files: Collection[SourceFile]) -> bool:
    """Whether a filter may keep only some rows of a replaced partition."""
    if reader.reading.where is None or spec.writing.replace_rows:  # which states the rows to keep
        return False
    columns, named = set(columns_in(reader.reading.where)), spec.writing.named_partition
    return any(not columns.issubset(dict(named or file.partition_values)) for file in files)


def _check_columns(spec: JobSpec, select: Sequence[str] | None, file: SourceFile) -> None:
    """A table fills a column that the job does not select with nulls."""
    if select is not None and file.schema is not None:
        for name in sorted(set(file.schema.names).difference(select)):
            remedy = f"omit {spell('--select')}"
            raise _unread_error(spec, f"the values of column {name!r}", remedy)


def _unread_error(spec: JobSpec, lost: str, remedy: str) -> OutputError:
    flag = spell("--replace-rows") if spec.writing.replace_rows else spell("--replace-partitions")
    return OutputError(f"{flag} would delete {lost}, which the run does not read: {remedy}")


def replaced_partition(spec: JobSpec, file_names: Collection[str], schema: str) -> Keys:
    """The partition that the job names, as folders spell it. ``schema`` is that of the files.

    Raises :class:`~laminar.errors.OutputError` if a file is outside the partition.
    """
    named = spec.writing.named_partition
    if file_names:
        partition = spelled(named, unpack_schema(schema))
        check_within(file_names, partition)
        return partition
    if spec.writing.table is not None:
        return named  # the table knows its types
    # The types of an empty result may be guesses.
    out = Path(spec.out)
    with locked_parts(out) as existing:
        for name in existing:
            if tuple(dict(keys_of(name))) != spec.writing.partition_by:
                raise OutputError(
                    f"cannot replace a partition of {out}: {name} does not match the "
                    f"{spell('--partition-by')} layout: use the original options"
                )
        return spelled(named, folder_schema(out / name for name in existing))


def _comparable_name(name: str) -> str:
    """The canonical path of a file, or its URI without percent-encoding."""
    path = canonical_path(name)
    return unquote(path) if is_uri(path) else path
