"""Append checks: whether new files are compatible with an existing output.

Files do not record the options they were written with, so their rows are sampled: with the same
key, columns and partition count, each row hashes to the partition that already holds it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.batch.planner.split_reader import evenly_spaced
from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError, OutputError
from laminar.io.commit.output_folder import locked_parts
from laminar.io.dialects import metadata
from laminar.io.hive import column, is_spelled_as, keys_of, recorded_types
from laminar.io.naming import hash_of, partition_of
from laminar.io.read.file_facts import READ_ERRORS
from laminar.io.read.folder_columns import written_type
from laminar.io.read.sources import reason
from laminar.io.schema import without
from laminar.io.sort_key import SortKey
from laminar.io.write.writers import written_schema
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.support.option_names import spell
from laminar.support.paths import absolute_path

SAMPLED_FILES: Final = 32
SAMPLED_ROWS: Final = 256
"""Rows read from the start of each sampled file."""

_ZERO_PADDED: Final = re.compile(r"0[0-9]+")


def existing_schema(spec: JobSpec) -> pa.Schema | None:
    """The columns of the output that ``--append`` adds to; None if there are no such files.

    A partition column, which only folder names store, is included if its type is known and the
    input provides the column.
    """
    if not spec.writing.append:
        return None
    with locked_parts(Path(spec.out)) as file_names:
        return _schema_of(spec, file_names) if file_names else None


def _schema_of(spec: JobSpec, file_names: Sequence[str]) -> pa.Schema:
    out = Path(spec.out)
    derived_names = {derived.name for derived in spec.writing.derived}
    folder_columns = [name for name in spec.writing.partition_by if name not in derived_names]
    if not folder_columns:
        return _sample_file(out, file_names[0])[0]

    schemas = [_sample_file(out, name)[0] for name in evenly_spaced(file_names, SAMPLED_FILES)]
    schema = schemas[0]
    for field in _folder_fields(folder_columns, file_names, schemas):
        if field.name not in schema.names:
            schema = schema.append(field)
    return schema


def _folder_fields(
    folder_columns: Sequence[str], file_names: Sequence[str], sampled_schemas: Sequence[pa.Schema]
) -> Iterator[pa.Field[Any]]:
    """Yield each partition column whose type the files' metadata or the folder names reveal."""
    type_records = list(map(recorded_types, sampled_schemas))
    file_by_folder = {keys_of(file_name): file_name for file_name in file_names}
    for name in folder_columns:
        file_by_value = {}
        for folder_keys, file_name in file_by_folder.items():
            for key, value in folder_keys:
                if key == name:
                    file_by_value[value] = file_name
        types = {record[name] for record in type_records if name in record}
        data_type = written_type(types, file_by_value)
        if data_type is not None:
            yield pa.field(name, data_type)
        elif any(_ZERO_PADDED.fullmatch(value or "") for value in file_by_value):
            # Earlier releases recorded no type, but never padded a number with zeros.
            yield pa.field(name, pa.string())


def with_existing_indices(schema: pa.Schema, existing: pa.Schema) -> pa.Schema:
    """Widen the index type of each dictionary column to its width in the ``existing`` files."""
    existing_types: dict[str, Any] = {
        field.name: field.type for field in existing if pa.types.is_dictionary(field.type)
    }
    for position, field in enumerate(schema):
        existing_type = existing_types.get(field.name)
        new_type = field.type
        if existing_type is None or not pa.types.is_dictionary(new_type):
            continue
        if new_type.bit_width < existing_type.bit_width:
            wider = pa.dictionary(existing_type.index_type, new_type.value_type, new_type.ordered)
            schema = schema.set(position, field.with_type(wider))
    return schema


def with_existing_order(spec: JobSpec) -> JobSpec:
    """Make an append to a Spark table sort its rows like the existing files.

    The table may have been registered with ``SORTED BY``, which promises that order. An explicit
    ``--sort-by`` is kept; see :func:`check_order`.
    """
    if spec.writing.sort_by:
        return spec
    sort_by = tuple(map(str, _existing_order(Path(spec.out))))
    return replace(spec, writing=replace(spec.writing, sort_by=sort_by))


def check_order(spec: JobSpec) -> None:
    """Raise ``OutputError`` if an append to a Spark table is not sorted like the existing files."""
    existing_order = _existing_order(Path(spec.out)) if spec.writing.append else []
    new_order = [key for key in spec.writing.order if key.column not in spec.writing.partition_by]
    if new_order[: len(existing_order)] != existing_order:
        columns = ", ".join(key.column for key in existing_order)
        raise OutputError(
            f"cannot append to {spec.out}: its buckets are sorted by {columns}, on which Spark may "
            f"rely: omit {spell('--sort-by')}, or start it with those columns"
        )


def _existing_order(out: Path) -> list[SortKey]:
    """The leading sort keys that a sample of the Spark buckets in ``out`` have in common."""
    orders = []
    try:
        with locked_parts(out) as file_names:
            bucket_files = [name for name in file_names if hash_of(name) == "spark"]
            for name in evenly_spaced(bucket_files, SAMPLED_FILES):
                if not name.endswith(".parquet"):
                    continue
                order = _declared_order(out / name)
                if order is not None:
                    orders.append(order)
    except READ_ERRORS as error:
        raise OutputError(f"cannot append to {out}: {reason(error)}") from error

    common_prefix = []
    for keys_at_position in zip(*orders, strict=False):
        if len(set(keys_at_position)) > 1:
            break
        common_prefix.append(keys_at_position[0])
    return common_prefix


def _declared_order(path: Path) -> list[SortKey] | None:
    """The leading ascending sort columns of a Parquet file; None if the file has no rows."""
    order = []
    with pq.ParquetFile(path) as file:
        if not file.metadata.num_rows:
            return None
        for key in file.metadata.row_group(0).sorting_columns:
            if key.descending or not key.nulls_first:
                break
            name = file.schema.column(key.column_index).name
            order.append(SortKey(name, descending=False, nulls_first=True))
    return order


def check_appendable(spec: JobSpec, schema: pa.Schema) -> None:
    """Raise :class:`~laminar.errors.OutputError` unless rows of ``schema`` can be added.

    A missing or empty output accepts any schema.
    """
    with locked_parts(Path(spec.out)) as file_names:
        check_files(spec, schema, file_names)


def check_files(spec: JobSpec, schema: pa.Schema, file_names: Sequence[str]) -> None:
    """:func:`check_appendable` for a caller that holds the lock of the output."""
    if not file_names:
        return
    for name in file_names:
        _check_file_name(spec, name)
    partitioner = None
    if spec.by:  # the result of a function has no key
        _check_partition_count(spec, file_names)
        partitioner = HashPartitioner(spec.by, ["all"], vnodes=spec.partitions, hash=spec.hash)
    for name in evenly_spaced(file_names, SAMPLED_FILES):
        _check_file_contents(spec, name, schema, partitioner)


def _check_file_name(spec: JobSpec, name: str) -> None:
    """Check the options that a file's path reveals: its format, hash and partition folders."""
    if not name.endswith(spec.output_format):
        raise _mismatch_error(spec, name, f"has a different {spell('--format')}")
    if hash_of(name) != spec.hash:
        raise _mismatch_error(
            spec, name, f"was written with {spell('--hash', hash_of(name))}, not {spec.hash}"
        )
    folder_columns = tuple(key for key, _ in keys_of(name))
    if folder_columns != spec.writing.partition_by:
        raise _mismatch_error(spec, name, f"does not match the {spell('--partition-by')} layout")


def _check_partition_count(spec: JobSpec, file_names: Sequence[str]) -> None:
    existing = set(map(partition_of, file_names))
    expected = set(range(spec.partitions))
    if existing == expected:
        return
    if spec.writing.partition_by and existing < expected:
        return  # with partition folders, some partitions may have no file
    raise OutputError(
        f"cannot append to {Path(spec.out)}: it was written with {spell('--partitions')} "
        f"{len(existing)}"
    )


def _check_file_contents(
    spec: JobSpec, name: str, new_schema: pa.Schema, partitioner: HashPartitioner | None
) -> None:
    """Check an existing file's schema, and that its first rows hash to its partition."""
    out = Path(spec.out)
    file_schema, rows = _sample_file(out, name)
    columns = without(new_schema, spec.writing.partition_by)
    difference = _describe_difference(file_schema, columns)
    if difference is not None and not _is_stored_as(spec, columns, file_schema):
        raise OutputError(
            f"cannot append to {out}: {name} {difference}: match its schema with "
            f"{spell('--select')}, {spell('--csv-types')} or {spell('--folder-types')}"
        )
    try:
        metadata.merged(file_schema, [(name, file_schema), ("the input", new_schema)])
    except InputError as error:
        raise OutputError(f"cannot append to {out}: {error}") from error

    # The key may include partition columns, whose values are only in the path.
    for key, value in keys_of(name):
        data_type = new_schema.field(key).type
        if not is_spelled_as(data_type, value):
            raise OutputError(
                f"cannot append to {out}: {name} is in a folder whose {key!r} is not {data_type}: "
                f"declare its type with {spell('--csv-types')} or {spell('--folder-types')}"
            )
        rows = rows.append_column(key, column(value, data_type, rows.num_rows))
    if partitioner is not None:
        other_partitions = set(partitioner.vnodes(rows).tolist()) - {partition_of(name)}
        if other_partitions:
            raise _mismatch_error(
                spec,
                name,
                f"was written with a different {spell('--by')} or {spell('--partitions')}",
            )


def _is_stored_as(spec: JobSpec, columns: pa.Schema, file_schema: pa.Schema) -> bool:
    """Whether the format gives ``columns`` the file's types, as Parquet does for seconds."""
    written = written_schema(columns, (), spec.output_format, spec.codec)
    # The new rows are hashed before that change, and the file's rows are checked after it.
    keeps_key = all(field in written for field in columns if field.name in spec.by)
    return keeps_key and _describe_difference(file_schema, written) is None


def _mismatch_error(spec: JobSpec, name: str, problem: str) -> OutputError:
    return OutputError(f"cannot append to {spec.out}: {name} {problem}: use the original options")


def _describe_difference(file_schema: pa.Schema, new_schema: pa.Schema) -> str | None:
    """How a file's schema differs from the schema of the new rows; None if they match."""
    if file_schema.names != new_schema.names:
        return "has different columns"
    for file_field, new_field in zip(file_schema, new_schema, strict=True):
        if not file_field.equals(new_field, check_metadata=False):
            return (
                f"has column {file_field.name!r} as {_format_type(file_field)}, but the new rows "
                f"have it as {_format_type(new_field)}"
            )
    return None


def _format_type(field: pa.Field[Any]) -> str:
    return str(field.type) if field.nullable else f"{field.type} not null"


def _sample_file(out: Path, name: str) -> tuple[pa.Schema, pa.RecordBatch]:
    """Read the schema and the first rows of an existing file, or raise ``OutputError``."""
    path = Path(absolute_path(out / name))  # pyarrow would expand a leading tilde
    try:
        if path.suffix == ".parquet":
            with pq.ParquetFile(path) as file:
                schema = file.schema_arrow
                first_batch = next(file.iter_batches(SAMPLED_ROWS), None)
        else:
            with pa.ipc.open_file(pa.memory_map(str(path))) as reader:
                schema = reader.schema
                first_batch = reader.get_batch(0) if reader.num_record_batches else None
        if first_batch is None:
            return schema, pa.RecordBatch.from_pylist([], schema)
    except READ_ERRORS as error:
        raise OutputError(f"cannot append to {out}: {name}: {reason(error)}") from error
    return schema, first_batch[:SAMPLED_ROWS]
