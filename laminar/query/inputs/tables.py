"""Presents the inputs of a query to DataFusion as tables.

A table is a folder in the engine's store. DataFusion scans *plain* Parquet itself, through links to
the files or partial copies of them. Laminar reads all other inputs, and converts them to Arrow.

A file is read in *splits*, and a split consists of *pieces*: row groups or ranges of text.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import count, groupby, pairwise
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError
from laminar.io.location import display_name
from laminar.io.naming import partition_of
from laminar.io.nested import map_fields
from laminar.io.read.access.input_file import check_unchanged
from laminar.io.read.access.read_ahead import ReadAhead
from laminar.io.read.dataset import split_of
from laminar.io.read.file_facts import FileFacts, Piece, fixed_bytes
from laminar.io.read.parquet.facts import group_ranges, metadata_of
from laminar.io.read.parquet.footer import groups_of
from laminar.io.read.plan import Plan, Split, estimated_bytes, runs_of
from laminar.io.read.readers import reading
from laminar.io.read.sources import Ranges, local_path
from laminar.io.schema import conform, selected, unpack_schema
from laminar.query.distribution.estimation.model import ColumnEstimate
from laminar.query.encodings import has_encodings, without_encodings
from laminar.query.engine import Engine
from laminar.query.inputs.plain_parquet import are_plain
from laminar.query.inputs.store import TABLES_FOLDER, number_in_path, write_arrow
from laminar.query.inputs.widest_rows import RowGroup, widest_row_group
from laminar.query.memory import split_batch
from laminar.query.plan import operators as ops
from laminar.query.plan.scans import ScannedFile
from laminar.support.option_names import spell
from laminar.support.units import plural

FILE_COLUMN: Final = "file of the row"
"""The hidden column that implements ``input_file_name()``."""

_NO_ORDER: Final[list[list[str]]] = [[]]
"""Declares files unsorted. By default DataFusion takes the order of each row group for that of the
file, and omits sorts."""

_table_numbers = count()


@dataclass(frozen=True)
class Table:
    """An input of a query, with the plan that the batch planner has made for reading it."""

    number: int
    """Unique to this version of the files, because a worker's engine caches footers by path."""
    name: str
    spec: JobSpec
    plan: Plan
    files: tuple[Split, ...]
    """One split of each file."""
    facts: Mapping[str, FileFacts]
    """The metadata of each file, by source; empty on a worker."""
    from_folders: frozenset[str]
    """The columns that have the value of their Hive folder in every file."""
    is_plain: bool = False
    """Whether DataFusion's Parquet scan gives the values that Laminar's reader gives."""
    is_pruned_by_engine: bool = False
    """Whether DataFusion may skip row groups by their statistics; see ``single_parts``."""
    has_file_column: bool = False
    """Whether scans of the table have :data:`FILE_COLUMN` as their last column."""
    time_zone: str | None = None
    """The zone that replaces the zones of the table's timestamps."""
    avoids_views: bool = False
    """Whether scans give large strings where they would otherwise give string views."""
    is_sample: bool = False
    """Whether the query will be compiled again, with the types of the files that it needs."""
    listed_files: int = 0
    """The files of the input, including those that were skipped without being opened."""
    unpruned: Table | None = None
    """The table of which this one has only some pieces."""

    column_estimates: dict[str, ColumnEstimate] = field(default_factory=dict)
    """A cache for ``profiles``."""
    _offsets: dict[str, list[int]] = field(default_factory=dict)
    """A cache of the start of each row group, by file."""
    _ranges: dict[tuple[str, str], list[Ranges]] = field(default_factory=dict)
    """A cache of the statistics of each row group, by file and column."""

    @classmethod
    def of(cls, name: str, spec: JobSpec, plan: Plan, facts: Sequence[FileFacts]) -> Table:
        """Create a table. Raises :class:`~laminar.errors.InputError` for unusable columns."""
        plan = replace(plan, layout=replace(plan.layout, dictionary_columns=()))
        split_by_source = {split.source: split for split in plan.splits}
        files = tuple(split_by_source.values())
        # If a file has several entries, the first one counts.
        facts_by_source = {entry.source.name: entry for entry in reversed(facts)}
        number = next(_table_numbers)
        table = cls(number, name, spec, plan, files, facts_by_source, facts[0].from_folders)
        for column, times in Counter(table.schema.names).items():
            if times > 1:
                raise InputError(
                    f"it has {times} columns named {column!r}: {spell('--select')} other columns"
                )
        for stored in table.schema:
            if has_encodings(stored.type):
                raise InputError(
                    f"column {stored.name!r} has a union with encoded members: decode them, or "
                    f"{spell('--select')} other columns"
                )
        is_plain = spec.reading.where is None and are_plain(files, table.schema, facts_by_source)
        return replace(table, is_plain=is_plain)

    # -- names and columns -----------------------------------------------------------------------

    @property
    def names(self) -> set[str]:
        """The names of the table in a query. SQL lowercases names that are not quoted."""
        return {self.name, self.name.lower()}

    @property
    def private_name(self) -> str:
        """The name of the table in a corrected query, which no view can shadow."""
        return f"input rows {self.number}"

    @cached_property
    def schema(self) -> pa.Schema:
        """The selected columns, without dictionary encoding, and in :attr:`time_zone`."""

        def set_time_zone(_: object, column: pa.Field[Any]) -> pa.Field[Any]:
            if self.time_zone and pat.is_timestamp(column.type) and column.type.tz:
                return column.with_type(pa.timestamp(column.type.unit, self.time_zone))
            return column

        stored = selected(unpack_schema(self.plan.layout.schema), self.spec.reading.select)
        return map_fields(without_encodings(stored), set_time_zone)

    def scanned_schema(self, engine: Engine) -> pa.Schema:
        """Return the schema that DataFusion sees. String views are faster to scan and compare."""
        if not self.is_plain or not engine.memory.has_room_for_views:
            return self.schema
        # Either type lets an operator hold more than 2 GiB of text in one array.
        text_type = pa.large_string() if self.avoids_views else pa.string_view()
        folder_columns = self._folder_columns()
        return pa.schema(
            column.with_type(text_type)
            if pat.is_string(column.type) and column.name not in folder_columns
            else column
            for column in self.schema
        )

    def _folder_columns(self) -> list[str]:
        """Return the names of the Hive partition columns of a plain table."""
        return [name for name, _ in self.files[0].constants]

    # -- sizes -----------------------------------------------------------------------------------

    @cached_property
    def size_bytes(self) -> float:
        """The estimated size of all rows in memory."""
        return estimated_bytes(self.plan.splits, self.plan.layout)

    @cached_property
    def row_count(self) -> float:
        """The number of rows, which is estimated for text files."""
        return self.size_bytes / max(1.0, self.plan.layout.row_bytes)

    @cached_property
    def widest_piece(self) -> RowGroup | None:
        """The Parquet row group with the widest rows."""
        sources = (file.source for file in self.files if file.format == "parquet")
        return widest_row_group(self.facts[source] for source in sources)

    def share_max(self, columns: Sequence[str]) -> float:
        """Return the largest fraction of the table's size that ``columns`` can have."""
        row_bytes = self.plan.layout.row_bytes
        widths = {column.name: fixed_bytes(column.type) or 0 for column in self.schema}
        have_fixed_widths = all(map(widths.get, columns))
        if have_fixed_widths:
            column_bytes = float(sum(widths[name] for name in columns))
        else:
            # A single column of variable width may hold all the text of the row.
            other_bytes = sum(widths[name] for name in widths.keys() - columns)
            column_bytes = max(0.0, row_bytes - other_bytes)
        return min(1.0, column_bytes / max(1.0, row_bytes))

    @cached_property
    def row_group_bytes(self) -> int:
        """The approximate stored size of the largest row group of a plain table."""
        sizes = (split.size_bytes // max(1, len(split.pieces)) for split in self.plan.splits)
        return max(sizes, default=0)

    @cached_property
    def row_group_rows(self) -> int:
        """The row count of the largest row group."""
        return max((piece.rows or 0 for _, piece in self.pieces), default=0)

    # -- files, splits and pieces ----------------------------------------------------------------

    @property
    def is_local_parquet(self) -> bool:
        """Whether DataFusion scans the original files, because they are plain and local."""
        return self.is_plain and local_path(self.files[0].source) is not None

    @cached_property
    def has_trusted_indexes(self) -> bool:
        """Whether DataFusion may use the page indexes and Bloom filters of all files."""
        return all(file.has_trusted_indexes for file in self.facts.values())

    @cached_property
    def can_skip_rows(self) -> bool:
        """Whether DataFusion can be trusted to skip single rows of the files."""
        has_long_blocks = any(file.has_long_delta_blocks for file in self.facts.values())
        return self.is_plain and not has_long_blocks

    def source_of(self, path: str) -> str:
        """Return the original file behind a path in the scan of a plain table."""
        base_name = path.rpartition("/")[2]
        position = int(base_name.removesuffix(".parquet"))
        return self.files[position].source

    def ranges_to_scan(self, file: ScannedFile) -> list[tuple[ScannedFile, int]]:
        """Return the byte ranges to read of a local file, each with its number of row groups."""
        source = self.source_of(file.path)
        kept = self._row_groups.get(source, [])
        if not kept:
            return []
        if len(kept) == len(self.facts[source].pieces):
            return [(file, len(kept))]
        starts = [*self._row_group_offsets(source), file.size_bytes]
        if any(start >= stop for start, stop in pairwise(starts)):
            return [(file, len(kept))]  # ranges cannot tell such row groups apart
        ranges = []
        for _, pairs in groupby(enumerate(sorted(kept)), lambda pair: pair[1] - pair[0]):
            run = [index for _, index in pairs]
            ranges.append((file.with_offsets(range(starts[run[0]], starts[run[-1] + 1])), len(run)))
        return ranges

    @cached_property
    def _row_groups(self) -> dict[str, list[int]]:
        by_source: dict[str, list[int]] = {}
        for split in self.plan.splits:
            by_source.setdefault(split.source, []).extend(split.pieces)
        return by_source

    def _row_group_offsets(self, source: str) -> list[int]:
        """The offset by which DataFusion assigns each row group of a file to a byte range."""
        if source not in self._offsets:
            chunks = (group.column(0) for group in groups_of(self.metadata(source)))
            self._offsets[source] = [
                chunk.dictionary_page_offset
                if chunk.has_dictionary_page
                else chunk.data_page_offset
                for chunk in chunks
            ]
        return self._offsets[source]

    def metadata(self, source: str) -> Any:
        """Return the footer of a Parquet file. Raises :class:`~laminar.errors.InputError`."""
        with self._reading_footer(source):
            return metadata_of(self.facts[source])

    @contextmanager
    def _reading_footer(self, source: str) -> Iterator[None]:
        facts = self.facts[source]
        split = split_of(facts, ())
        with reading(split):
            yield
            if not facts.footer:  # it was read again
                check_unchanged(split)

    @cached_property
    def pieces(self) -> list[tuple[Split, Piece]]:
        """Each row group or range of text, with the split that it belongs to."""
        by_source = {}
        for file in self.files:
            file_pieces = self.facts[file.source].pieces
            by_source[file.source] = {piece.index: piece for piece in file_pieces}
        pieces = []
        for split in self.plan.splits:
            for index in split.pieces:
                pieces.append((split, by_source[split.source][index]))
        return pieces

    def statistics(self, split: Split, piece: Piece, columns: Collection[str]) -> Ranges:
        """Return the bounds of ``columns`` in a piece, from its row group or the table's log."""
        source = split.source
        if split.format != "parquet":
            return {}
        columns = set(columns).difference(name for name, _ in split.constants)
        uncached = [column for column in columns if (source, column) not in self._ranges]
        if uncached:
            with self._reading_footer(source):
                by_row_group = group_ranges(self.facts[source], uncached)
            for column in uncached:
                self._ranges[source, column] = by_row_group
        statistics = {}
        for column in columns:
            row_group = self._ranges[source, column][piece.index]
            if column in row_group:
                statistics[column] = row_group[column]
        return statistics

    def partitions(self) -> dict[int, list[Split]]:
        """Group the splits by the partition in their file names. A missing one gives ``[]``."""
        splits: dict[int, list[Split]] = defaultdict(list)
        for split in self.plan.splits:
            splits[partition_of(split.source) or 0].append(split)
        return splits

    def with_pieces(self, pieces: Sequence[tuple[Split, Piece]]) -> Table:
        """Return a table, with a new number, that has only some of :attr:`pieces`."""
        splits = []
        for split, pairs in groupby(pieces, itemgetter(0)):
            kept_pieces = [piece for _, piece in pairs]
            splits.append(split_of(self.facts[split.source], kept_pieces))
        plan = replace(self.plan, splits=tuple(splits))
        return replace(self, number=next(_table_numbers), plan=plan, unpruned=self.unpruned or self)

    def describe_skipped(self) -> str:
        """Say which part of the input this table omits; empty if it omits nothing."""
        whole = self.unpruned or self
        counts = [("file", len(self._row_groups), max(self.listed_files, len(whole._row_groups)))]
        if self.unpruned and all(file.format == "parquet" for file in self.files):
            # Only the row groups of the files that are read, so that none counts twice.
            total = sum(len(whole._row_groups[source]) for source in self._row_groups)
            counts.append(("row group", sum(map(len, self._row_groups.values())), total))
        parts = [
            f"{total - kept:,} of {plural(total, unit)}"
            for unit, kept, total in counts
            if kept < total
        ]
        return " and ".join(parts)

    def for_worker(self) -> Table:
        """Return a copy without the metadata that only planning needs."""
        return replace(self, facts={}, unpruned=None, column_estimates={}, _offsets={}, _ranges={})

    def for_task(self, splits: Sequence[Split]) -> Table:
        """Return a copy with just what a task needs to read ``splits``."""
        plan = replace(self.plan, splits=tuple(splits), notes=())
        spec = replace(self.spec, inputs=self.spec.inputs[:1]).with_inputs(())
        return replace(self.for_worker(), spec=spec, plan=plan, files=())

    # -- registration with DataFusion ------------------------------------------------------------

    @property
    def folder(self) -> str:
        """The path of the table in the engine's store."""
        return f"{TABLES_FOLDER}/{self.number}"

    def register(self, engine: Engine, parts: Sequence[Sequence[Split]]) -> None:
        """Add the table to DataFusion's catalog, under :attr:`private_name` and :attr:`names`.

        A table that is not plain is first converted, into one file for each of ``parts``.
        """
        context = engine.context
        quoted_name = f'"{self.private_name}"'
        if self.is_plain:
            self.register_parquet(engine, self.scanned_schema(engine))
        else:
            folder = engine.folder / self.folder
            folder.mkdir(parents=True)
            for index, splits in enumerate(parts):
                self.convert(engine, splits, self.schema.names, folder / f"{index}.arrow")
            url = f"{ops.STORE}/{self.folder}/"
            context.register_arrow(quoted_name, url, schema=self._with_file_column(self.schema))
        provider = context.table_provider(quoted_name)
        if self.has_file_column:
            provider = context.table(quoted_name).drop(f'"{FILE_COLUMN}"').into_view()
        for name in self.names:
            context.catalog().schema().register_table(name, provider)

    def register_parquet(self, engine: Engine, scanned: pa.Schema) -> None:
        """Make :attr:`private_name` scan the files of a plain table, with the given schema."""
        folder_columns = self._folder_columns()
        stored = pa.schema(column for column in scanned if column.name not in folder_columns)
        folder_types = [(name, self.schema.field(name).type) for name in folder_columns]
        url = f"{ops.STORE}/{self.folder}/"
        quoted_name = f'"{self.private_name}"'
        engine.context.deregister_table(quoted_name)
        engine.context.register_parquet(
            quoted_name,
            url,
            folder_types,
            parquet_pruning=self.is_pruned_by_engine,
            schema=stored,
            file_sort_order=_NO_ORDER,
        )

    # -- conversion to Arrow IPC -----------------------------------------------------------------

    def read_ahead(self, columns: Sequence[str]) -> ReadAhead:
        """Start the downloads that :meth:`convert` needs for ``columns`` of all splits."""
        reader = SplitReader(self.spec, self.plan.layout, self._schema_to_read(columns).names)
        return reader.read_ahead(self.plan.splits)

    def convert(
        self,
        engine: Engine,
        splits: Sequence[Split],
        columns: Sequence[str],
        path: Path,
        cancellable: Callable[[Any], Iterable[Any]] = iter,
        rows: int | None = None,
        ahead: ReadAhead | None = None,
    ) -> None:
        """Read ``columns`` of ``splits``, and write them to ``path`` as Arrow IPC.

        ``cancellable`` wraps the stream of batches, so that the caller can interrupt it. Reading
        stops after at least ``rows`` rows; None reads all. ``ahead`` comes from :meth:`read_ahead`.
        """
        read_schema = self._schema_to_read(columns)
        file_schema = self._converted_schema(read_schema.names)
        batch_bytes = engine.memory.batch_bytes

        def read_batches() -> Iterator[pa.RecordBatch]:
            rows_left = math.inf if rows is None else rows
            # Small splits are read together, unless the file of each batch must be known.
            runs = runs_of(splits)
            if self.has_file_column or rows is not None:
                runs = ((split,) for split in splits)
            reader = SplitReader(self.spec, self.plan.layout, read_schema.names, path.parent)
            with closing(reader):
                for run in runs:
                    source = run[0].source
                    file_name = source if local_path(source) else display_name(source)
                    for batch in reader.batches(*run, ahead=ahead):
                        yield self._pad_batch(batch, read_schema, file_schema, file_name)
                        rows_left -= len(batch)
                        if rows_left <= 0:
                            check_unchanged(run[0])
                            return

        def small_batches() -> Iterator[pa.RecordBatch]:
            for batch in cancellable(read_batches()):
                yield from split_batch(batch, batch_bytes)

        write_arrow(path, file_schema, small_batches())

    def _schema_to_read(self, columns: Sequence[str]) -> pa.Schema:
        """Return the stored ones among ``columns``, or else the first column, to count the rows."""
        stored_columns = [name for name in columns if name != FILE_COLUMN]
        return selected(self.schema, stored_columns or self.schema.names[:1])

    def _converted_schema(self, read_columns: Collection[str]) -> pa.Schema:
        """Return the schema of a converted file. Unread columns keep their positions, as nulls."""
        columns = [
            column if column.name in read_columns else pa.field(column.name, pa.null())
            for column in self.schema
        ]
        return self._with_file_column(pa.schema(columns))

    def _pad_batch(
        self, batch: pa.RecordBatch, read_schema: pa.Schema, file_schema: pa.Schema, file_name: str
    ) -> pa.RecordBatch:
        """Add the null columns, and the file name, that ``file_schema`` has beyond ``batch``."""
        by_name = dict(zip(read_schema.names, conform(batch, read_schema).columns, strict=True))
        if self.has_file_column:
            by_name[FILE_COLUMN] = pa.repeat(file_name, len(batch))
        nulls = pa.nulls(len(batch))
        arrays = [by_name.get(name, nulls) for name in file_schema.names]
        return pa.RecordBatch.from_arrays(arrays, schema=file_schema)

    def _with_file_column(self, schema: pa.Schema) -> pa.Schema:
        if not self.has_file_column:
            return schema
        return schema.append(pa.field(FILE_COLUMN, pa.string()))


def table_of(scan: ops.Operator, tables: Mapping[int, Table]) -> Table | None:
    """Return the table of a file scan; None for a shared query, or if all files are pruned."""
    number = scan.table
    if number is None:
        number = number_in_path(scan, TABLES_FOLDER)
    return None if number is None else tables[number]
