"""From rows to messages. Whatever the topic would reject fails here, before the checkpoint."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import OutputError
from laminar.flow.kafka.formats import Encoder, Format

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
    ) -> None:
        self._topic, self._format, self._key = topic, form, key
        self._headers, self._limits = headers, limits
        self._encode: Encoder | None = None

    def messages(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Raises :class:`~laminar.errors.OutputError` for a row that Kafka would reject."""
        try:
            headers = [_bytes(batch, name, as_text=True) for name in self._headers]
            columns = [self._keys(batch), self._values(batch), *headers]
            self._check_sizes(columns)
        except (ValueError, pa.ArrowException) as error:
            raise OutputError(f"cannot write to topic {self._topic!r}: {error}") from error
        return pa.RecordBatch.from_arrays(columns, ["key", "value", *self._headers])

    def _keys(self, batch: pa.RecordBatch) -> Any:
        keys: Any = pa.nulls(batch.num_rows, pa.large_binary())
        if self._key is not None or "key" in batch.schema.names:
            keys = _bytes(batch, self._key or "key", as_text=self._key is not None)
        if self._limits.requires_key and keys.null_count:
            raise ValueError("the topic is compacted, so every row requires a key that is not null")
        return keys

    def _values(self, batch: pa.RecordBatch) -> Any:
        if self._format is None:
            if "value" not in batch.schema.names:
                raise ValueError(
                    "without format= the sink writes the columns value and key, but the rows have "
                    f"{batch.schema.names}"
                )
            return _bytes(batch, "value", as_text=False)
        if (schema := self._format.schema) is not None:
            batch = pa.record_batch({it: _column(batch, it) for it in schema.names}).cast(schema)
        self._encode = self._encode or self._format.encoder(self._topic)
        return self._encode(batch)

    def _check_sizes(self, columns: Sequence[Any]) -> None:
        sizes = np.sum([pc.binary_length(it).fill_null(0).to_numpy() for it in columns], axis=0)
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
    column = _column(batch, name)
    try:
        return column.cast(pa.large_binary())
    except pa.ArrowNotImplementedError:
        if as_text and not pa.types.is_nested(column.type):
            return column.cast(pa.large_string()).cast(pa.large_binary())
        raise ValueError(f"column {name!r} is {column.type}: cast it to string or binary") from None
