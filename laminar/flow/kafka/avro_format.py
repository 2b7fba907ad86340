"""Avro messages in the schema registry's framing: a zero byte, a schema id, and the record."""

from __future__ import annotations

import io
import json
import struct
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from importlib import import_module
from typing import Any, Final
from uuid import UUID

import pyarrow as pa

from laminar.errors import ConfigError, InputError, JobError, OutputError
from laminar.flow.kafka.clients import Outage
from laminar.flow.kafka.formats import (
    Decoder,
    Encoder,
    Format,
    SchemaLike,
    as_schema,
    required,
    with_explicit_times,
)

_HEADER: Final = struct.Struct("!BI")
_SCHEMA_NOT_FOUND: Final = 40403
_SCHEMAS_MAX: Final = 10_000
REGISTRY_TIMEOUT_S: Final = 300.0


@dataclass(frozen=True, slots=True)
class AvroFormat:
    """See :func:`avro`."""

    schema: pa.Schema | None
    writer_schema: str | None
    settings: Mapping[str, Any] = field(repr=False)

    def decoder(self) -> Decoder:
        """See :class:`.Format`."""
        return partial(_decode, required(self.schema), _Registry(self.settings, InputError))

    def encoder(self, topic: str) -> Encoder:
        """See :class:`.Format`."""
        registry = _Registry(self.settings, OutputError)
        number = registry.id_for(f"{topic}-value", self.writer_schema)
        return partial(_encode, _HEADER.pack(0, number), registry.schema(number))


class _Registry:
    """Parsed schemas by id. A failure of the registry raises ``kind``, never ``ValueError``."""

    def __init__(self, settings: Mapping[str, Any], kind: type[JobError]) -> None:
        from confluent_kafka.schema_registry import SchemaRegistryClient

        try:
            self._client: Any = SchemaRegistryClient(dict(settings))
        except (TypeError, ValueError) as error:
            raise ConfigError(f"invalid schema registry settings: {error}") from error
        self._kind = kind
        self._schemas: dict[int, Any] = {}

    def id_for(self, subject: str, text: str | None) -> int:
        from confluent_kafka.schema_registry import Schema

        if text is None:
            return int(self._call(self._client.get_latest_version, subject).schema_id)
        return int(self._call(self._client.register_schema, subject, Schema(text, "AVRO")))

    def schema(self, number: int) -> Any:
        if number not in self._schemas:
            if len(self._schemas) >= _SCHEMAS_MAX:  # unknown ids are cached too
                self._schemas.clear()
            found = self._call(self._client.get_schema, number)
            usable = found is not None and found.schema_type in (None, "AVRO")
            self._schemas[number] = self._parse(found, {}) if usable else None
        if self._schemas[number] is None:
            raise ValueError(f"the registry has no Avro schema with id {number}")
        return self._schemas[number]

    def _parse(self, schema: Any, named: dict[str, Any]) -> Any:
        from fastavro import parse_schema

        for each in schema.references or ():
            version = self._call(self._client.get_version, each.subject, each.version)
            self._parse(version.schema, named)
        return parse_schema(json.loads(schema.schema_str), named)

    def _call(self, request: Callable[..., Any], *arguments: object) -> Any:
        from confluent_kafka.schema_registry.error import SchemaRegistryError

        outage = Outage("the schema registry", REGISTRY_TIMEOUT_S, self._kind)
        while True:
            try:
                return request(*arguments)
            except SchemaRegistryError as error:
                status = error.http_status_code
                if error.error_code == _SCHEMA_NOT_FOUND:
                    return None
                if status < 500 and status != HTTPStatus.TOO_MANY_REQUESTS:
                    raise self._kind(
                        f"the schema registry refused the request for {arguments[0]!r}: {error}"
                    ) from error
                outage.back_off(error)
            except Exception as error:  # noqa: BLE001 - its HTTP library differs between versions
                outage.back_off(repr(error))


def _decode(
    schema: pa.Schema, registry: _Registry, values: Sequence[bytes | None]
) -> pa.RecordBatch:
    from fastavro import schemaless_reader

    def record(value: bytes) -> dict[Any, Any]:
        if len(value) < _HEADER.size or value[0]:
            raise ValueError("no schema registry header")
        writer, body = registry.schema(_HEADER.unpack_from(value)[1]), io.BytesIO(value)
        body.seek(_HEADER.size)
        try:
            found = schemaless_reader(body, writer)
        except (EOFError, LookupError, ArithmeticError) as error:
            raise ValueError(f"truncated or corrupt Avro record: {error!r}") from error
        if not isinstance(found, dict) or body.tell() != len(value):
            raise ValueError("not exactly one Avro record")
        return found

    records = [{} if value is None else record(value) for value in values]
    columns = {it.name: _column([one.get(it.name) for one in records], it) for it in schema}
    return pa.record_batch(columns).cast(schema)


def _column(values: list[Any], target: Any) -> Any:
    """Infer and then cast, since a typed conversion truncates silently. Maps cannot be inferred."""
    try:
        if "map<" in str(target.type):
            return pa.array(values, target.type)
        return pa.array([str(it) if type(it) is UUID else it for it in values]).cast(target.type)
    except (TypeError, ValueError, OverflowError, NotImplementedError) as error:
        raise ValueError(f"field {target.name!r} is not {target.type}: {error}") from error


def _encode(header: bytes, schema: Any, batch: pa.RecordBatch) -> Any:
    from fastavro import schemaless_writer
    from fastavro.validation import ValidationError, validate

    values = []
    for row in with_explicit_times(batch).to_pylist(maps_as_pydicts="strict"):
        try:
            validate(row, schema)
        except ValidationError as error:
            raise ValueError(f"a row does not match the Avro schema: {error}") from error
        body = io.BytesIO()
        schemaless_writer(body, schema, row, strict_allow_default=True)
        values.append(header + body.getvalue())
    return pa.array(values, pa.large_binary())


def avro(
    registry: str,
    schema: SchemaLike | None = None,
    *,
    writer_schema: str | Mapping[str, Any] | None = None,
    settings: Mapping[str, Any] | None = None,
) -> Format:
    """Avro records whose schemas are in the schema registry at the URL ``registry``.

    A source decodes each message with the schema that it was written with, and returns the columns
    of ``schema``; missing fields are null. A sink registers the Avro schema ``writer_schema`` under
    the subject ``TOPIC-value``, or else uses that subject's latest version. ``settings`` are those
    of ``confluent_kafka``'s ``SchemaRegistryClient``. Requires the extra ``avro``.
    """
    try:
        import_module("confluent_kafka.schema_registry")
        import_module("fastavro")
    except ImportError as error:
        raise ConfigError(f"kafka.avro requires {error.name}: install the extra `avro`") from error
    text = json.dumps(dict(writer_schema)) if isinstance(writer_schema, Mapping) else writer_schema
    return AvroFormat(as_schema(schema), text, {"url": registry, **(settings or {})})
