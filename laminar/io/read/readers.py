"""Reads splits as batches of bounded size, in the physical schema."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from functools import partial
from itertools import accumulate, chain
from pathlib import Path
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.buffer.mapped import MappedFile
from laminar.arrow.codec import has_dictionaries, size_of
from laminar.arrow.row_sizes import bounded_slices, least_bytes
from laminar.arrow.unifying import concat
from laminar.errors import ColumnTypeError, InputError
from laminar.io import hive
from laminar.io.dialects.pandas import range_index
from laminar.io.input_options import InputOptions
from laminar.io.memory_budget import LEAF_BYTES_MIN, Budget
from laminar.io.nested import is_text, leaf_count
from laminar.io.read.access.input_file import InputFile, check_unchanged, confirm_reads, whole_file
from laminar.io.read.access.read_ahead import ReadAhead
from laminar.io.read.file_facts import READ_ERRORS, unreadable
from laminar.io.read.footers import arrow_batches, arrow_columns
from laminar.io.read.parquet.decoding import with_sorted_dictionaries
from laminar.io.read.parquet.row_groups import RowGroupReader, simple_rows
from laminar.io.read.plan import FORMATS, Split
from laminar.io.read.sources import local_path, reason
from laminar.io.read.tables.scan import renamed_batch
from laminar.io.read.text.csv_columns import ColumnTypes
from laminar.io.read.text.csv_hints import looks_typed
from laminar.io.read.text.csv_pieces import WHOLE
from laminar.io.read.text.csv_reader import CsvReader
from laminar.io.read.text.csv_types import ANY_NUMBER, best, in_order
from laminar.io.read.text.json_blocks import is_divisible
from laminar.io.read.text.json_reader import JsonReader
from laminar.io.read.text.long_records import long_record_guard
from laminar.io.read.text.records import TextFile
from laminar.io.read.where.row_filter import RowFilter
from laminar.io.schema import arranged, conform, selected, without

TEXT_BLOCK_BYTES_MAX: Final = 4 << 20
COMBINED_BYTES_MAX: Final = 8 << 20


class Reader:
    """Reads splits for one worker; keeps the last file open.

    Not thread-safe, but may be used from one thread after another.
    """

    def __init__(
        self,
        logical: pa.Schema,
        physical: pa.Schema,
        row_bytes: float,
        budget: Budget,
        folder: Path | None = None,
        columns: Sequence[str] | None = None,
        options: InputOptions = InputOptions(),  # noqa: B008 - a value that never changes
        long_records: AbstractContextManager[object] = nullcontext(),  # noqa: B008 - stateless
    ) -> None:
        """``columns`` are the columns to return; Parquet files are read with column projection.

        With ``options.where``, the schemas hold only these and the filter's columns.
        ``long_records`` is a lock, held from a text record longer than a batch to the split's end.
        """
        self._long_records = long_records
        self._before_growing: Callable[[int], None] | None = None
        self._logical = logical
        self._columns = columns
        self._options = options
        self._filter: RowFilter | None = None
        self._held = physical if options.where else selected(physical, columns)
        self._projection = set(self._held.names) if columns or options.select else None
        self._row_bytes = row_bytes
        self._least_row_bytes = max(1, sum(map(least_bytes, self._held.types)))
        """Includes the columns that a file lacks: a null tensor takes as much as any other."""
        self._is_nullable = all(field.nullable for field in self._held)
        self._budget = budget
        self._slice_bytes = max(budget.batch_bytes, LEAF_BYTES_MIN * leaf_count(self._held))
        self._dictionary_columns = [
            field.name
            for field, held in zip(logical, physical, strict=True)
            if pa.types.is_dictionary(held.type) and not pa.types.is_dictionary(field.type)
        ]
        self._short_decimals = {
            field.name for field in physical if pa.types.is_decimal64(field.type)
        }
        self._groups = RowGroupReader(logical, self._held, self._dictionary_columns, budget, folder)
        self._first_rows: dict[str, list[int]] = {}
        """Where each batch starts, for the last Arrow file that had a pandas range index."""

    def read_ahead(self, splits: Sequence[Split]) -> ReadAhead:
        """Start the downloads for later calls of :meth:`batches`, from any thread.

        Three share the budget: the current piece, this task's next ones, and the next task's.
        """
        return ReadAhead(splits, self._held.names, self._budget.ahead_bytes // 3)

    def batches(self, *splits: Split, ahead: ReadAhead | None = None) -> Iterator[pa.RecordBatch]:
        """The rows of a split, or of a run of small ones, in batches of about ``batch_bytes``.

        Raises :class:`~laminar.errors.InputError` if a file cannot be read or, after its last
        batch, if it has changed since planning: do not use the rows before the end.
        """
        if ahead is None:  # the caller of one split may want only its first rows
            with closing(self.read_ahead(splits if splits[1:] else ())) as own:
                yield from self.batches(*splits, ahead=own)
            return
        limit = min(COMBINED_BYTES_MAX, self._budget.batch_bytes // 2) if len(splits) > 1 else 0
        held: list[tuple[Split, pa.RecordBatch]] = []
        size = 0
        for split in splits:
            for batch in self._rows(split, ahead):
                if held and not batch.schema.equals(held[0][1].schema):
                    yield from self._combined(held)
                    size = 0
                held.append((split, batch))
                size += max(batch.get_total_buffer_size(), len(batch) * self._least_row_bytes)
                del batch
                if size >= limit:
                    yield from self._combined(held)
                    size = 0
        confirm_reads(splits)
        yield from self._combined(held)

    def close(self) -> None:
        """Close the file that is kept open between splits."""
        self._groups.close()

    def _content(self, split: Split, ahead: ReadAhead) -> bytes | None:
        """A file that can be decoded at once."""
        if not split.is_simple or (split.rows or 0) > self._budget.batch_rows(self._row_bytes):
            return None
        if local_path(split.source) is not None:
            return whole_file(split)
        file = _opened(split, ahead)
        return file.last(file.size)

    def _rows(self, split: Split, ahead: ReadAhead) -> Iterator[pa.RecordBatch]:
        readers: dict[str, Callable[[Split, ReadAhead], Any]] = {
            "parquet": partial(self._groups.batches, row_bytes=self._row_bytes),
            "arrow": self._arrow,
            "csv": self._csv,
            "json": self._json,
        }
        rows, guard = 0, long_record_guard(self._long_records, self._budget.batch_bytes)
        rows_max = max(1, self._slice_bytes // self._least_row_bytes)
        with reading(split), guard as self._before_growing:
            if (content := self._content(split, ahead)) is None:
                batches = readers[split.format](split, ahead)
            else:
                batches = simple_rows(content, self._projection, self._budget.batch_bytes)
            for batch in batches:
                rows += batch.num_rows
                if batch.num_rows > 2 * rows_max:
                    for start in range(0, batch.num_rows, rows_max):
                        yield self._with_constants(batch.slice(start, rows_max), split)
                elif batch.num_rows:
                    yield self._with_constants(batch, split)
            if split.rows not in (None, rows):
                raise InputError(
                    f"{split.source}: {rows:,} rows instead of the {split.rows:,} in its metadata"
                )
        if content is None and local_path(split.source) is not None:
            check_unchanged(split)

    def _combined(self, held: list[tuple[Split, pa.RecordBatch]]) -> Iterator[pa.RecordBatch]:
        """Empty ``held``, whose batches have one schema."""
        if len(held) > 1 and not has_dictionaries(held[0][1].schema):
            try:
                whole = self._wanted(concat([batch for _, batch in held]), held[0][0])
            except (InputError, *READ_ERRORS):
                pass  # one by one, the error names the right file
            else:
                held.clear()
                yield from self._sized(whole)
        while held:
            split = held[0][0]
            with reading(split):
                wanted = self._wanted(held.pop(0)[1], split)
            yield from self._sized(wanted)

    def _wanted(self, batch: pa.RecordBatch, split: Split) -> pa.RecordBatch:
        """Cast a batch to the physical schema, and apply the filter and the projection."""
        held = batch
        try:
            if not (self._is_nullable and batch.schema.equals(self._held, check_metadata=True)):
                held = conform(arranged(batch, self._held), self._held)
        except pa.ArrowInvalid as error:  # the file is valid, but incompatible with the others
            raise InputError(f"{split.source}: {reason(error)}") from error
        if self._options.where is not None:
            if self._filter is None:  # loads DuckDB, which must not block the event loop
                self._filter = RowFilter(
                    self._options.where,
                    self._logical,
                    "the input",
                    allow_polars=True,  # the planner has accepted the condition
                    legacy=split.rules.legacy,
                )
            held = self._filter(held, split.source)
        held = with_sorted_dictionaries(held, self._dictionary_columns)
        return held if self._columns is None else held.select(self._columns)

    def _with_constants(self, batch: pa.RecordBatch, split: Split) -> pa.RecordBatch:
        for name, value in split.constants:
            if name in self._held.names:
                kind = self._logical.field(name).type
                values = hive.column(value, kind, batch.num_rows)
                names = batch.schema.names
                if name in names:
                    batch = batch.select([at for at, own in enumerate(names) if own != name])
                batch = batch.append_column(name, values)
        return batch

    def _sized(self, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        """Slice an oversized batch."""
        if size_of(batch) > 2 * self._budget.batch_bytes:
            yield from bounded_slices(batch, self._slice_bytes)
        elif batch.num_rows:
            yield batch

    def _arrow(self, split: Split, ahead: ReadAhead) -> Iterator[pa.RecordBatch]:
        batches = self._stored_arrow(split, ahead)
        if split.scan is not None:
            batches = map(partial(_renamed, split.scan.renames), batches)
        first = next(batches, None)
        if first is None:
            return batches
        batches, index = chain([first], batches), range_index(first.schema)
        if index is None or index.column not in self._held.names:
            return batches
        if split.source not in self._first_rows:
            with InputFile.planned(split).open() as file:
                counts = map(len, arrow_columns(file, [0]))
                self._first_rows = {split.source: list(accumulate(counts, initial=0))}
        starts = self._first_rows[split.source]
        is_valid = starts[-1] == len(index.values)
        return index.in_batches(batches, starts[split.pieces[0]]) if is_valid else batches

    def _stored_arrow(self, split: Split, ahead: ReadAhead) -> Iterator[pa.RecordBatch]:
        local = local_path(split.source)
        if local is None:
            with _opened(split, ahead).open() as file:
                for batch in arrow_batches(file, split.pieces):
                    batch.validate(full=True)
                    yield from bounded_slices(batch, self._budget.batch_bytes)
            return
        with open(local, "rb") as opened:
            mapped = MappedFile(opened)
        for batch in arrow_batches(pa.BufferReader(mapped.buffer), split.pieces):
            yield from mapped.windows(batch, self._budget.batch_bytes)

    def _text_file(self, split: Split, opened: InputFile) -> TextFile:
        return TextFile(
            split.source,
            min(TEXT_BLOCK_BYTES_MAX, self._budget.batch_bytes),
            self._budget.record_bytes,
            None if self._options.bad_rows is None else lambda *_: None,  # planning listed them
            split.rules,
            self._before_growing,
            opened=opened,
        )

    def _json(self, split: Split, ahead: ReadAhead) -> Iterator[pa.RecordBatch]:
        schema = without(self._logical, [name for name, _ in split.constants])
        wanted = None if self._options.select is None else set(schema.names)
        exact = _exact_types(schema, split)
        schema = schema or pa.schema({"": pa.null()})  # rows count even if no column is read
        opened = _opened(split, ahead)
        file = self._text_file(split, opened)
        is_divided = file.on_bad_row is None and is_divisible(file)
        for piece in split.pieces if is_divided else [None]:
            if piece and piece != split.pieces[0]:
                opened.hold(ahead.take(split, piece))
            reader = JsonReader(file, piece, wanted, schema, exact)
            yield from reader.batches(dict(split.rounded), split.shadowed)

    def _csv(self, split: Split, ahead: ReadAhead) -> Iterator[pa.RecordBatch]:
        schema = without(self._logical, [name for name, _ in split.constants])
        renames = split.scan.renames if split.scan else None
        exact = _exact_types(schema, split)
        opened = _opened(split, ahead)
        file = self._text_file(split, opened)
        reader = CsvReader(file, self._options.csv, split.dialect, renames, exact)
        empty = split.dialect.empty_columns if split.dialect else ()
        for piece in split.pieces:
            if piece != split.pieces[0]:
                opened.hold(ahead.take(split, piece))
            try:
                for text in reader.batches({*schema.names, *empty}, piece):
                    _check_undecided(text, reader.types, empty, split)
                    yield self._typed(text, reader.types, schema, split)
            except InputError as error:
                if piece == WHOLE or isinstance(error, ColumnTypeError):
                    raise
                # The piece may start or end within quotes, which a scan of the file finds out.
                divided = f"{split.source}: could not be divided between its quoted fields"
                is_quoting = "a quoted field is not closed" in str(error)
                raise ColumnTypeError(divided if is_quoting else str(error)) from error

    def _typed(
        self, text: pa.RecordBatch, types: ColumnTypes, schema: pa.Schema, split: Split
    ) -> pa.RecordBatch:
        """Convert text columns to their types; columns that the file lacks are null."""
        alike = text.schema.names == schema.names  # also when two columns have one name
        orders, numbers = dict(split.date_orders), set(split.numbers)
        columns = []
        for position, field in enumerate(schema):
            found = position if alike else text.schema.get_field_index(field.name)
            if found < 0:
                columns.append(pa.nulls(text.num_rows, field.type))
                continue
            kind = ANY_NUMBER if field.name in numbers else field.type
            if field.name in orders:
                kind = in_order(orders[field.name], kind)
            values = types.typed(
                field.name, text.column(found), kind, is_short=field.name in self._short_decimals
            )
            if values is None:
                raise ColumnTypeError(
                    f"{split.source}: column {field.name!r} was inferred as {field.type}, but a "
                    "later value has another type"
                )
            columns.append(values)
        return pa.RecordBatch.from_arrays(columns, schema.names) if columns else text.select([])


def _check_undecided(
    text: pa.RecordBatch, types: ColumnTypes, empty: Sequence[str], split: Split
) -> None:
    """Raise if these rows show more about a column than the sample did."""
    for name, values in zip(text.schema.names, text.columns, strict=True):
        if name in empty:
            is_new = types.fitting(name, values) is not None
        elif name in split.undecided and is_text(values.type):
            is_new = best(types.fitting(name, values)) != pa.string() or (
                name not in split.doubtful and types.may_doubt(name) and looks_typed(values)
            )
        else:
            continue
        if is_new:
            raise ColumnTypeError(
                f"{split.source}: the first rows do not show the type of column {name!r}, but "
                "later ones do"
            )


@contextmanager
def reading(split: Split) -> Iterator[None]:
    """Raise the errors of reading a split as :class:`~laminar.errors.InputError`."""
    try:
        yield
    except (InputError, *READ_ERRORS) as error:
        check_unchanged(split)  # a changed file is the more informative error
        if isinstance(error, InputError):
            raise
        raise unreadable(split.source, FORMATS[split.format], error) from error


def _opened(split: Split, ahead: ReadAhead) -> InputFile:
    """The file, which holds what was read ahead of the first piece."""
    file = InputFile.planned(split)
    file.hold(ahead.take(split, split.pieces[0]) if split.pieces else [])
    return file


def _exact_types(schema: pa.Schema, split: Split) -> dict[str, pa.DataType]:
    kinds = {field.name: field.type for field in schema if field.name in split.exact}
    return {name: pa.string() if is_text(kind) else kind for name, kind in kinds.items()}


def _renamed(renames: Mapping[str, str], batch: pa.RecordBatch) -> pa.RecordBatch:
    return pa.record_batch(renamed_batch(batch, renames), metadata=batch.schema.metadata)
