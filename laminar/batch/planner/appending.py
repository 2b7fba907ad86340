"""Append checks: whether new files are compatible with an existing output.

Files do not record the options they were written with, so their rows are sampled: with the same
key, columns and partition count, each row hashes to the partition that already holds it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError, OutputError
from laminar.io.commit.outputs import files_in, parts_in
from laminar.io.dialects import metadata
from laminar.io.hive import column, is_spelled_as, keys_of, recorded_types
from laminar.io.naming import EXTENSION, hash_of, partition_of
from laminar.io.read.file_facts import READ_ERRORS
from laminar.io.read.folder_columns import written_type
from laminar.io.read.sources import reason
from laminar.io.schema import without
from laminar.io.sort_key import SortKey
from laminar.partition.hash_partitioner import HashPartitioner

SAMPLED_FILES: Final = 32
SAMPLED_ROWS: Final = 256
"""Rows read from the start of each sampled file."""

_PADDED: Final = re.compile(r"0[0-9]+")


def existing_schema(spec: JobSpec) -> pa.Schema | None:
    """The columns of the output that ``--append`` adds to, if it has files.

    Those of its folders are included if their types are known and the input provides them.
    """
    out = Path(spec.out)
    names = sorted(parts_in(out)) if spec.writing.append else []
    if not names:
        return None
    derived = {it.name for it in spec.writing.derived}
    folders = [name for name in spec.writing.partition_by if name not in derived]
    sampled = names[:: -(-len(names) // SAMPLED_FILES)] if folders else names[:1]
    schemas = [_sample(out, name)[0] for name in sampled]
    schema, records = schemas[0], [recorded_types(it) for it in schemas]
    keys = {keys_of(name): name for name in names}
    for folder in folders:
        values = {value: name for it, name in keys.items() for key, value in it if key == folder}
        kind = written_type({it[folder] for it in records if folder in it}, values)
        if kind is None and any(_PADDED.fullmatch(value or "") for value in values):
            kind = pa.string()  # earlier releases kept no record, but never padded a number
        if kind is not None and folder not in schema.names:
            schema = schema.append(pa.field(folder, kind))
    return schema


def with_existing_order(spec: JobSpec) -> JobSpec:
    """An append to a Spark table, sorted like its files: ``SORTED BY`` may have promised that.

    An explicit ``--sort-by`` is kept; see :func:`order_notes`.
    """
    if spec.writing.sort_by:
        return spec
    sort_by = tuple(map(str, _existing_order(Path(spec.out))))
    return replace(spec, writing=replace(spec.writing, sort_by=sort_by))


def order_notes(spec: JobSpec) -> tuple[str, ...]:
    """A warning if an append to a Spark table is not sorted like its files."""
    common = _existing_order(Path(spec.out)) if spec.writing.append else []
    given = [key for key in spec.writing.order if key.column not in spec.writing.partition_by]
    note = (
        f"warning: the existing buckets are sorted by {', '.join(key.column for key in common)}, "
        "and the new files are not: if the table was registered with SORTED BY, register it again "
        "without, or Spark may skip a sort that it needs"
    )
    return () if given[: len(common)] == common else (note,)


def _existing_order(out: Path) -> list[SortKey]:
    try:
        names = sorted(name for name in parts_in(out) if hash_of(name) == "spark")
        sampled = names[:: max(1, -(-len(names) // SAMPLED_FILES))]
        orders = [_declared_order(out / name) for name in sampled if name.endswith(".parquet")]
    except READ_ERRORS as error:
        raise OutputError(f"cannot append to {out}: {reason(error)}") from error
    columns = zip(*(order for order in orders if order is not None), strict=False)
    return [same[0] for same in takewhile(lambda keys: len(set(keys)) == 1, columns)]


def _declared_order(path: Path) -> list[SortKey] | None:
    """The leading ascending sort columns of a Parquet file; None if it has no rows."""
    with pq.ParquetFile(path) as file:
        if not file.metadata.num_rows:
            return None
        stated = file.metadata.row_group(0).sorting_columns
        ascending = takewhile(lambda key: key.nulls_first and not key.descending, stated)
        names = [file.schema.column(key.column_index).name for key in ascending]
    return [SortKey(name, descending=False, nulls_first=True) for name in names]


def with_existing_indices(schema: pa.Schema, existing: pa.Schema) -> pa.Schema:
    """Widen dictionary indices to those of the existing files."""
    kinds: dict[str, Any] = {it.name: it.type for it in existing if pa.types.is_dictionary(it.type)}
    for position, field in enumerate(schema):
        ours, there = field.type, kinds.get(field.name)
        if there is not None and pa.types.is_dictionary(ours) and ours.bit_width < there.bit_width:
            wider = pa.dictionary(there.index_type, ours.value_type, ours.ordered)
            schema = schema.set(position, field.with_type(wider))
    return schema


def check_appendable(spec: JobSpec, schema: pa.Schema) -> None:
    """Raise :class:`~laminar.errors.OutputError` unless rows of ``schema`` can be added.

    A missing or empty output accepts any schema.
    """
    out = Path(spec.out)
    files = files_in(out) if out.exists() else ()
    names = [name for name in files if partition_of(name) is not None]
    if not names:
        return
    folders = spec.writing.partition_by
    for name in names:
        if not name.endswith(EXTENSION[spec.output_format]):
            raise _mismatch_error(spec, name, "has a different --format")
        if hash_of(name) != spec.hash:
            raise _mismatch_error(
                spec, name, f"was written with --hash {hash_of(name)}, not {spec.hash}"
            )
        if tuple(key for key, _ in keys_of(name)) != folders:
            raise _mismatch_error(spec, name, "does not match the --partition-by layout")
    there = {partition_of(name) for name in names}
    fits = there <= set(range(spec.partitions)) and (folders or len(there) == spec.partitions)
    if spec.by and not fits:  # the result of a function has no key
        raise OutputError(f"cannot append to {out}: it was written with --partitions {len(there)}")
    hashing = spec.by and HashPartitioner(spec.by, ["all"], vnodes=spec.partitions, hash=spec.hash)
    for name in names[:: -(-len(names) // SAMPLED_FILES)]:
        found, rows = _sample(out, name)
        difference = _difference(found, without(schema, folders))
        if difference is not None:
            raise OutputError(
                f"cannot append to {out}: {name} {difference}: match its schema with "
                "--select, --csv-types or --folder-types"
            )
        _check_metadata(out, name, found, schema)
        for key, value in keys_of(name):
            kind = schema.field(key).type
            if not is_spelled_as(kind, value):
                raise _mismatch_error(spec, name, f"is in a folder whose {key!r} is not {kind}")
            rows = rows.append_column(key, column(value, kind, rows.num_rows))
        if hashing and set(hashing.vnodes(rows).tolist()) - {partition_of(name)}:
            raise _mismatch_error(spec, name, "was written with a different --by or --partitions")


def _check_metadata(out: Path, name: str, found: pa.Schema, added: pa.Schema) -> None:
    try:
        metadata.merged(found, [(name, found), ("the input", added)])
    except InputError as error:
        raise OutputError(f"cannot append to {out}: {error}") from error


def _sample(out: Path, name: str) -> tuple[pa.Schema, pa.RecordBatch]:
    try:
        return _first_rows(out / name)
    except READ_ERRORS as error:
        raise OutputError(f"cannot append to {out}: {name}: {reason(error)}") from error


def _mismatch_error(spec: JobSpec, name: str, how: str) -> OutputError:
    return OutputError(f"cannot append to {spec.out}: {name} {how}: use the original options")


def _difference(there: pa.Schema, added: pa.Schema) -> str | None:
    """How a file's schema differs from that of the new rows; None if they match."""
    if there.names != added.names:
        return "has different columns"
    for one, other in zip(there, added, strict=True):
        if not one.equals(other, check_metadata=False):
            return (
                f"has column {one.name!r} as {_format_field(one)}, but the new rows have it as "
                f"{_format_field(other)}"
            )
    return None


def _format_field(field: pa.Field[Any]) -> str:
    return f"{field.type}{'' if field.nullable else ' not null'}"


def _first_rows(path: Path) -> tuple[pa.Schema, pa.RecordBatch]:
    """The schema of a file, and some rows."""
    if path.suffix == ".parquet":
        with pq.ParquetFile(path) as file:
            found = file.schema_arrow
            batches: Iterator[pa.RecordBatch] = file.iter_batches(SAMPLED_ROWS)
            first = next(batches, None)
    else:
        with pa.ipc.open_file(pa.memory_map(str(path))) as reader:
            found = reader.schema
            first = reader.get_batch(0) if reader.num_record_batches else None
    return found, pa.RecordBatch.from_pylist([], found) if first is None else first[:SAMPLED_ROWS]
