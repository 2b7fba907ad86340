"""JSON reader: one object per row.

Strings stay text, even if they look like dates, unless a type is given. Numbers are 64-bit
integers or floats, unless that would round them: see :mod:`.json_numbers`.

Arrow parses whole blocks. A block that it cannot be trusted with, or
refuses, is checked line by line, so whether a line is accepted never depends on the block size.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from itertools import accumulate, chain, groupby
from operator import itemgetter
from typing import Any, TypeVar

import numpy as np
import pyarrow as pa

from laminar.errors import ColumnTypeError, InputError
from laminar.io.nested import Field, FieldPath, map_fields, paths_of
from laminar.io.read.text import json_fields, json_numbers, json_parser, json_types
from laminar.io.read.text.json_blocks import TOO_DEEP, Block, blocks_of, is_too_deep, lines_before
from laminar.io.read.text.json_fields import CELLS_MAX, SPARSE_FIELDS_ACCEPTED, TooManyFieldsError
from laminar.io.read.text.records import Record, TextFile, bisect, encoding_fault
from laminar.io.schema import without
from laminar.support.option_names import spell_select

T = TypeVar("T")


class _InexactError(Exception):
    """A float column has a number that it would round. Arguments: its path and the number."""


class JsonReader:
    """Reads a file, or one piece of it. Values outside the ``wanted`` columns may have any type."""

    def __init__(
        self,
        file: TextFile,
        piece: int | None,
        wanted: Collection[str] | None,
        schema: pa.Schema,
        exact: Mapping[str, pa.DataType] | None = None,
    ) -> None:
        """The values of the columns ``exact`` are converted to those types."""
        self.schema = json_types.as_parsed(schema)
        """The fields seen so far, which may include some that are not wanted."""
        self.votes: json_types.Votes = Counter()
        """Counted if bad rows are skipped."""
        self._exact = exact or {}
        self._exact_schema = json_types.as_parsed(pa.schema(list(self._exact.items())))
        self._kinds: Mapping[FieldPath, str] = {}
        self.precision = json_numbers.Precision()
        self.has_many_fields = False
        """Whether the fields of the whole file had to be checked against the memory limit."""
        self._file, self._piece, self._wanted = file, piece, wanted
        self._ignored: Collection[str] = ()
        self._fields = self._widest = self._given = len(paths_of(schema))
        self._drops_unwanted = False
        """Whether unwanted fields are removed before parsing, because there are too many."""

    def infer(
        self, *, measure: bool = False, kinds: Mapping[FieldPath, str] | None = None
    ) -> Iterator[tuple[int, int]]:
        """Extend ``schema`` and ``precision`` block by block; yields the rows and bytes of each.

        A row is bad if a field is not of its kind in ``kinds``, or else in the earlier rows.
        """
        widen, self._kinds = partial(self._widen, measure=measure), kinds or {}
        for block in blocks_of(self._file, self._piece):
            runs = self._parsed(block, widen, itemgetter(0), None, self._reject_kind)
            for _, votes in runs:
                self.votes.update(votes)
            yield sum(rows for rows, _ in runs), len(block.text)

    def batches(
        self, rounded: Mapping[FieldPath, int] | None = None, ignored: Collection[str] = ()
    ) -> Iterator[pa.RecordBatch]:
        """The rows in ``schema``, without the fields ``ignored``.

        Raises :class:`~laminar.errors.ColumnTypeError` for a line with other columns or types, or
        with a number that a double changes by more than its field may be ``rounded``.
        """
        read, self._ignored = self.schema, ignored
        if not self._file.rules.since_0_3:
            rounded = dict.fromkeys(json_numbers.float_paths(read), json_numbers.Loss.DIGITS)
        parse = partial(self._conforming, read, rounded or {})
        blocks = blocks_of(self._file, self._piece)
        for block in chain.from_iterable(map(partial(_divided, self._fields), blocks)):
            try:
                runs = self._parsed(block, parse, _rows, pa.struct(read), self._reject_type)
            except _InexactError as error:
                raise self._inexact(block, *error.args) from None
            if tables := list(chain.from_iterable(runs)):
                yield from pa.concat_tables(tables).combine_chunks().to_batches()

    def _parsed(
        self,
        block: Block,
        parse: Callable[[bytes], T],
        rows_of: Callable[[T], int],
        kind: Any,
        reject: Callable[[Record, str], None],
    ) -> list[T]:
        """The results of ``parse`` for the runs of valid lines in a block."""
        if not self._drops_unwanted and (lines := _object_lines(block.text)):
            before = self.schema, self._fields
            try:
                if rows_of(parsed := parse(block.text)) == lines:
                    return [parsed]
            except (ValueError, pa.ArrowTypeError):
                pass  # the faulty line is located below
            except TooManyFieldsError:
                self._drops_unwanted = self._wanted is not None
                kept = pa.schema([field for field in before[0] if self._is_wanted(field.name)])
                before = kept, len(paths_of(kept))
            self.schema, self._fields = before
        cleaned: dict[Record, Record] = {}
        records = []
        for record in block.records():
            try:
                records.append(Record(record.line, self._cleaned(record.text, kind)))
            except ValueError as error:
                self._reject(record, str(error))
            else:
                cleaned[records[-1]] = record
        parse = partial(self._within_limit, parse)
        return list(bisect(records, parse, lambda record, why: reject(cleaned[record], why)))

    def _within_limit(self, parse: Callable[[bytes], T], text: bytes) -> T:
        """Parse lines that have only wanted fields, unless those take too much memory."""
        try:
            return parse(text)
        except TooManyFieldsError:
            if self._given:  # the limit is applied when the types are inferred again
                raise ValueError("an object has a new field") from None
        json_fields.check_file(self._file, self._is_wanted)
        self.has_many_fields, self._drops_unwanted = True, self._wanted is not None
        return parse(text)

    def _cleaned(self, line: bytes, kind: Any) -> bytes:
        """A line's objects without what Arrow would needlessly refuse. Raises ``ValueError``."""
        if fault := encoding_fault(line):
            raise ValueError(f"{fault}: save the file as UTF-8")
        if is_too_deep(line):
            raise ValueError(TOO_DEEP)
        texts = []
        for row, text in json_parser.objects_in(line.decode(), json_parser.VERBATIM):
            kept = {key: row[key] for key in row if self._is_wanted(key)}
            kept = kept if kind is None else _empty_as_null(kept, kind)
            is_same = kept == row
            for name in self._exact.keys() & kept.keys():
                value = json_types.coerced(kept[name], self._exact[name])
                is_same &= (value, type(value)) == (kept[name], type(kept[name]))
                kept[name] = value
            texts.append(text if is_same else json_parser.encoded(kept))
        return "\n".join(texts).encode() + b"\n"

    def _widen(self, text: bytes, *, measure: bool) -> tuple[int, json_types.Votes]:
        """Add the fields and numbers of ``text`` to what is known; count its rows and values."""
        rows, votes = 0, json_types.Votes()
        if self._exact:
            json_types.converted(json_parser.parse(text, self._exact_schema, "ignore"), self._exact)
        for part, table in self._discover(text, None):
            rows += table.num_rows
            if table.num_rows * self._fields > CELLS_MAX // 8 > len(part):
                # Sparse rows free many buffers of odd sizes, which the allocator does not reuse.
                pa.default_memory_pool().release_unused()
            wanted = table.select(list(filter(self._is_wanted, table.column_names)))
            if self._file.rules.since_0_3:
                self.precision.observe(part, wanted, measure=measure)
            if self._file.on_bad_row is not None and self._file.rules.since_0_4:
                votes.update(json_types.votes_in(wanted))
        return rows, votes

    def _discover(self, text: bytes, given: pa.Schema | None) -> Iterator[tuple[bytes, pa.Table]]:
        """Parse lines that may have fields beyond ``schema`` in bounded memory, and extend it."""
        objects, keys = json_fields.count(text, "{"), json_fields.count(text, ":")
        # Only the fields of the text are parsed then, and extending the schema is the main cost.
        others = 0 if self.has_many_fields else self._fields
        if objects * (keys + others) > CELLS_MAX or keys > SPARSE_FIELDS_ACCEPTED:
            if objects * self._fields <= CELLS_MAX and (known := self._known(text)):
                yield text, known
                return
            if halves := _halves(text):
                for half in halves:
                    yield from self._discover(half, given)
                return
            self._check_fields(text, ())
        table = json_parser.parse(text, given, "infer")
        found = without(table.schema, given.names if given else ())
        self._extend(map_fields(found, _as_text), text)
        yield text, table

    def _known(self, text: bytes) -> pa.Table | None:
        """The rows of ``text`` if they have no new field or type."""
        try:
            return json_parser.parse_with_arrow(text, self.schema, "error")
        except pa.ArrowInvalid:
            return None

    def _extend(self, found: pa.Schema, text: bytes) -> None:
        if odd := json_types.odd_field(found, self._kinds):
            raise ValueError(odd)
        if self._exact:
            given = self._exact_schema
            found = pa.schema(
                given.field(field.name) if field.name in self._exact else field for field in found
            )
        schema = pa.unify_schemas([self.schema, found], promote_options="permissive")
        if schema != self.schema:
            paths = paths_of(schema)
            if len(paths) > self._widest + SPARSE_FIELDS_ACCEPTED:
                self._check_fields(text, paths)
            self.schema, self._fields = schema, len(paths)

    def _check_fields(self, text: bytes, known: Collection[FieldPath]) -> None:
        if self._file.rules.since_0_3 and not self.has_many_fields:
            counts = json_fields.FieldCounts(set(known))
            counts.add(text)
            self._widest = max(self._widest, counts.widest)
            if len(counts.paths) > max(self._given, json_fields.always_accepted(self._widest)):
                raise TooManyFieldsError

    def _conforming(
        self, schema: pa.Schema, rounded: Mapping[FieldPath, int], text: bytes
    ) -> list[pa.Table]:
        """The rows of ``text`` in ``schema``."""
        parts: Iterable[tuple[bytes, pa.Table]]
        if self._wanted is None and not self._ignored:
            parts = [(text, json_parser.parse_sparse(text, schema))]
        elif self._wanted is not None and not any(map(pa.types.is_nested, schema.types)):
            parts = [(text, json_parser.parse(text, schema, "ignore"))]
        else:  # "ignore" would also drop new fields of wanted objects
            parts = self._discover(text, schema)
        return [self._checked(part, table, schema, rounded) for part, table in parts]

    def _checked(
        self, text: bytes, table: pa.Table, schema: pa.Schema, rounded: Mapping[FieldPath, int]
    ) -> pa.Table:
        if any(map(self._is_wanted, {*table.column_names}.difference(schema.names))):
            raise ValueError("an object has a new field")
        table = table.select(schema.names)
        if table.schema.types != schema.types:
            raise ValueError("an object has a new field")
        try:
            table.validate(full=True)
        except pa.ArrowInvalid:  # Arrow builds a corrupt array for a list of only nulls
            table = json_parser.parse_with_python(text, schema, "ignore")
        for path, lost in json_numbers.losses(text, table, rounded):
            raise _InexactError(path, lost.number)
        return json_types.converted(table, self._exact)

    def _is_wanted(self, name: str) -> bool:
        return name not in self._ignored and (self._wanted is None or name in self._wanted)

    def _inexact(self, block: Block, path: FieldPath, number: str) -> InputError:
        digits = re.compile(rb'[:,\[]\s*%b(?![\d."])' % re.escape(number.encode()))
        record = next(record for record in block.records() if digits.search(record.text))
        line = self._line_in_file(record)
        problem = f"would round {number:.60}"  # the next attempt keeps it, or has a note
        if json_numbers.is_integer(number):
            problem = (
                f"cannot represent the integer {number:.60} exactly: write it as a string, or omit "
                f"the column with {spell_select()}"
            )
        return ColumnTypeError(
            f"{self._file.name}: line {line:,}: column {path[0]!r} is read as double, which "
            + problem
        )

    def _line_in_file(self, record: Record) -> int:
        return lines_before(self._file, self._piece) + record.line

    def _reject(self, record: Record, cause: str) -> None:
        self._file.reject(Record(self._line_in_file(record), record.text), cause)

    def _reject_kind(self, record: Record, cause: str) -> None:
        self._reject(record, cause)
        if self._file.rules.since_0_4:
            for (path, kind), count in json_types.votes_in_text(record.text).items():
                if self._is_wanted(path[0]):
                    self.votes[path, kind] += count

    def _reject_type(self, record: Record, cause: str) -> None:
        if self._file.on_bad_row is None:
            line = self._line_in_file(record)
            raise ColumnTypeError(
                f"{self._file.name}: line {line:,} does not match the first lines: {cause}"
            )
        self._reject(record, cause)


def _rows(tables: list[pa.Table]) -> int:
    return sum(map(len, tables))


def _divided(fields: int, block: Block) -> Iterator[Block]:
    """A block in parts that fit in memory, although sparse rows get a value for every field."""
    if json_fields.count(block.text, "{") * fields <= CELLS_MAX:
        yield block
        return
    records = block.records()
    cells = accumulate(record.text.count(b"{") * fields for record in records)
    for _, part in groupby(zip(cells, records, strict=True), lambda pair: pair[0] // CELLS_MAX):
        held = [record for _, record in part]
        yield Block(b"".join(record.text for record in held), held.copy)


def _halves(text: bytes) -> tuple[bytes, ...]:
    """Lines in two parts; none if there is only one line."""
    middle = len(text) // 2
    cut = text.find(b"\n", middle, -1) + 1 or text.rfind(b"\n", 0, middle) + 1
    return tuple(part for part in (text[:cut], text[cut:]) if not part.isspace()) if cut else ()


def _object_lines(text: bytes) -> int:
    """The number of non-empty lines if all look like objects, else 0.

    Arrow crashes on a top-level ``null`` and on deep nesting, and does not check the encoding.
    """
    codes = np.frombuffer(text, np.uint8)
    newlines = np.flatnonzero(codes == ord("\n"))
    starts = np.append(0, newlines[:-1] + 1)
    ends = newlines - 1 - (codes[newlines - 1] == ord("\r"))
    filled = starts <= ends
    braced = (codes[starts[filled]] == ord("{")) & (codes[ends[filled]] == ord("}"))
    if not braced.all() or is_too_deep(text) or (not text.isascii() and encoding_fault(text)):
        return 0
    return len(braced)


def _empty_as_null(value: Any, kind: Any) -> Any:
    """Replace ``{}`` wherever the type is null."""
    if isinstance(value, dict) and pa.types.is_struct(kind):
        known = (field for field in kind if field.name in value)
        return value | {
            field.name: _empty_as_null(value[field.name], field.type) for field in known
        }
    if isinstance(value, list) and pa.types.is_list(kind):
        return [_empty_as_null(item, kind.value_type) for item in value]
    return None if value == {} and pa.types.is_null(kind) else value


def _as_text(_: FieldPath, field: Field) -> Field:
    """Arrow infers timestamps from strings."""
    return field.with_type(pa.string()) if pa.types.is_timestamp(field.type) else field
