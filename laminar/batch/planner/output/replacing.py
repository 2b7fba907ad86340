"""Guards against data loss when a job replaces a table or folder but reads only a part of it.

For example, a compaction that reads two of a partition's three files, and then replaces the
partition, would drop the rows of the third file.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable
from pathlib import Path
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
from laminar.io.schema import unpack_schema
from laminar.support.option_names import spell
from laminar.support.paths import is_uri


def replacement_notes(spec: JobSpec, inputs: Iterable[str]) -> tuple[str, ...]:
    """A warning if the job reads some, but not all, of the files that it removes from its table.

    Raises :class:`~laminar.errors.OutputError` if the files cannot be removed. For a plain folder,
    which has no earlier version to restore, that error also takes the place of the warning.
    """
    writing = spec.writing
    if not writing.replaces:
        return ()
    input_files = set(map(_comparable_name, inputs))
    if writing.table is None:
        _check_reads_whole_folders(spec, input_files)
        return ()

    with table_errors(writing):
        table = load_table(writing)
        data_files = [file for file in table.live_files() if file.is_data]
    read_files = {file for file in data_files if _comparable_name(file.name) in input_files}
    removed_files = data_files
    if writing.named_partition and read_files:
        removed_files = in_partitions(data_files, {table.named_partition()})
        read_files.intersection_update(removed_files)
    elif writing.replace_partitions:
        removed_files = in_partitions(data_files, {file.partition for file in read_files})
    check_removable(removed_files)
    unread_rows = sum(file.rows for file in removed_files if file not in read_files)
    if read_files and unread_rows:
        return (_unread_rows_warning(spec, unread_rows),)
    return ()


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


def _unread_rows_warning(spec: JobSpec, unread_rows: int) -> str:
    if spec.writing.replace_rows:
        replaced = spec.writing.table
        flag = spell("--replace-rows")
        remedy = f"{spell('--replace-partitions')} keeps the partitions that the run does not write"
    else:
        replaced = f"its partitions in {spec.writing.table}"
        flag = spell("--replace-partitions")
        remedy = f"read the table itself, with {spell('--where')}"
    noun = "rows" if unread_rows > 1 else "row"
    return (
        f"warning: the input is only a part of {replaced}, and {flag} also removes "
        f"{unread_rows:,} {noun} that the run does not read: {remedy}"
    )


def _check_reads_whole_folders(spec: JobSpec, input_files: Container[str]) -> None:
    """Raise if the job reads only some files of a partition of its output."""
    out = Path(canonical_path(str(spec.out)))
    named_columns = dict(spec.writing.named_partition)
    partitions = {}
    with locked_parts(out) as file_names:
        for name in file_names:
            keys = keys_of(name)
            if named_columns:
                keys = tuple(key for key in keys if key[0] in named_columns)
            partitions[str(out / name)] = keys
    read_partitions = {keys for file, keys in partitions.items() if file in input_files}
    if named_columns and read_partitions:
        schema = folder_schema(Path(file) for file in partitions if file in input_files)
        replaced = set(spelled(spec.writing.named_partition, schema))
        if schema:  # without the types, any of them may be the named one
            read_partitions = {keys for keys in read_partitions if set(keys) == replaced}
    for file, keys in partitions.items():
        if keys in read_partitions and file not in input_files:
            raise OutputError(
                f"{spell('--replace-partitions')} would delete {file}, which the run does not "
                "read: use the whole partition folder as the input"
            )


def _comparable_name(name: str) -> str:
    """The canonical path of a file, or its URI without percent-encoding."""
    path = canonical_path(name)
    return unquote(path) if is_uri(path) else path
