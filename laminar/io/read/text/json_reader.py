"""JSON reader: one object per row.

Strings stay text, even if they look like dates. Numbers are 64-bit integers or floats; an integer
that neither holds is refused. Arrow parses whole blocks. A block that it cannot be trusted with, or
refuses, is checked line by line, so whether a line is accepted never depends on the block size.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import ColumnTypeError, InputError
from laminar.io.read.text import json_parser
from laminar.io.read.text.json_blocks import TOO_DEEP, Block, blocks_of, is_too_deep, lines_before
from laminar.io.read.text.records import Record, TextFile, bisect, encoding_fault

FLOAT_INTEGER_MAX: Final = 2**53


class _InexactError(Exception):
    """A float column has an integer that it would round. Arguments: the column and the integer."""


class JsonReader:
    """Reads a file, or one piece of it. Values outside the ``wanted`` columns may have any type."""

    def __init__(
        self, file: TextFile, piece: int | None, wanted: Collection[str] | None, schema: pa.Schema
    ) -> None:
        self.schema = schema
        self._file, self._piece, self._wanted = file, piece, wanted

    def infer(self) -> Iterator[tuple[int, int]]:
        """Extend ``schema`` block by block; yields the rows and bytes of each block."""
        for block in blocks_of(self._file, self._piece):
            tables = self._tables(block, self._widen, None, self._reject)
            yield sum(table.num_rows for table in tables), len(block.text)

    def batches(self) -> Iterator[pa.RecordBatch]:
        """The rows in ``schema``.

        Raises :class:`~laminar.errors.ColumnTypeError` for a line with other columns or types.
        """
        read = pa.schema([field.with_type(_plain(field.type)) for field in self.schema])
        for block in blocks_of(self._file, self._piece):
            parse = partial(self._conforming, read)
            try:
                tables = self._tables(block, parse, pa.struct(read), self._reject_type)
            except _InexactError as error:
                raise self._inexact(block, *error.args) from None
            if tables:
                yield from pa.concat_tables(tables).combine_chunks().to_batches()

    def _tables(
        self,
        block: Block,
        parse: Callable[[bytes], pa.Table],
        kind: Any,
        reject: Callable[[Record, str], None],
    ) -> list[pa.Table]:
        if lines := _object_lines(block.text):
            before = self.schema
            with suppress(ValueError, pa.ArrowTypeError):  # the faulty line is located below
                if (table := parse(block.text)).num_rows == lines:
                    return [table]
            self.schema = before
        cleaned: dict[Record, Record] = {}
        records = []
        for record in block.records():
            try:
                records.append(Record(record.line, self._cleaned(record.text, kind)))
            except ValueError as error:
                self._reject(record, str(error))
            else:
                cleaned[records[-1]] = record
        return list(bisect(records, parse, lambda record, cause: reject(cleaned[record], cause)))

    def _cleaned(self, line: bytes, kind: Any) -> bytes:
        """A line's objects without what Arrow would needlessly refuse. Raises ``ValueError``."""
        if fault := encoding_fault(line):
            raise ValueError(f"{fault}: save the file as UTF-8")
        if is_too_deep(line):
            raise ValueError(TOO_DEEP)
        texts = []
        for row, text in json_parser.objects_in(line.decode()):
            kept = {key: row[key] for key in row if self._wanted is None or key in self._wanted}
            kept = kept if kind is None else _empty_as_null(kept, kind)
            texts.append(text if kept == row else json.dumps(kept))
        return "\n".join(texts).encode() + b"\n"

    def _widen(self, text: bytes) -> pa.Table:
        table = json_parser.parse(text, None, "infer")
        found = pa.schema(
            replace_types(pa.struct(table.schema), pa.types.is_timestamp, pa.string())
        )
        self.schema = pa.unify_schemas([self.schema, found], promote_options="permissive")
        return table

    def _conforming(self, schema: pa.Schema, text: bytes) -> pa.Table:
        others: json_parser.Unexpected = "error"
        if self._wanted is not None:  # "ignore" would also drop new fields of wanted objects
            others = "infer" if any(map(pa.types.is_nested, schema.types)) else "ignore"
        table = json_parser.parse(text, schema, others).select(schema.names)
        if table.schema.types != schema.types:
            raise ValueError("an object has a new field")
        try:
            table.validate(full=True)
        except pa.ArrowInvalid:  # Arrow builds a corrupt array for a list of only nulls
            table = json_parser.parse_with_python(text, schema, "ignore")
        if any(_has_large_floats(chunk) for column in table.columns for chunk in column.chunks):
            for row, _ in json_parser.objects_in(text.decode()):
                for field in schema:
                    for lost in _lost(row.get(field.name), field.type):
                        raise _InexactError(field.name, lost)
        return table

    def _inexact(self, block: Block, column: str, integer: int) -> InputError:
        digits = re.compile(rb'[:,\[]\s*%d(?![\d."])' % integer)
        line = next(record.line for record in block.records() if digits.search(record.text))
        return self._file.error(
            lines_before(self._file, self._piece) + line,
            f"column {column!r} is read as double, which cannot represent the integer "
            f"{integer!s:.60} exactly: write it as a string, or omit the column with --select",
        )

    def _reject(self, record: Record, cause: str) -> None:
        self._file.reject(
            Record(lines_before(self._file, self._piece) + record.line, record.text), cause
        )

    def _reject_type(self, record: Record, cause: str) -> None:
        if self._file.on_bad_row is None:
            line = lines_before(self._file, self._piece) + record.line
            raise ColumnTypeError(
                f"{self._file.name}: line {line:,} does not match the first lines: {cause}"
            )
        self._reject(record, cause)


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
        return value | {it.name: _empty_as_null(value[it.name], it.type) for it in known}
    if isinstance(value, list) and pa.types.is_list(kind):
        return [_empty_as_null(item, kind.value_type) for item in value]
    return None if value == {} and pa.types.is_null(kind) else value


def _has_large_floats(column: Any) -> bool:
    """Whether any float is large enough to be a rounded integer."""
    compute: Any = pc
    if pa.types.is_struct(column.type):
        return any(map(_has_large_floats, column.flatten()))
    if pa.types.is_list(column.type):
        return _has_large_floats(column.flatten())
    if not pa.types.is_floating(column.type):
        return False
    large = compute.greater_equal(compute.abs(column), FLOAT_INTEGER_MAX)
    return bool(compute.any(large).as_py())


def _lost(value: Any, kind: Any) -> Iterator[int]:
    """The integers that a column of this type would round."""
    if isinstance(value, dict):
        for field in kind:
            yield from _lost(value.get(field.name), field.type)
    elif isinstance(value, list):
        for item in value:
            yield from _lost(item, kind.value_type)
    elif pa.types.is_floating(kind) and isinstance(value, int):
        yield from [value] if abs(value) > sys.float_info.max or float(value) != value else []


def replace_types(kind: Any, matches: Callable[[Any], bool], other: pa.DataType) -> Any:
    """``kind`` with ``other`` in place of each matching type, at any depth."""
    if matches(kind):
        return other
    if pa.types.is_list(kind):
        return pa.list_(replace_types(kind.value_type, matches, other))
    if pa.types.is_struct(kind):
        return pa.struct([it.with_type(replace_types(it.type, matches, other)) for it in kind])
    return kind


def _plain(kind: Any) -> Any:
    """The type to parse JSON values as, if other files have a dictionary or another string type."""
    if pa.types.is_dictionary(kind):
        kind = kind.value_type
    if pa.types.is_string_view(kind) or pa.types.is_large_string(kind):
        return pa.string()
    return kind
