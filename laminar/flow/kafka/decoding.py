"""From consumed messages to a batch. Invariant: each message is one row, decodable or not."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from typing import Any, Final

import pyarrow as pa
from confluent_kafka import Message

from laminar.arrow.unifying import concat
from laminar.errors import ConfigError, InputError
from laminar.flow.connectors.sources import DEAD_LETTER
from laminar.flow.kafka.dead_letters import DEAD_LETTERS, FIELDS, DeadLetterLog, shorten
from laminar.flow.kafka.formats.interface import Decoder, Format, required

_RAW: Final = ("key", "value", "timestamp")
_LETTER: Final = pa.struct(DEAD_LETTERS)


class MessageDecoder:
    """Produces the columns of the format, or the raw ones, followed by ``metadata``."""

    def __init__(self, form: Format | None, metadata: Sequence[str], *, dead_letters: bool) -> None:
        self._decode = None if form is None else form.decoder()
        self._decoded = pa.schema([]) if form is None else required(form.schema)
        raw = () if form else _RAW
        self._fields = list(dict.fromkeys([*raw, *metadata]))
        self._dead_letters, self._log = dead_letters, DeadLetterLog()
        for name in metadata:
            if name not in FIELDS:
                raise ConfigError(f"unknown metadata {name!r}: choose from {', '.join(FIELDS)}")
            if name in self._decoded.names:
                raise ConfigError(f"{name!r} is both metadata and a schema column: remove one")
        fields = [*self._decoded, *(pa.field(name, FIELDS[name][0]) for name in self._fields)]
        if dead_letters:
            fields.append(pa.field(DEAD_LETTER, _LETTER))
        self._schema = pa.schema(fields)
        self.empty = pa.RecordBatch.from_pylist([], self._schema)

    def batch(self, messages: Sequence[Any]) -> pa.RecordBatch:
        """Decode one or more messages."""
        columns: list[Any] = []
        errors: dict[int, str] = {}
        if self._decode is not None:
            parts = list(self._bisect(self._decode, messages, 0, errors))
            columns = (parts[0] if len(parts) == 1 else concat(parts)).columns
        for name in self._fields:
            kind, get = FIELDS[name]
            columns.append(pa.array(list(map(get, messages)), kind))
        if self._dead_letters:
            columns.append(_letters(messages, errors))
        if errors:
            first = min(errors)
            self._log.add(len(errors), _describe(messages[first], errors[first]), time.monotonic())
        return pa.RecordBatch.from_arrays(columns, schema=self._schema)

    def _bisect(
        self, decode: Decoder, messages: Sequence[Any], first: int, errors: dict[int, str]
    ) -> Iterator[pa.RecordBatch]:
        """Halve a batch that fails until the undecodable messages are isolated."""
        try:
            yield decode(list(map(Message.value, messages)))
        except ValueError as error:
            reason = shorten(str(error))
        else:
            return
        if half := len(messages) // 2:
            yield from self._bisect(decode, messages[:half], first, errors)
            yield from self._bisect(decode, messages[half:], first + half, errors)
        elif self._dead_letters:
            errors[first] = reason
            yield pa.RecordBatch.from_pylist([{}], self._decoded)
        else:
            raise InputError(
                f"{_describe(messages[0], reason)}. Correct the schema, or pass dead_letters="
            )


def _describe(message: Any, reason: str) -> str:
    return (
        f"cannot decode offset {message.offset()} in partition {message.partition()} of topic "
        f"{message.topic()!r}: {reason}"
    )


def _letters(messages: Sequence[Any], errors: dict[int, str]) -> Any:
    if not errors:
        return pa.nulls(len(messages), _LETTER)
    letters: list[Any] = [None] * len(messages)
    for index, reason in errors.items():
        letters[index] = (*(get(messages[index]) for _, get in FIELDS.values()), reason)
    return pa.array(letters, _LETTER)
