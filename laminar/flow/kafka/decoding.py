"""From consumed messages to a batch.

Invariant: each message is one row of the batch, decodable or not, so that rows give offsets.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Iterator, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa
from confluent_kafka import Message

from laminar.arrow.unifying import concat
from laminar.errors import ConfigError, InputError
from laminar.flow.connectors.sources import DEAD_LETTER
from laminar.flow.kafka.clients import WARNING_INTERVAL_S
from laminar.flow.kafka.dead_letters import DEAD_LETTERS, FIELDS, shorten
from laminar.flow.kafka.formats.interface import Decoder, Format, required
from laminar.io.conversion.arrays import with_nulls
from laminar.partition.gather import gather_rows

_log = logging.getLogger(__name__)

_RAW: Final = ("key", "value", "timestamp")
_LETTER: Final = pa.struct(DEAD_LETTERS)
_SKIPPED: Final = "__tombstone__"


class MessageDecoder:
    """Produces the columns of the format, or the raw ones, then ``metadata`` and ``deleted``."""

    def __init__(
        self,
        form: Format | None,
        metadata: Sequence[str],
        *,
        dead_letters: bool,
        skip_tombstones: bool = False,
        deleted: str | None = None,
    ) -> None:
        self._decode = None if form is None else form.decoder()
        self._decoded = pa.schema([]) if form is None else required(form.schema)
        raw = () if form else _RAW
        self._fields = list(dict.fromkeys([*raw, *metadata]))
        self._dead_letters = dead_letters
        self._letter_count, self._warn_at = 0, -math.inf
        self._tombstone_column = _SKIPPED if skip_tombstones else deleted
        for name in metadata:
            if name not in FIELDS:
                raise ConfigError(f"unknown metadata {name!r}: choose from {', '.join(FIELDS)}")
            if name in self._decoded.names:
                raise ConfigError(f"{name!r} is both metadata and a schema column: remove one")
        fields = [*self._decoded, *(pa.field(name, FIELDS[name][0]) for name in self._fields)]
        if deleted is not None:
            if deleted in (field.name for field in fields):
                raise ConfigError(f"deleted must name a new column, got {deleted!r}")
            fields = [field.with_nullable(True) for field in fields]
        if self._tombstone_column is not None:
            fields.append(pa.field(self._tombstone_column, pa.bool_()))
        if dead_letters:
            fields.append(pa.field(DEAD_LETTER, _LETTER))
        self._schema = pa.schema(fields)
        self.empty = self.without_skipped(pa.RecordBatch.from_pylist([], self._schema))

    def batch(self, messages: Sequence[Any]) -> pa.RecordBatch:
        """Decode one or more messages."""
        columns: list[Any] = []
        errors: dict[int, str] = {}
        values = list(map(Message.value, messages))
        has_value = np.ones(len(values), np.bool_)
        if not all(values):  # faster than comparing each with None
            has_value = np.array([value is not None for value in values])
        if self._decode is not None:
            columns = self._decoded_columns(self._decode, messages, values, has_value, errors)
        for name in self._fields:
            kind, get = FIELDS[name]
            columns.append(pa.array(list(map(get, messages)), kind))
        if self._tombstone_column is not None:
            columns.append(pa.array(~has_value))
        if self._dead_letters:
            columns.append(_letters(messages, errors))
        self._letter_count += len(errors)
        if errors and (now := time.monotonic()) >= self._warn_at:
            self._warn_at, first = now + WARNING_INTERVAL_S, min(errors)
            example = _describe(messages[first], errors[first])
            _log.warning("%s. Dead letters of this reader so far: %d", example, self._letter_count)
        return pa.RecordBatch.from_arrays(columns, schema=self._schema)

    def without_skipped(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        """Rows of :meth:`batch`, as the job gets them."""
        if self._tombstone_column != _SKIPPED:
            return rows
        is_skipped: Any = rows[_SKIPPED]
        rows = rows.drop_columns([_SKIPPED])
        if not is_skipped.true_count:
            return rows
        return gather_rows(rows, np.flatnonzero(~np.asarray(is_skipped)))

    def _decoded_columns(
        self,
        decode: Decoder,
        messages: Sequence[Any],
        values: list[Any],
        has_value: Any,
        errors: dict[int, str],
    ) -> list[Any]:
        """The columns of the format, with nulls for tombstones and dead letters."""
        indices: Sequence[int] = range(len(values))
        if not has_value.all():
            if self._tombstone_column is None:
                raise InputError(
                    f"{_location(messages[has_value.argmin()])} is a tombstone, which has no value "
                    "to decode. Pass skip_tombstones=True to ignore tombstones, or deleted= to get "
                    "them as rows that delete their key"
                )
            indices = np.flatnonzero(has_value).tolist()
            values = [values[index] for index in indices]
        if not values:
            return [pa.nulls(len(messages), field.type) for field in self._decoded]
        parts = list(self._bisect(decode, messages, values, indices, errors))
        columns: list[Any] = (parts[0] if len(parts) == 1 else concat(parts)).columns
        if len(values) == len(messages):
            return columns
        return [with_nulls(column, has_value) for column in columns]

    def _bisect(
        self,
        decode: Decoder,
        messages: Sequence[Any],
        values: Sequence[bytes],
        indices: Sequence[int],
        errors: dict[int, str],
    ) -> Iterator[pa.RecordBatch]:
        """Halve ``values``, whose messages are at ``indices``, to isolate the undecodable ones."""
        try:
            yield decode(values)
        except ValueError as error:
            reason = shorten(str(error))
        else:
            return
        if half := len(values) // 2:
            yield from self._bisect(decode, messages, values[:half], indices[:half], errors)
            yield from self._bisect(decode, messages, values[half:], indices[half:], errors)
        elif self._dead_letters:
            errors[indices[0]] = reason
            yield pa.RecordBatch.from_pylist([{}], self._decoded)
        else:
            problem = _describe(messages[indices[0]], reason)
            raise InputError(f"{problem}. Correct the schema, or pass dead_letters=")


def _location(message: Any) -> str:
    return (
        f"offset {message.offset()} in partition {message.partition()} of topic {message.topic()!r}"
    )


def _describe(message: Any, reason: str) -> str:
    return f"cannot decode {_location(message)}: {reason}"


def _letters(messages: Sequence[Any], errors: dict[int, str]) -> Any:
    if not errors:
        return pa.nulls(len(messages), _LETTER)
    letters: list[Any] = [None] * len(messages)
    for index, reason in errors.items():
        letters[index] = (*(get(messages[index]) for _, get in FIELDS.values()), reason)
    return pa.array(letters, _LETTER)
