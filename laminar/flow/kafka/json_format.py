"""JSON messages: Arrow parses a whole batch in one call, and polars encodes one."""

from __future__ import annotations

from codecs import BOM_UTF8
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.json as pj

from laminar.errors import ConfigError
from laminar.flow.kafka.formats import (
    Decoder,
    Encoder,
    Format,
    SchemaLike,
    as_schema,
    required,
    with_explicit_times,
)
from laminar.shuffle.arrow.codec import single_batch


@dataclass(frozen=True, slots=True)
class JsonFormat:
    """See :func:`json`."""

    schema: pa.Schema | None

    def decoder(self) -> Decoder:
        """See :class:`.Format`."""
        schema = required(self.schema)
        parsed = pa.schema([_map_leaves(field, _parsed_as) for field in schema])
        options = pj.ParseOptions(explicit_schema=parsed, unexpected_field_behavior="ignore")
        try:
            _parse(b"{}", options)
        except pa.ArrowNotImplementedError as error:
            raise ConfigError(f"the schema of kafka.json is not supported: {error}") from error
        return partial(_decode, schema, options)

    def encoder(self, topic: str) -> Encoder:
        """See :class:`.Format`."""
        return _encode


def _decode(schema: pa.Schema, options: Any, values: Sequence[Any]) -> pa.RecordBatch:
    text = _joined(values) or _joined(list(map(_trimmed, values)))
    if text is None:
        raise ValueError("not a JSON object")
    table = _parse(text, options)
    if table.num_rows != len(values):
        raise ValueError("more than one JSON value in a message")
    table.validate(full=True)  # the parser accepts invalid UTF-8
    return single_batch(table if table.schema == schema else table.cast(schema))


def _parse(text: bytes, options: Any) -> pa.Table:
    whole = pj.ReadOptions(use_threads=False, block_size=len(text) + 1)
    return pj.read_json(pa.BufferReader(text), whole, options)  # type: ignore[arg-type]


def _trimmed(value: bytes | None) -> bytes:
    return b"{}" if value is None else value.removeprefix(BOM_UTF8).strip()


def _joined(values: Sequence[Any]) -> bytes | None:
    """The values as lines, if each starts with ``{`` and ends with ``}``.

    No JSON value contains ``}``, a line break and ``{`` in a row. So no object spans two messages,
    and equal counts prove that each message is exactly one row.
    """
    if not all(values):
        return None
    text = b"\n".join(values)
    sizes = np.fromiter(map(len, values), np.int64, len(values))
    ends, data = np.cumsum(sizes + 1) - 1, np.frombuffer(text, np.uint8)
    braced = (data[ends - sizes] == ord("{")) & (data[ends - 1] == ord("}"))
    return text if braced.all() else None


def _map_leaves(field: Any, function: Callable[[Any], pa.DataType]) -> Any:
    """A nullable copy of ``field`` with ``function`` applied to each type that is not nested."""
    kind = field.type
    if pa.types.is_struct(kind):
        return pa.field(field.name, pa.struct([_map_leaves(it, function) for it in kind]))
    if hasattr(kind, "value_field") and not pa.types.is_map(kind):
        return pa.field(field.name, pa.list_(_map_leaves(kind.value_field, function)))
    return pa.field(field.name, function(kind.value_type if pa.types.is_dictionary(kind) else kind))


def _parsed_as(kind: Any) -> Any:
    if pa.types.is_timestamp(kind) and kind.unit != "ns":
        return pa.timestamp("us", kind.tz)  # coarser units reject trailing zeros
    return pa.string() if pa.types.is_date(kind) else kind


def _refuse_binary(column: str, kind: pa.DataType) -> pa.DataType:
    if "binary" in str(kind):
        raise ValueError(f"JSON has no binary type: cast column {column!r} to string, or drop it")
    return kind


def _encode(batch: pa.RecordBatch) -> Any:
    import polars as pl  # slow to import

    for field in batch.schema:
        _map_leaves(field, partial(_refuse_binary, field.name))
    try:
        frame = pl.DataFrame(with_explicit_times(batch))
        return frame.to_struct().struct.json_encode().cast(pl.Binary).to_arrow()
    except (pl.exceptions.PolarsError, pl.exceptions.PanicException) as error:
        raise ValueError(str(error)) from error


def json(schema: SchemaLike | None = None) -> Format:
    """One JSON object per message, with the columns of ``schema`` as fields.

    A source ignores other fields and reads missing ones as null. Dates and timestamps are
    ISO 8601 strings. A sink without a schema writes all columns.
    """
    return JsonFormat(as_schema(schema))
