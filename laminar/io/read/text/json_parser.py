"""Parses JSON objects into a table, with the same result on every version of Arrow.

Arrow's parser is tried first. Since version 27 it refuses ``NaN``, ``Infinity``, integers past
64 bits and objects above 1 MB. Such text is decoded by Python and converted column by column.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, partial
from itertools import accumulate
from typing import Any, Final, Literal, TypeAlias

import pyarrow as pa
import pyarrow.json as pajson

from laminar.io.nested import FieldPath
from laminar.io.read.text.json_blocks import syntax_fault

Unexpected: TypeAlias = Literal["error", "ignore", "infer"]
"""How to treat a field that the schema lacks."""

SPARSE_FIELDS_MIN: Final = 256
"""Text counts as sparse if it has this many fields, and less than a byte per row and field."""


class Number(str):
    """A number as it is written, so that nothing is rounded before its type is known."""

    __slots__ = ()


def _finite(text: str) -> Number:
    if math.isinf(float(text)):
        raise ValueError(f"the number {text:.60} is too large for a double")
    return Number(text)


_TOKEN: Final = re.compile(r"[^ \t\r\n\ufeff]")
_KEY: Final = re.compile(rb'"([^"]*)"\s*:')
_PLAIN: Final = json.JSONDecoder()
VERBATIM: Final = json.JSONDecoder(parse_float=Number, parse_int=Number, parse_constant=Number)
"""Decodes every number as a :class:`Number`."""

_LOSSLESS: Final = json.JSONDecoder(
    parse_float=_finite, parse_int=Number, parse_constant=Number, object_pairs_hook=tuple
)
_KINDS: Final[dict[type, str]] = {
    Number: "number",
    str: "string",
    bool: "boolean",
    list: "array",
    tuple: "object",
}


def parse(text: bytes, schema: pa.Schema | None, unexpected: Unexpected) -> pa.Table:
    """One row for each object. Raises ``ValueError`` or ``ArrowTypeError``."""
    try:
        return parse_with_arrow(text, schema, unexpected)
    except pa.ArrowInvalid as error:
        if "Column(" in str(error):  # a conflict of types, which Python would only confirm
            raise
    return parse_with_python(text, schema, unexpected)


def parse_sparse(text: bytes, schema: pa.Schema) -> pa.Table:
    """Like :func:`parse` with ``"error"``, but fast if ``text`` lacks most of many fields.

    Arrow appends a null for each row to each missing field, so it is given only the others.
    """
    if len(schema) < SPARSE_FIELDS_MIN or len(text) > len(schema) * text.count(b"\n"):
        return parse(text, schema, "error")
    # Without any field, Arrow would not count the rows.
    keys = {*_KEY.findall(text), schema.field(0).name.encode()}
    present = pa.schema(
        field for field in schema if field.name.encode() in keys or not field.nullable
    )
    try:
        table = parse_with_arrow(text, present, "error")
    except pa.ArrowInvalid:  # the text has a fault, or spells a key with escapes
        return parse(text, schema, "error")
    parsed = dict(zip(present.names, table.columns, strict=True))
    nulls_of = cache(partial(pa.nulls, len(table)))
    columns = [parsed.get(field.name) or nulls_of(field.type) for field in schema]
    return pa.Table.from_arrays(columns, schema=schema)


def parse_with_python(text: bytes, schema: pa.Schema | None, unexpected: Unexpected) -> pa.Table:
    """Like :func:`parse`, but slower and without the limits of Arrow's parser."""
    rows = [row for row, _ in objects_in(text.decode(), _LOSSLESS)]
    columns = _struct(rows, pa.struct(schema or []), "", unexpected)
    return pa.Table.from_batches([pa.RecordBatch.from_struct_array(columns)])


def values_in(text: bytes, kinds: type | tuple[type, ...]) -> Iterator[tuple[FieldPath, Any]]:
    """The values of some ``kinds`` at any depth of the objects in ``text``, with their paths."""

    def visit(path: FieldPath, value: Any) -> Iterator[tuple[FieldPath, Any]]:
        if isinstance(value, kinds):
            yield path, value
        if isinstance(value, dict):
            for name, item in value.items():
                yield from visit((*path, name), item)
        elif isinstance(value, list):
            for item in value:
                yield from visit((*path, "element"), item)

    for row, _ in objects_in(text.decode(), VERBATIM):
        yield from visit((), row)


def objects_in(text: str, decoder: json.JSONDecoder = _PLAIN) -> Iterator[tuple[Any, str]]:
    """Consecutive objects with their text. Raises ``ValueError`` for anything else."""
    end = 0
    while token := _TOKEN.search(text, end):
        try:
            row, end = decoder.raw_decode(text, token.start())
        except json.JSONDecodeError as error:
            raise ValueError(syntax_fault(error)) from error
        source = text[token.start() : end]
        if not source.startswith("{"):
            raise ValueError(f"expected a JSON object, found {source[:20]!r}")
        yield row, source


def parse_with_arrow(text: bytes, schema: pa.Schema | None, unexpected: Unexpected) -> pa.Table:
    """Like :func:`parse`, but with the limits of Arrow's parser."""
    parsing: Any = pajson.ParseOptions
    source: Any = pa.BufferReader(text)
    return pajson.read_json(
        source,
        read_options=pajson.ReadOptions(use_threads=False, block_size=len(text) + 1),
        parse_options=parsing(explicit_schema=schema, unexpected_field_behavior=unexpected),
    )


def _column(values: list[Any], kind: Any, path: str, unexpected: Unexpected) -> Any:
    """The values of one field as an array of type ``kind``, which is inferred if None."""
    python_types = dict.fromkeys(map(type, values))
    found = [_KINDS[python_type] for python_type in python_types if python_type in _KINDS]
    if kind is not None and pa.types.is_decimal(kind) and found == ["number"]:
        return pa.array(values, pa.string()).cast(kind)  # Arrow refuses integers past 64 bits
    if kind is not None and not _json_kind(kind):
        # Other files gave the field a type such as decimal or timestamp, which Arrow parses.
        lines = "".join(f'{{"value":{encoded(value)}}}\n' for value in values or [None]).encode()
        parsed = parse_with_arrow(lines, pa.schema({"value": kind}), unexpected)
        return parsed[0].combine_chunks()[: len(values)]
    if not found:
        return pa.nulls(len(values), kind)
    expected = found[0] if kind is None else _json_kind(kind)
    for actual in found:
        if actual != expected:
            raise ValueError(
                f"JSON parse error: Column({path}) changed from {expected} to {actual}"
            )
    if expected == "object":
        return _struct(values, kind, path, unexpected)
    if expected == "array":
        return _list(values, kind, path, unexpected)
    if kind is None and expected == "number":
        with suppress(pa.ArrowInvalid):
            return pa.array(values, pa.string()).cast(pa.int64())
        kind = pa.float64()
    if kind is None:
        return pa.array(values)
    return pa.array(values, pa.bool_() if expected == "boolean" else pa.string()).cast(kind)


def _json_kind(kind: Any) -> str | None:
    """The only kind of JSON value that a type accepts, if it needs no parser of its own."""
    if pa.types.is_integer(kind) or pa.types.is_floating(kind):
        return "number"
    if pa.types.is_struct(kind):
        return "object"
    if pa.types.is_list(kind) or pa.types.is_large_list(kind):
        return "array"
    return {pa.string(): "string", pa.bool_(): "boolean", pa.null(): "null"}.get(kind)


def _struct(objects: list[Any], kind: Any, path: str, unexpected: Unexpected) -> Any:
    declared = {field.name: field for field in kind or ()}
    columns: dict[str, dict[int, Any]] = {name: {} for name in declared}
    for row, pairs in enumerate(objects):
        for name, value in pairs or ():
            if name not in columns:
                if unexpected == "ignore":
                    continue
                if unexpected == "error":
                    raise ValueError("JSON parse error: unexpected field")
                columns[name] = {}
            if row in columns[name]:
                raise ValueError(f"JSON parse error: Column({path}/{name}) was specified twice")
            columns[name][row] = value
    if not columns:
        return pa.array([None if pairs is None else {} for pairs in objects], pa.struct([]))
    arrays, fields = [], []
    for name, by_row in columns.items():
        values = list(map(by_row.get, range(len(objects))))
        known_type = declared[name].type if name in declared else None
        array = _column(values, known_type, f"{path}/{name}", unexpected)
        arrays.append(array)
        fields.append(declared.get(name, pa.field(name, array.type)).with_type(array.type))
    return pa.StructArray.from_arrays(arrays, fields=fields, mask=_nulls(objects))


def _list(lists: list[Any], kind: Any, path: str, unexpected: Unexpected) -> Any:
    flat = [item for items in lists for item in items or ()]
    item_type = None if kind is None else kind.value_type
    values = _column(flat, item_type, f"{path}/[]", unexpected)
    offsets = [0, *accumulate(len(items or ()) for items in lists)]
    large = kind is not None and pa.types.is_large_list(kind)
    build: Any = pa.LargeListArray if large else pa.ListArray
    declared = kind if kind is not None and kind.value_type == values.type else None
    return build.from_arrays(offsets, values, type=declared, mask=_nulls(lists))


def encoded(value: Any) -> str:
    """A decoded value as JSON text, with each :class:`Number` as it was written."""
    value = tuple(value.items()) if isinstance(value, dict) else value
    if isinstance(value, tuple):
        members = (f"{json.dumps(name)}:{encoded(member)}" for name, member in value)
        return "{" + ",".join(members) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(encoded, value)) + "]"
    return value if isinstance(value, Number) else json.dumps(value)


def _nulls(values: list[Any]) -> Any:
    return pa.array([value is None for value in values], pa.bool_())
