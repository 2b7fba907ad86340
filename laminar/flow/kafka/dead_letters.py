"""Dead letters: their columns, and the smaller forms that a topic accepts.

Invariant: every form of a dead letter names the topic, partition and offset of its message, or
contains that message.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable, Iterator
from typing import Any, Final

import pyarrow as pa
from confluent_kafka import Message

REASON_CHARS_MAX: Final = 500
SHORT_REASON_CHARS_MAX: Final = 60


def _headers(value: pa.DataType) -> Any:
    return pa.list_(pa.struct([("key", pa.string()), ("value", value)]))


FIELDS: Final[dict[str, tuple[Any, Callable[[Any], Any]]]] = {
    "key": (pa.binary(), Message.key),
    "value": (pa.binary(), Message.value),
    "timestamp": (pa.timestamp("ms"), lambda message: message.timestamp()[1]),
    "topic": (pa.string(), Message.topic),
    "partition": (pa.int32(), Message.partition),
    "offset": (pa.int64(), Message.offset),
    "headers": (_headers(pa.binary()), lambda message: message.headers() or []),
}
"""The type and the getter of each part of a message."""

DEAD_LETTERS: Final = pa.schema(
    [*((name, definition[0]) for name, definition in FIELDS.items()), ("error", pa.string())]
)


def shorten(reason: str, chars_max: int = REASON_CHARS_MAX) -> str:
    """Printable text without its middle, where a parser's error quotes the value."""
    text, half = reason.encode(errors="backslashreplace").decode(), chars_max // 2 - 2
    return text if len(text) <= chars_max else f"{text[:half]}...{text[-half:]}"


def with_keys(letters: pa.RecordBatch) -> pa.RecordBatch:
    """Use the location of a message in place of a null key, which a compacted topic rejects."""
    pairs = zip(letters["key"].to_pylist(), _locations(letters), strict=True)
    keys = [json.dumps(location).encode() if key is None else key for key, location in pairs]
    return _replace(letters, key=keys)


def as_base64(letters: pa.RecordBatch) -> pa.RecordBatch:
    """For a format that has no binary type."""

    def text(value: bytes | None) -> str | None:
        return None if value is None else b64encode(value).decode()

    columns: dict[str, Any] = dict(zip(letters.schema.names, letters.columns, strict=True))
    for name in ("key", "value"):
        columns[name] = pa.array(list(map(text, columns[name].to_pylist())), pa.string())
    encoded = []
    for headers in columns["headers"].to_pylist():
        encoded.append([(header["key"], text(header["value"])) for header in headers or ()])
    return pa.record_batch(columns | {"headers": pa.array(encoded, _headers(pa.string()))})


def smaller_forms(letter: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
    """Replacements for one dead letter, each with less of the original than the one before."""
    error = shorten(letter["error"][0].as_py() or "", SHORT_REASON_CHARS_MAX)
    yield _replace(letter, error=[error])
    (location,) = _locations(letter)
    reference = json.dumps(location).encode()
    letter = _replace(letter, value=[reference], headers=[[]], error=[f"value omitted: {error}"])
    yield letter
    yield _replace(letter, key=[reference], error=["key and value omitted"])


def _locations(letters: pa.RecordBatch) -> list[dict[str, Any]]:
    return letters.select(["topic", "partition", "offset"]).to_pylist()


def _replace(letters: pa.RecordBatch, **columns: list[Any]) -> pa.RecordBatch:
    arrays: list[Any] = []
    for field in DEAD_LETTERS:
        if field.name in columns:
            arrays.append(pa.array(columns[field.name], field.type))
        else:
            arrays.append(letters[field.name])
    return pa.RecordBatch.from_arrays(arrays, schema=DEAD_LETTERS)
