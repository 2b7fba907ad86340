"""The schema registry's client: retries requests, and keeps credentials out of messages."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import unquote

from laminar.errors import ConfigError, JobError
from laminar.flow.kafka.clients import Outage, redact
from laminar.flow.kafka.formats.avro_schema import AvroType, parse

TIMEOUT_S: Final = 300.0
_SCHEMA_NOT_FOUND: Final = 40403
_USER_INFO: Final = "basic.auth.user.info"


def client_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """``settings`` with any credentials moved out of ``url``, which the HTTP library logs."""
    urls, credentials = [], []
    # Up to the last "@", so that a password with an unescaped "/" or "," is removed whole.
    for url in re.split(r",\s*(?=\w+://)", settings["url"].strip()):
        scheme, separator, rest = url.partition("://")
        if not separator or scheme not in ("http", "https", "mock"):
            raise ConfigError("the URL of the schema registry must start with http:// or https://")
        user_info, _, address = rest.rpartition("@")
        urls.append(f"{scheme}://{address}")
        if user_info:
            credentials.append(unquote(user_info if ":" in user_info else f"{user_info}:"))
    if credentials and _USER_INFO in settings:
        raise ConfigError(f"pass the registry's credentials in its URL or {_USER_INFO}, not both")
    moved = {_USER_INFO: credentials[0]} if credentials else {}
    return {**settings, "url": ",".join(urls), **moved}


class SchemaRegistry:
    """A failure of the registry raises ``kind``, never ``ValueError``."""

    def __init__(self, settings: Mapping[str, Any], kind: type[JobError]) -> None:
        from confluent_kafka.schema_registry import SchemaRegistryClient

        try:
            self._client: Any = SchemaRegistryClient(dict(settings))
        except (TypeError, ValueError) as error:
            reason = redact(error, settings)
            raise ConfigError(f"invalid schema registry settings: {reason}") from None
        self._settings, self._kind = settings, kind

    def id_for(self, subject: str, text: str | None) -> int:
        """Register the schema ``text``, or else look up the latest version of ``subject``."""
        from confluent_kafka.schema_registry import Schema

        if text is None:
            return int(self._call(self._client.get_latest_version, subject).schema_id)
        return int(self._call(self._client.register_schema, subject, Schema(text, "AVRO")))

    def schema(self, number: int) -> AvroType:
        """Raises ``ValueError`` if ``number`` is not the id of a valid Avro schema."""
        found = self._call(self._client.get_schema, number)
        if found is None or found.schema_type not in (None, "AVRO"):
            raise ValueError(f"the registry has no Avro schema with id {number}")
        return self._parse(found, {})

    def _parse(self, schema: Any, named: dict[str, AvroType]) -> AvroType:
        for reference in schema.references or ():
            version = self._call(self._client.get_version, reference.subject, reference.version)
            self._parse(version.schema, named)
        return parse(schema.schema_str, named)

    def _call(self, request: Callable[..., Any], *arguments: object) -> Any:
        from confluent_kafka.schema_registry.error import SchemaRegistryError

        outage = Outage("the schema registry", TIMEOUT_S, self._kind)
        while True:
            try:
                return request(*arguments)
            except SchemaRegistryError as error:
                if error.error_code == _SCHEMA_NOT_FOUND:
                    return None
                status, reason = error.http_status_code, redact(error, self._settings)
                if status < 500 and status != HTTPStatus.TOO_MANY_REQUESTS:
                    raise self._kind(
                        f"the schema registry refused the request for {arguments[0]!r}: {reason}"
                    ) from None
            except Exception as error:  # noqa: BLE001 - its HTTP library differs between versions
                reason = redact(f"{type(error).__name__}: {error}", self._settings)
            outage.back_off(reason)  # outside the handlers, or its error would chain the original
