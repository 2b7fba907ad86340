"""Reading JSON lines: an object a line, of which any range of bytes can be read on its own.

JSON says what is text and what a number. So text stays text, also if it looks like a date, and
numbers are integers of 64 bits or floats: an integer that neither holds is refused.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json as pajson

from laminar.errors import ColumnTypeError, InputError
from laminar.io.read.sources import COMPRESSED, locate

PIECE_BYTES: Final = 16 << 20
"""Files that are not compressed are divided into ranges of so many bytes."""

FLOAT_INTEGER_MAX: Final = 2**53


def is_divisible(name: str) -> bool:
    """Whether a part of the file can be read without what is before it."""
    return not locate(name)[1].lower().endswith(COMPRESSED)


def blocks_of(name: str, block_bytes: int, piece: int | None = None) -> Iterator[bytes]:
    """Whole lines, about ``block_bytes`` at a time; all, or those that begin in a piece."""
    filesystem, path = locate(name)
    if piece is None:
        with filesystem.open_input_stream(path, compression="detect") as stream:
            yield from _lines(stream, block_bytes)
        return
    start, end = piece * PIECE_BYTES, (piece + 1) * PIECE_BYTES
    with filesystem.open_input_file(path) as file:
        if start:  # the line that ends there, or in the byte before, is of the piece before
            file.seek(start - 1)
            for part in iter(lambda: file.read(block_bytes), b""):
                newline = part.find(b"\n")
                if newline >= 0:
                    start = file.tell() - len(part) + newline + 1
                    break
            else:
                return
            file.seek(start)
        for lines in _lines(file, block_bytes):
            if start >= end:
                return
            last = lines.find(b"\n", end - 1 - start) + 1  # of the line that has the last byte
            yield lines[: last or len(lines)]
            start += len(lines)


def _lines(file: Any, block_bytes: int) -> Iterator[bytes]:
    """Never only empty ones."""
    held = b""
    while data := file.read(block_bytes):
        whole, newline, rest = data.rpartition(b"\n")
        if newline and (held + whole).strip():
            yield held + whole + newline
            held = rest
        else:
            held += data
    if held.strip():
        yield held


def inferred(block: bytes) -> pa.Schema:
    """What is in some lines. Raises ``pyarrow.ArrowInvalid`` for what is no JSON."""
    schema = _parse(block, None, "infer").schema
    return pa.schema([field.with_type(_as_text(field.type)) for field in schema])


def parsed(name: str, block: bytes, schema: pa.Schema, *, partly: bool) -> pa.RecordBatch:
    """The rows of some lines; without other columns if they are read ``partly``.

    Raises :class:`~laminar.errors.ColumnTypeError` when they have others, or other types.
    """
    read = pa.schema([field.with_type(_plain(field.type)) for field in schema])
    others = "error"
    if partly:  # what is ignored is so in objects, too
        others = "infer" if any(map(pa.types.is_nested, read.types)) else "ignore"
    try:
        rows = _parse(block, read, others).select(schema.names)
    except pa.ArrowInvalid as error:
        inferred(block)  # or it is no JSON at all
        raise ColumnTypeError(f"{name}: not all lines are like the first ones: {error}") from error
    if rows.schema.types != read.types:
        raise ColumnTypeError(f"{name}: not all lines are like the first ones")
    (batch,) = rows.combine_chunks().to_batches()
    batch.validate(full=True)  # text is UTF-8
    if any(map(_has_large_floats, batch.columns)):  # hardly ever
        for line in filter(bytes.strip, block.splitlines()):
            for field in schema:
                lost = next(_lost(json.loads(line).get(field.name), field.type), None)
                if lost is not None:
                    raise InputError(
                        f"{name}: column {field.name!r} has {lost}, an integer that a float does "
                        "not hold: write it as text"
                    )
    return batch


def _parse(block: bytes, schema: pa.Schema | None, unexpected: str) -> pa.Table:
    parsing: Any = pajson.ParseOptions
    source: Any = pa.BufferReader(block)
    return pajson.read_json(
        source,
        read_options=pajson.ReadOptions(use_threads=False, block_size=len(block) + 1),
        parse_options=parsing(explicit_schema=schema, unexpected_field_behavior=unexpected),
    )


def _has_large_floats(column: Any) -> bool:
    """Whether there are some that may have been integers."""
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
    """Integers that are floats in a column of this type, and others than they were."""
    if isinstance(value, dict):
        for field in kind:
            yield from _lost(value.get(field.name), field.type)
    elif isinstance(value, list):
        for item in value:
            yield from _lost(item, kind.value_type)
    elif pa.types.is_floating(kind) and isinstance(value, int) and float(value) != value:
        yield value


def _as_text(kind: Any) -> Any:
    """Without the times that Arrow sees in text."""
    if pa.types.is_timestamp(kind):
        return pa.string()
    if pa.types.is_list(kind):
        return pa.list_(_as_text(kind.value_type))
    if pa.types.is_struct(kind):
        return pa.struct([it.with_type(_as_text(it.type)) for it in kind])
    return kind


def _plain(kind: Any) -> Any:
    """The type of JSON's values for a column that other files have in a kindred one."""
    if pa.types.is_dictionary(kind):
        kind = kind.value_type
    if pa.types.is_string_view(kind) or pa.types.is_large_string(kind):
        return pa.string()
    return kind
