"""From rows to messages. Whatever the topic would reject fails here, before the checkpoint."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.arrow.unifying import concat
from laminar.errors import OutputError
from laminar.flow.kafka.dead_letters import (
    DEAD_LETTERS,
    as_base64,
    shorten,
    smaller_forms,
    with_keys,
)
from laminar.flow.kafka.formats.interface import Encoder, Format
from laminar.flow.kafka.formats.json_format import JsonFormat
from laminar.io.conversion.arrays import in_field, unwrap, with_nulls
from laminar.io.conversion.messages import convert
from laminar.partition.gather import gather_rows

FRAMING_BYTES: Final = 100
"""Upper bound for the headers of a record batch (61 bytes) and of one record (36)."""
HEADER_FRAMING_BYTES: Final = 10


@dataclass(frozen=True, slots=True)
class TopicLimits:
    """What the topic and the producer accept."""

    message_bytes_max: int = 1_000_000
    requires_key: bool = False


class MessageEncoder:
    """Produces binary columns: the key, the value, and then one for each header."""

    def __init__(
        self,
        topic: str,
        form: Format | None,
        key: str | None,
        headers: Sequence[str],
        limits: TopicLimits,
        deleted: str | None = None,
    ) -> None:
        self._topic, self._format, self._key = topic, form, key
        self._headers, self._limits, self._deleted = headers, limits, deleted
        self._encode: Encoder | None = None

    def messages(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Raises :class:`~laminar.errors.OutputError` for a row that Kafka would reject."""
        try:
            # By their columns, which also holds behind a user's sink that wraps this one.
            if batch.schema == DEAD_LETTERS:
                keyed = with_keys(batch) if self._limits.requires_key else batch
                return concat(self._dead_letters(keyed))
            return self._messages(batch)
        except (ValueError, pa.ArrowException) as error:
            reason = shorten(str(error))
            raise OutputError(f"cannot write to topic {self._topic!r}: {reason}") from error

    def _messages(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        headers = [_bytes(batch, name, as_text=True) for name in self._headers]
        keys = self._keys(batch)
        if self._deleted is None:
            values = self._values(batch)
        else:
            values = self._values_or_tombstones(batch, keys, self._deleted)
        columns = [keys, values, *headers]
        self._check_sizes(columns)
        return pa.RecordBatch.from_arrays(columns, ["key", "value", *self._headers])

    def _dead_letters(self, letters: pa.RecordBatch) -> list[pa.RecordBatch]:
        """Halve a batch that fails, and send less of each dead letter that fails alone."""
        with suppress(ValueError):  # raised below if the smallest form fails too
            return [self._messages(letters)]
        if half := len(letters) // 2:
            return self._dead_letters(letters[:half]) + self._dead_letters(letters[half:])
        *forms, smallest = smaller_forms(letters)
        for form in forms:
            with suppress(ValueError):
                return [self._messages(form)]
        return [self._messages(smallest)]

    def _keys(self, batch: pa.RecordBatch) -> Any:
        keys: Any = pa.nulls(batch.num_rows, pa.large_binary())
        if self._key is not None or "key" in batch.schema.names:
            keys = _bytes(batch, self._key or "key", as_text=self._key is not None)
        if self._limits.requires_key and keys.null_count:
            raise ValueError("the topic is compacted, so every row requires a key that is not null")
        return keys

    def _values_or_tombstones(self, batch: pa.RecordBatch, keys: Any, deleted: str) -> Any:
        flags = _column(batch, deleted)
        if flags.type not in (pa.bool_(), pa.null()):
            raise ValueError(f"column {deleted!r} is {flags.type}: cast it to a boolean")
        is_deleted = flags.cast(pa.bool_()).fill_null(False)
        if keys.filter(is_deleted).null_count:
            raise ValueError("a row that deletes requires a key that is not null")
        if is_deleted.true_count == len(batch):
            return pa.nulls(len(batch), pa.large_binary())
        has_value = ~np.asarray(is_deleted)
        values = self._values(gather_rows(batch.drop_columns([deleted]), np.flatnonzero(has_value)))
        return with_nulls(values, has_value)

    def _values(self, batch: pa.RecordBatch) -> Any:
        if self._format is None:
            if "value" not in batch.schema.names:
                raise ValueError(
                    "without format= the sink writes the columns value and key, but the rows have "
                    f"{batch.schema.names}"
                )
            return _bytes(batch, "value", as_text=False)
        if (schema := self._format.schema) is not None:
            selected = pa.record_batch({name: _column(batch, name) for name in schema.names})
            rows = convert(selected.to_struct_array(), pa.struct(schema), round_floats=True)
            batch = pa.RecordBatch.from_struct_array(rows)
        elif isinstance(self._format, JsonFormat) and batch.schema == DEAD_LETTERS:
            batch = as_base64(batch)
        self._encode = self._encode or self._format.encoder(self._topic)
        return self._encode(batch)

    def _check_sizes(self, columns: Sequence[Any]) -> None:
        sizes = np.sum(
            [pc.binary_length(column).fill_null(0).to_numpy() for column in columns], axis=0
        )
        framing = sum(len(name.encode()) + HEADER_FRAMING_BYTES for name in self._headers)
        largest, limit = sizes.max(initial=0) + framing + FRAMING_BYTES, self._limits
        if largest > limit.message_bytes_max:
            raise ValueError(
                f"a message of {largest:,} bytes exceeds the limit of {limit.message_bytes_max:,}: "
                "filter or shorten the row, or raise both the topic's max.message.bytes and "
                "message.max.bytes in settings="
            )


def _column(batch: pa.RecordBatch, name: str) -> Any:
    if batch.schema.names.count(name) != 1:
        raise ValueError(f"expected one column {name!r}, but the rows have {batch.schema.names}")
    return batch[name]


def _bytes(batch: pa.RecordBatch, name: str, *, as_text: bool) -> Any:
    column = unwrap(_column(batch, name))
    try:
        return column.cast(pa.large_binary())
    except pa.ArrowNotImplementedError:
        if as_text and not pa.types.is_nested(column.type):
            with in_field(name):
                return convert(column, pa.large_string()).cast(pa.large_binary())
        raise ValueError(f"column {name!r} is {column.type}: cast it to string or binary") from None
