"""The inputs of a query as DataFusion tables.

A table is a folder in the engine's store. For plain Parquet it has links to the files, or copies of
their parts, which DataFusion scans itself. Other inputs are read by Laminar and handed over as
Arrow IPC files.
"""

from __future__ import annotations

import math
import os
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import count, groupby
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError, SpillError
from laminar.io import hive
from laminar.io.location import display_name
from laminar.io.naming import partition_of
from laminar.io.nested import is_text, leaves, map_fields
from laminar.io.read.access.input_file import check_unchanged, planned_size
from laminar.io.read.access.read_ahead import ReadAhead
from laminar.io.read.dataset import split_of
from laminar.io.read.file_facts import FileFacts, Piece, fixed_bytes
from laminar.io.read.parquet.facts import group_ranges
from laminar.io.read.plan import Plan, Split, estimated_bytes, runs_of
from laminar.io.read.readers import reading
from laminar.io.read.sources import Ranges, local_path
from laminar.io.schema import conform, physical_schema, selected, unpack_schema
from laminar.query.engine import Engine
from laminar.query.memory import divided
from laminar.query.plan import operators as ops
from laminar.query.plan import scans
from laminar.query.plan.fields import Kind
from laminar.query.script import shared_name

_PLAIN_TYPES: Final = (
    *(pat.is_boolean, pat.is_integer, pat.is_float32, pat.is_float64, pat.is_decimal128),
    *(pat.is_string, pat.is_large_string, pat.is_binary, pat.is_large_binary),
    *(pat.is_date32, pat.is_timestamp, pat.is_time),
)
_NO_ORDER: Final[list[list[str]]] = [[]]
"""Otherwise DataFusion takes the order of each row group for that of the file, and omits sorts."""

FILE_COLUMN: Final = "file of the row"
_SHARED: Final = "shared"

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
    files: tuple[Split, ...]
    """One split of each file."""
    facts: Mapping[str, FileFacts]
    """By file; empty on a worker."""
    from_folders: frozenset[str]
    """See :attr:`.FileFacts.from_folders`."""
    is_plain: bool = False
    """Whether DataFusion's Parquet scan gives the values that Laminar's reader gives."""
    has_file_column: bool = False
    """Whether its scans have a last column :data:`FILE_COLUMN`, for ``input_file_name()``."""
    time_zone: str | None = None
    """Replaces the zones of its timestamps."""

    _ranges: dict[tuple[str, str], list[Ranges]] = field(default_factory=dict)
    """The statistics of each row group, by file and column."""

    @classmethod
    def of(cls, name: str, spec: JobSpec, plan: Plan, facts: Sequence[FileFacts]) -> Table:
        """Raises :class:`~laminar.errors.InputError`."""
        plan = replace(plan, layout=replace(plan.layout, dictionary_columns=()))
        files = tuple({split.source: split for split in plan.splits}.values())
        by_name = {fact.source.name: fact for fact in reversed(facts)}
        table = cls(next(_numbers), name, spec, plan, files, by_name, facts[0].from_folders)
        for column, times in Counter(table.schema.names).items():
            if times > 1:
                raise InputError(f"it has {times} columns named {column!r}: --select other columns")
        return replace(table, is_plain=table._has_plain_files())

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
        sizes = (split.size_bytes // max(1, len(split.pieces)) for split in self.plan.splits)
        return max(sizes, default=0)

    @property
    def is_in_place(self) -> bool:
        """Whether DataFusion scans the files themselves, because they are plain and local."""
        return self.is_plain and local_path(self.files[0].source) is not None

    @cached_property
    def pieces(self) -> list[tuple[Split, Piece]]:
        """Each row group or range of text, with the split that has it."""
        known = {
            name: {it.index: it for it in self.facts[name].pieces}
            for name in {it.source for it in self.files}
        }
        return [(it, known[it.source][index]) for it in self.plan.splits for index in it.pieces]

    def with_pieces(self, pieces: Sequence[tuple[Split, Piece]]) -> Table:
        """Another table with only some of :attr:`pieces`."""
        splits = tuple(
            split_of(self.facts[split.source], [piece for _, piece in own])
            for split, own in groupby(pieces, itemgetter(0))
        )
        return replace(self, number=next(_numbers), plan=replace(self.plan, splits=splits))

    def ranges(self, split: Split, piece: Piece, columns: Collection[str]) -> Ranges:
        """The statistics of a piece: those of its row group, or else those in the table's log."""
        name, facts = split.source, self.facts[split.source]
        if split.format != "parquet":
            return {}
        if missing := [it for it in columns if (name, it) not in self._ranges]:
            with reading(split):
                groups = group_ranges(facts, missing)
            self._ranges.update(((name, it), groups) for it in missing)
        found = (self._ranges[name, it][piece.index] for it in columns)
        return {it: known[it] for it, known in zip(columns, found, strict=True) if it in known}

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

    def link(self, engine: Engine) -> None:
        """Make the files of a plain table appear in the engine's store.

        Of a remote file that is only the footer, at the end of a sparse file: enough for planning.
        """
        for number, split in enumerate(self.files):
            folders = (f"{name}={value}" for name, value in split.constants)
            path = Path(engine.folder, self.folder, *folders, f"{number:09}.parquet")
            path.parent.mkdir(parents=True, exist_ok=True)
            if local := local_path(split.source):
                path.symlink_to(os.path.abspath(local))
                continue
            facts = self.facts[split.source]
            with path.open("wb") as file:
                file.seek(planned_size(split) - len(facts.footer))
                file.write(facts.footer)

    def file(self, path: str) -> Split:
        """The file that a scan of a plain table names."""
        return self.files[int(path.rpartition("/")[2].removesuffix(".parquet"))]

    def row_groups(self, path: str) -> int:
        """Those of :meth:`file`."""
        return self._row_groups[self.file(path).source]

    @cached_property
    def _row_groups(self) -> Counter[str]:
        return Counter(split.source for split in self.plan.splits for _ in split.pieces)

    def only(self, splits: Sequence[Split]) -> Table:
        """What a task needs to read ``splits``."""
        plan = replace(self.plan, splits=tuple(splits), notes=())
        spec = replace(self.spec, inputs=self.spec.inputs[:1]).with_inputs(())
        return replace(self.for_worker(), spec=spec, plan=plan, files=())

    def for_worker(self) -> Table:
        """Without what only planning needs."""
        return replace(self, facts={}, _ranges={})

    def scanned_schema(self, engine: Engine) -> pa.Schema:
        """The types that DataFusion sees. Views are faster to scan and compare."""
        if not (self.is_plain and engine.memory.has_room_for_views):
            return self.schema
        folders = dict(self.files[0].constants)
        return pa.schema(
            it.with_type(pa.string_view())
            if pat.is_string(it.type) and it.name not in folders
            else it
            for it in self.schema
        )

    def register(self, engine: Engine, parts: Sequence[Sequence[Split]]) -> None:
        """Make the table known to the planner; if it is not plain, with a file for each part."""
        context, url = engine.context, f"{ops.STORE}/{self.folder}/"
        private = f'"{self.private_name}"'
        if self.is_plain:
            folders = [name for name, _ in self.files[0].constants]
            stored = pa.schema(it for it in self.scanned_schema(engine) if it.name not in folders)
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

    def read_ahead(self, columns: Sequence[str]) -> ReadAhead:
        """Start the downloads for :meth:`convert` of all its splits."""
        reader = SplitReader(self.spec, self.plan.layout, self._read_for(columns).names)
        return reader.read_ahead(self.plan.splits)

    def _read_for(self, columns: Sequence[str]) -> pa.Schema:
        stored = [name for name in columns if name != FILE_COLUMN]
        return selected(self.schema, stored or self.schema.names[:1])

    def convert(
        self,
        engine: Engine,
        splits: Sequence[Split],
        columns: Sequence[str],
        path: Path,
        checked: Callable[[Any], Iterable[Any]] = iter,
        rows: int | None = None,
        ahead: ReadAhead | None = None,
    ) -> None:
        """Write the rows of ``splits`` as Arrow IPC, or at least so many ``rows`` of them.

        Other columns only keep their positions.
        """
        wanted = self._read_for(columns)
        schema = self._with_file_column(
            pa.schema(
                field if field.name in wanted.names else pa.field(field.name, pa.null())
                for field in self.schema
            )
        )

        def batches() -> Iterator[pa.RecordBatch]:
            layout, left = self.plan.layout, math.inf if rows is None else rows
            runs = zip(splits) if self.has_file_column or rows is not None else runs_of(splits)
            with closing(SplitReader(self.spec, layout, wanted.names, path.parent)) as reader:
                for run in runs:
                    name = (
                        run[0].source if local_path(run[0].source) else display_name(run[0].source)
                    )
                    for batch in reader.batches(*run, ahead=ahead):
                        read = dict(zip(wanted.names, conform(batch, wanted).columns, strict=True))
                        if self.has_file_column:
                            read[FILE_COLUMN] = pa.repeat(name, len(batch))
                        arrays = [read.get(it, pa.nulls(len(batch))) for it in schema.names]
                        yield pa.RecordBatch.from_arrays(arrays, schema=schema)
                        if (left := left - len(batch)) <= 0:
                            check_unchanged(run[0])
                            return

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
        own = {id(it): it for it in (self.facts[split.source].stored_schema for split in files)}
        return (
            bool(stored)
            and names[len(stored) :] == folders
            and all(any(test(leaf.type) for test in _PLAIN_TYPES) for leaf in leaves(self.schema))
            and all(
                self._is_plain_folder(*key) for key in {k for it in files for k in it.constants}
            )
            and len({local_path(split.source) is None for split in files}) == 1
            and not any(
                it.scan and (it.scan.deleted or it.scan.renames or it.scan.fills) for it in files
            )
            and all(_is_plain_file(it, stored, folders) for it in own.values())
        )


def table_of(scan: ops.Operator, tables: Mapping[int, Table]) -> Table | None:
    """The input that a file scan reads; None for shared rows, or if all of its files are pruned."""
    number = _number_of(scan, "tables") if scan.table is None else scan.table
    return None if number is None else tables[number]


def shared_number(plan: ops.Plan) -> int | None:
    """The shared query whose result an operator scans."""
    if isinstance(plan, ops.Operator) and plan.kind is Kind.ARROW_SCAN:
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
    with (
        writing_to(path),
        pa.OSFile(str(path), "wb") as file,
        pa.ipc.new_file(file, schema) as writer,
    ):
        for batch in batches:
            writer.write_batch(batch)


@contextmanager
def writing_to(path: Path) -> Iterator[None]:
    """Raise the errors of writing a task's input as :class:`~laminar.errors.SpillError`."""
    try:
        yield
    except OSError as error:
        raise SpillError(
            f"cannot write to {path.parent}: {error}; set --spill-dir to a larger disk, or add "
            "workers"
        ) from error


def _is_plain_file(
    schema: pa.Schema | None, fields: Sequence[pa.Field[Any]], folders: Collection[str]
) -> bool:
    if schema is None:
        return False
    stored = _decoded(schema)
    types = dict(zip(stored.names, stored.types, strict=True))
    return (
        len(types) == len(stored)
        and types.keys().isdisjoint(folders)
        and all(it.name in types and _is_stored_as(it.type, types[it.name]) for it in fields)
    )


def _is_stored_as(wanted: pa.DataType, stored: pa.DataType) -> bool:
    """The tables of PyIceberg have large strings, whatever their files have."""
    return wanted == stored or (is_text(wanted) and is_text(stored))


def _decoded(schema: pa.Schema) -> pa.Schema:
    def plain(_: object, field: pa.Field[Any]) -> pa.Field[Any]:
        is_encoded = pat.is_dictionary(field.type) or pat.is_run_end_encoded(field.type)
        return field.with_type(field.type.value_type) if is_encoded else field

    return physical_schema(map_fields(schema, plain), ())
