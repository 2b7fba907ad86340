"""The inputs of a query as DataFusion tables.

A table is a folder in the engine's store. For plain Parquet it has links to the files, which
DataFusion scans itself. Other inputs are read by Laminar and handed over as Arrow IPC files.
"""

from __future__ import annotations

import os
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import compress, count
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import pyarrow as pa
import pyarrow.parquet as pq
import pyarrow.types as pat

from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.spec import JobSpec
from laminar.errors import InputError, SpillError
from laminar.io import hive
from laminar.io.dialects import int96, spark
from laminar.io.location import display_name
from laminar.io.naming import partition_of
from laminar.io.nested import leaves, map_fields
from laminar.io.read import checksums
from laminar.io.read.file_facts import fixed_bytes
from laminar.io.read.inspection import INSPECTION_THREADS
from laminar.io.read.plan import Plan, Split, estimated_bytes
from laminar.io.read.sources import local_path, locate
from laminar.io.schema import conform, physical_schema, selected, unpack_schema
from laminar.query.engine import Engine
from laminar.query.memory import divided
from laminar.query.plan import operators as ops
from laminar.query.plan import scans
from laminar.query.script import shared_name
from laminar.storage.cloud.clients import s3_settings

_PLAIN_TYPES: Final = (
    *(pat.is_boolean, pat.is_integer, pat.is_float32, pat.is_float64, pat.is_decimal128),
    *(pat.is_string, pat.is_large_string, pat.is_binary, pat.is_large_binary),
    *(pat.is_date32, pat.is_timestamp, pat.is_time),
)
_NO_ORDER: Final[list[list[str]]] = [[]]
"""Otherwise DataFusion takes the order of each row group for that of the file, and omits sorts."""

FILE_COLUMN: Final = "file of the row"
_SHARED: Final = "shared"

_S3: Final = ("s3", "s3a")
_PLAIN_OBJECT: Final = re.compile(r"s3a?://([\w.-]+)(?:/\w[\w.=-]*)+", re.ASCII)
_PLAIN_FOLDER: Final = re.compile(r"\w+=[\w.-]+", re.ASCII)

_numbers = count()


@dataclass(frozen=True)
class Table:
    """An input, as planned by the batch job's planner."""

    number: int
    """Unique to this version of its files, since a worker's engine keeps footers by their paths."""
    name: str
    spec: JobSpec
    plan: Plan
    is_plain: bool = False
    """Whether DataFusion's Parquet scan gives the values that Laminar's reader gives."""
    checksummed: frozenset[str] = frozenset()
    """The files of a plain table that have page checksums, which DataFusion ignores."""
    has_file_column: bool = False
    """Whether its scans have a last column :data:`FILE_COLUMN`, for ``input_file_name()``."""
    time_zone: str | None = None
    """Replaces the zones of its timestamps."""

    @classmethod
    def of(cls, name: str, spec: JobSpec, plan: Plan) -> Table:
        """Inspect the files. Raises :class:`~laminar.errors.InputError`."""
        plan = replace(plan, layout=replace(plan.layout, dictionary_columns=()))
        table = cls(next(_numbers), name, spec, plan)
        for column, times in Counter(table.schema.names).items():
            if times > 1:
                raise InputError(
                    f"input {name!r} has {times} columns named {column!r}: --select other columns"
                )
        if not table._has_plain_files():
            return table
        names = [split.source for split in table.files]
        with ThreadPoolExecutor(INSPECTION_THREADS) as pool:
            checksummed = frozenset(compress(names, pool.map(_has_checksums, names)))
        if not all(map(local_path, checksummed)):
            return table  # Laminar's reader verifies them without a second download
        return replace(table, is_plain=True, checksummed=checksummed)

    @cached_property
    def schema(self) -> pa.Schema:
        """The columns, without dictionary encoding."""

        def in_zone(_: object, field: pa.Field[Any]) -> pa.Field[Any]:
            if self.time_zone and pat.is_timestamp(field.type) and field.type.tz:
                return field.with_type(pa.timestamp(field.type.unit, self.time_zone))
            return field

        stored = selected(unpack_schema(self.plan.layout.schema), self.spec.reading.select)
        return map_fields(_decoded(stored), in_zone)

    @property
    def names(self) -> set[str]:
        """Its names in a query; SQL lowercases names that are not quoted."""
        return {self.name, self.name.lower()}

    @property
    def private_name(self) -> str:
        """Its name in a corrected query, which no view can take."""
        return f"input rows {self.number}"

    @cached_property
    def size_bytes(self) -> float:
        """The estimated size in memory."""
        return estimated_bytes(self.plan.splits, self.plan.layout)

    def share_max(self, columns: Sequence[str]) -> float:
        """The largest share of its size that ``columns`` can have: any one may hold all text."""
        widths = {field.name: fixed_bytes(field.type) for field in self.schema}
        if all(map(widths.get, columns)):
            size = float(sum(widths[name] or 0 for name in columns))
        else:
            others = sum(width or 0 for name, width in widths.items() if name not in columns)
            size = self.plan.layout.row_bytes - others
        return min(1.0, max(0.0, size) / max(1.0, self.plan.layout.row_bytes))

    @cached_property
    def row_group_bytes(self) -> int:
        """About the largest stored size of a row group of a plain table."""
        return max(split.size_bytes // max(1, len(split.pieces)) for split in self.plan.splits)

    @cached_property
    def files(self) -> list[Split]:
        """One split of each file."""
        return list({split.source: split for split in self.plan.splits}.values())

    def partitions(self) -> dict[int, list[Split]]:
        """The splits by the partition in the names of their files; empty for any other number."""
        found: dict[int, list[Split]] = defaultdict(list)
        for split in self.plan.splits:
            found[partition_of(split.source) or 0].append(split)
        return found

    @property
    def folder(self) -> str:
        """Its path in the engine's store."""
        return f"tables/{self.number}"

    @property
    def bucket(self) -> str | None:
        """The URL of the S3 bucket that holds a plain table."""
        parts = urlsplit(self.files[0].source) if self.is_plain else None
        return f"s3://{parts.netloc}" if parts and parts.scheme in _S3 else None

    def link(self, engine: Engine) -> None:
        """Make the files of a plain table appear in the engine's store.

        Of a file in S3 that is only the footer, at the end of a sparse file: enough for planning.
        """
        for number, split in enumerate(self.files):
            folders = (f"{name}={value}" for name, value in split.constants)
            path = Path(engine.folder, self.folder, *folders, f"{number:09}.parquet")
            path.parent.mkdir(parents=True, exist_ok=True)
            if local := local_path(split.source):
                path.symlink_to(os.path.abspath(local))
                continue
            filesystem, key = locate(split.source)
            with filesystem.open_input_file(key) as remote, path.open("wb") as file:
                end = remote.seek(remote.size() - 8)
                start = end - int.from_bytes(remote.read(4), "little")
                file.seek(remote.seek(start))
                file.write(remote.read())

    def file(self, path: str) -> Split:
        """The file that a scan of a plain table names."""
        return self.files[int(path.rpartition("/")[2].removesuffix(".parquet"))]

    def row_groups(self, path: str) -> int:
        """Those of :meth:`file`."""
        return self._row_groups[self.file(path).source]

    @cached_property
    def _row_groups(self) -> Counter[str]:
        return Counter(split.source for split in self.plan.splits for _ in split.pieces)

    def object_key(self, path: str) -> str:
        """The key in :attr:`bucket` of :meth:`file`."""
        return urlsplit(self.file(path).source).path.removeprefix("/")

    def only(self, splits: Sequence[Split]) -> Table:
        """What a task needs to read ``splits``."""
        plan = replace(self.plan, splits=tuple(splits), notes=())
        spec = replace(self.spec, inputs=self.spec.inputs[:1]).with_inputs(())
        return replace(self, spec=spec, plan=plan, checksummed=frozenset())

    def register(self, engine: Engine, parts: Sequence[Sequence[Split]]) -> None:
        """Make the table known to the planner; if it is not plain, with a file for each part."""
        context, url = engine.context, f"{ops.STORE}/{self.folder}/"
        private = f'"{self.private_name}"'
        if self.is_plain:
            folders = [name for name, _ in self.files[0].constants]
            views = engine.memory.has_room_for_views  # they are faster to scan and compare
            stored = pa.schema(
                field.with_type(pa.string_view()) if views and pat.is_string(field.type) else field
                for field in self.schema
                if field.name not in folders
            )
            keys = [(name, self.schema.field(name).type) for name in folders]
            context.register_parquet(private, url, keys, schema=stored, file_sort_order=_NO_ORDER)
        else:
            (engine.folder / self.folder).mkdir(parents=True)
            for number, splits in enumerate(parts):
                path = engine.folder / self.folder / f"{number}.arrow"
                self.convert(engine, splits, self.schema.names, path)
            context.register_arrow(private, url, schema=self._with_file_column(self.schema))
        provider = context.table_provider(private)
        if self.has_file_column:
            provider = context.table(private).drop(f'"{FILE_COLUMN}"').into_view()
        for name in self.names:
            context.catalog().schema().register_table(name, provider)

    def convert(
        self,
        engine: Engine,
        splits: Sequence[Split],
        columns: Sequence[str],
        path: Path,
        checked: Callable[[Any], Iterable[Any]] = iter,
    ) -> None:
        """Write the rows of ``splits`` as Arrow IPC. Other columns only keep their positions."""
        stored = [name for name in columns if name != FILE_COLUMN]
        wanted = selected(self.schema, stored or self.schema.names[:1])
        schema = self._with_file_column(
            pa.schema(
                field if field.name in wanted.names else pa.field(field.name, pa.null())
                for field in self.schema
            )
        )

        def batches() -> Iterator[pa.RecordBatch]:
            layout = self.plan.layout
            with closing(SplitReader(self.spec, layout, wanted.names, path.parent)) as reader:
                for split in splits:
                    name = split.source if local_path(split.source) else display_name(split.source)
                    for batch in reader.batches(split):
                        read = dict(zip(wanted.names, conform(batch, wanted).columns, strict=True))
                        if self.has_file_column:
                            read[FILE_COLUMN] = pa.repeat(name, len(batch))
                        arrays = [read.get(it, pa.nulls(len(batch))) for it in schema.names]
                        yield pa.RecordBatch.from_arrays(arrays, schema=schema)

        size = engine.memory.batch_bytes
        write_arrow(
            path, schema, (piece for batch in checked(batches()) for piece in divided(batch, size))
        )

    def _with_file_column(self, schema: pa.Schema) -> pa.Schema:
        return schema.append(pa.field(FILE_COLUMN, pa.string())) if self.has_file_column else schema

    def _is_plain_folder(self, name: str, value: str | None) -> bool:
        """DataFusion finds ``month = 1`` by the folder's name, and would miss ``month=01``."""
        kind = self.schema.field(name).type
        return (
            _PLAIN_FOLDER.fullmatch(f"{name}={value or ''}") is not None
            and (pat.is_integer(kind) or pat.is_string(kind) or pat.is_date32(kind))
            and str(hive.column(value, kind, 1)[0].as_py()) == value
        )

    def _has_plain_files(self) -> bool:
        files, names = self.files, self.schema.names
        if not files or self.spec.reading.where is not None:
            return False
        folders = [name for name, _ in files[0].constants]
        stored = [field for field in self.schema if field.name not in folders]
        return (
            bool(stored)
            and names[len(stored) :] == folders
            and all(any(test(leaf.type) for test in _PLAIN_TYPES) for leaf in leaves(self.schema))
            and all(
                self._is_plain_folder(*key) for key in {k for it in files for k in it.constants}
            )
            and _is_reachable([split.source for split in files])
            and _all_in_threads(partial(_is_plain_file, fields=stored), files)
        )


def table_of(scan: ops.Operator, tables: Mapping[int, Table]) -> Table | None:
    """The input that a file scan reads; None for shared rows, or if all of its files are pruned."""
    number = _number_of(scan, "tables")
    return None if number is None else tables[number]


def shared_number(plan: ops.Plan) -> int | None:
    """The shared query whose result an operator scans."""
    if isinstance(plan, ops.Operator) and plan.kind is ops.Kind.ARROW_SCAN:
        return _number_of(plan, _SHARED)
    return None


def _number_of(scan: ops.Operator, kind: str) -> int | None:
    found, number, *_ = *scans.first_path(scan).split("/"), ""
    return int(number) if found == kind else None


def register_shared(
    engine: Engine, number: int, schema: pa.Schema, parts: Sequence[Iterable[pa.RecordBatch]]
) -> None:
    """Make the result of a shared query known to the planner, with a file for each part."""
    (folder := engine.folder / _SHARED / str(number)).mkdir(parents=True)
    for index, batches in enumerate(parts):
        write_arrow(folder / f"{index}.arrow", schema, batches)
    url = f"{ops.STORE}/{_SHARED}/{number}/"
    engine.context.register_arrow(f'"{shared_name(number)}"', url, schema=schema)


def write_arrow(path: Path, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> None:
    """Write the input of a task. Raises :class:`~laminar.errors.SpillError`."""
    try:
        with pa.OSFile(str(path), "wb") as file, pa.ipc.new_file(file, schema) as writer:
            for batch in batches:
                writer.write_batch(batch)
    except OSError as error:
        raise SpillError(
            f"cannot write to {path.parent}: {error}; set TMPDIR to a larger disk, or add workers"
        ) from error


def _is_reachable(sources: Sequence[str]) -> bool:
    """Whether the files are local, or in one bucket that DataFusion can open as Arrow does."""
    if all(map(local_path, sources)):
        return True
    buckets = {match and match[1] for match in map(_PLAIN_OBJECT.fullmatch, sources)}
    return len(buckets) == 1 and None not in buckets and s3_settings(sources[0]) is not None


def _all_in_threads(test: Callable[[Split], bool], files: Sequence[Split]) -> bool:
    with ThreadPoolExecutor(INSPECTION_THREADS) as pool:
        return all(pool.map(test, files))


def _has_checksums(name: str) -> bool:
    filesystem, path = locate(name)
    with filesystem.open_input_file(path) as file:
        return checksums.has_checksums(file)


def _is_plain_file(split: Split, fields: Sequence[pa.Field[Any]]) -> bool:
    if split.format != "parquet":
        return False
    if split.scan and (split.scan.deleted or split.scan.renames or split.scan.fills):
        return False
    filesystem, path = locate(split.source)
    with filesystem.open_input_file(path) as raw, pq.ParquetFile(raw) as file:
        if int96.leaf_numbers(file.metadata) or spark.JULIAN in (file.metadata.metadata or {}):
            return False
        if any(spark.calendars(file.schema_arrow, frozenset()).values()):
            return False
        stored = _decoded(file.schema_arrow)
    types = dict(zip(stored.names, stored.types, strict=True))
    return (
        len(types) == len(stored)
        and types.keys().isdisjoint(name for name, _ in split.constants)
        and all(types.get(field.name) == field.type for field in fields)
    )


def _decoded(schema: pa.Schema) -> pa.Schema:
    def plain(_: object, field: pa.Field[Any]) -> pa.Field[Any]:
        is_encoded = pat.is_dictionary(field.type) or pat.is_run_end_encoded(field.type)
        return field.with_type(field.type.value_type) if is_encoded else field

    return physical_schema(map_fields(schema, plain), ())
