"""JSON messages: one object each."""

from __future__ import annotations

from dataclasses import dataclass

import pyarrow as pa

from laminar.config.arguments import checks_arguments
from laminar.flow.kafka.formats.interface import (
    Decoder,
    Encoder,
    Format,
    SchemaLike,
    as_schema,
    required,
)
from laminar.flow.kafka.formats.json_decoder import JsonDecoder
from laminar.flow.kafka.formats.json_encoder import encode


@dataclass(frozen=True, slots=True)
class JsonFormat:
    """See :func:`json`."""

    schema: pa.Schema | None

    def decoder(self) -> Decoder:
        return JsonDecoder(required(self.schema))

    def encoder(self, topic: str) -> Encoder:
        return encode


@checks_arguments()
def json(schema: SchemaLike | None = None) -> Format:
    """One JSON object per message, with the columns of ``schema`` as fields.

    A source ignores other fields and reads missing ones as null; a message that lacks all of them
    is undecodable. Dates and timestamps are ISO 8601 strings. A sink without a schema writes all
    columns.
    """
    return JsonFormat(as_schema(schema))
