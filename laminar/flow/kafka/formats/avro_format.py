"""Avro messages in the schema registry's framing: a zero byte, a schema id, and the record."""

from __future__ import annotations

import json
import struct
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from importlib import import_module
from typing import Any, Final

import pyarrow as pa

from laminar.config.arguments import checks_arguments
from laminar.errors import InputError, OutputError
from laminar.flow.kafka.formats.avro_decoder import RecordDecoder
from laminar.flow.kafka.formats.avro_encoder import RecordEncoder
from laminar.flow.kafka.formats.interface import (
    Decoder,
    Encoder,
    Format,
    SchemaLike,
    as_schema,
    required,
)
from laminar.flow.kafka.formats.schema_registry import SchemaRegistry, client_settings
from laminar.io.conversion.arrays import interleave
from laminar.support.extras import missing_extra

_HEADER: Final = struct.Struct("!BI")
_SCHEMAS_MAX: Final = 10_000


@dataclass(frozen=True, slots=True)
class AvroFormat:
    """See :func:`avro`."""

    schema: pa.Schema | None
    writer_schema: str | None
    settings: Mapping[str, Any] = field(repr=False)

    def decoder(self) -> Decoder:
        return _FramedDecoder(required(self.schema), SchemaRegistry(self.settings, InputError))

    def encoder(self, topic: str) -> Encoder:
        registry = SchemaRegistry(self.settings, OutputError)
        number = registry.id_for(f"{topic}-value", self.writer_schema)
        return RecordEncoder(registry.schema(number), _HEADER.pack(0, number))


class _FramedDecoder:
    """Decodes the messages of each writer schema separately, and restores their order."""

    def __init__(self, schema: pa.Schema, registry: SchemaRegistry) -> None:
        self._schema, self._kind, self._registry = schema, pa.struct(schema), registry
        self._decoder = lru_cache(_SCHEMAS_MAX)(self._look_up)

    def __call__(self, values: Sequence[bytes]) -> pa.RecordBatch:
        ids = list(map(_schema_id, values))
        bodies: dict[int, list[bytes]] = defaultdict(list)
        for number, value in zip(ids, values, strict=True):
            bodies[number].append(value[_HEADER.size :])
        parts = [self._rows(number, bodies[number]) for number in sorted(bodies)]
        rows = parts[0] if len(parts) == 1 else interleave([pa.nulls(0, self._kind), *parts], ids)
        return pa.RecordBatch.from_arrays(rows.flatten(), schema=self._schema)

    def _rows(self, number: int, bodies: Sequence[bytes]) -> Any:
        decoder = self._decoder(number)
        if isinstance(decoder, str):
            raise ValueError(decoder)
        return decoder.decode(bodies, self._kind)

    def _look_up(self, number: int) -> RecordDecoder | str:
        """Returns the reason for an unusable id, so that it is cached too."""
        try:
            return RecordDecoder(self._registry.schema(number))
        except ValueError as error:
            return str(error)


def _schema_id(value: bytes) -> int:
    if len(value) < _HEADER.size or value[0]:
        raise ValueError("no schema registry header")
    return int(_HEADER.unpack_from(value)[1])


@checks_arguments()
def avro(
    registry: str,
    schema: SchemaLike | None = None,
    *,
    writer_schema: str | Mapping[str, Any] | None = None,
    settings: Mapping[str, Any] | None = None,
) -> Format:
    """Avro records whose schemas are in the schema registry at the URL ``registry``.

    A source decodes each message with the schema that it was written with, and returns the columns
    of ``schema``. Missing fields are null, and a message that lacks all of them is undecodable. A
    sink registers the Avro schema ``writer_schema`` under the subject ``TOPIC-value``, or else uses
    that subject's latest version. ``settings`` are those of ``confluent_kafka``'s
    ``SchemaRegistryClient``. Requires the extra ``avro``.
    """
    try:
        import_module("confluent_kafka.schema_registry")
        import_module("fastavro")
    except ImportError as error:
        raise missing_extra("kafka.avro", "avro", error) from error
    text = json.dumps(dict(writer_schema)) if isinstance(writer_schema, Mapping) else writer_schema
    client = client_settings({"url": registry, **(settings or {})})
    return AvroFormat(as_schema(schema), text, client)
