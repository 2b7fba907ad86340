"""The interface of message formats."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol, TypeAlias, runtime_checkable

import pyarrow as pa

from laminar.errors import ConfigError
from laminar.io.dialects.categories import widened
from laminar.io.nested import map_fields

Decoder: TypeAlias = Callable[[Sequence[bytes]], pa.RecordBatch]
"""One row per value. Raises ``ValueError`` if any value is undecodable; the caller finds which."""

Encoder: TypeAlias = Callable[[pa.RecordBatch], "pa.LargeBinaryArray"]
"""One value per row. Raises ``ValueError`` if a row cannot be encoded."""

SchemaLike: TypeAlias = pa.Schema | Mapping[str, pa.DataType | str]


@runtime_checkable
class Format(Protocol):
    """Converts between message values and rows. It is pickled for the workers."""

    @property
    def schema(self) -> pa.Schema | None:
        """The columns of a message. Required by a source; a sink without one writes all."""

    def decoder(self) -> Decoder:
        """Create a decoder, without blocking."""

    def encoder(self, topic: str) -> Encoder:
        """Create an encoder for ``topic``. May block."""


def no_field_error(names: Sequence[str]) -> ValueError:
    """For a message that would become a row of nulls, such as one in an unexpected envelope."""
    return ValueError(f"the message has none of the schema's fields ({', '.join(names)})")


def as_schema(given: SchemaLike | None) -> pa.Schema | None:
    """Validate a ``schema`` argument."""
    if given is None:
        return None
    try:
        schema = pa.schema(given)  # type: ignore[arg-type]
    except (TypeError, ValueError) as error:
        raise ConfigError(f"schema must map column names to Arrow types: {error}") from error
    if not schema.names or len(set(schema.names)) < len(schema):
        raise ConfigError(f"schema requires one or more distinct columns, got {schema.names}")
    return schema


def required(schema: pa.Schema | None) -> pa.Schema:
    """The schema of a format that a source uses. Any batch's values fit its dictionaries."""
    if schema is None:
        raise ConfigError("the format of a Kafka source requires a schema")
    return map_fields(schema, lambda _, leaf: widened(leaf))
