"""Conditional reads from Google Cloud Storage.

An object has one entity tag in the JSON API, which Arrow uses, and another in the XML API, which
``obstore`` uses. Checkpoints and resume manifests hold the first. So versions come from the JSON
API, and a range counts only if its response has the generation of that version.
"""

from __future__ import annotations

import errno
import json
from base64 import b64decode
from collections.abc import Iterator
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any
from urllib.parse import quote, urlencode

from laminar.errors import InputError
from laminar.storage.cloud.conditional_object import ConditionalObject, Version, version_of
from laminar.storage.cloud.failures import by_words
from laminar.storage.cloud.obstore_clients import noting_certificate
from laminar.storage.cloud.tokens import google_headers
from laminar.support.varint import encode_varint


@dataclass(repr=False)
class GcsObject(ConditionalObject):
    """See :class:`.ConditionalObject`."""

    is_anonymous: bool

    def version(self) -> Version:
        return _version(self._resource())

    def tail(self, size: int) -> tuple[Version, memoryview] | None:
        """None for any other response than a range; :meth:`version` then reports the cause."""
        response = self._send(f"/{quote(self.key, safe='')}?alt=media", Range=f"bytes=-{size}")
        headers = response.headers
        total = headers.get("Content-Range", "").rpartition("/")[2]
        if response.status != HTTPStatus.PARTIAL_CONTENT or not total.isdigit():
            return None
        # A public object can come from a cache, which may have an earlier generation.
        if len(response.data) != min(size, int(total)) or headers.get("Age", "0") != "0":
            return None
        tag = headers.get("ETag", "").strip('"')
        if not names_generation(tag, headers.get("x-goog-generation")):  # not that of the metadata
            return None
        return Version(int(total), tag), memoryview(response.data)

    def read(self, wanted: range, version: Version) -> memoryview | None:
        options: dict[str, object] = {"range": (wanted.start, wanted.stop)}
        try:
            metadata, data = self._get(options)
        except OSError as error:
            if not by_words(error) and self.version() != version:  # it no longer has the range
                return None
            if isinstance(error, FileNotFoundError):
                raise OSError(
                    f"{self.endpoint} has the object only in its JSON API: enable its XML API, or "
                    f"set CLOUD_STORAGE_EMULATOR_ENDPOINT={self.endpoint}"
                ) from error
            raise
        if version_of(metadata) == version or names_generation(version.tag, metadata["version"]):
            return data
        current = self._resource()
        if _version(current) != version:
            return None
        generation = str(current["generation"])
        if metadata["version"] != generation:  # a cache has answered with an earlier generation
            _, data = self._get(options | {"version": generation})
        return data

    def below(self) -> Iterator[tuple[str, Version]]:
        query = {"prefix": f"{self.key}/", "fields": "items(name,size,etag),nextPageToken"}
        while True:
            page = self._json(f"?{urlencode(query)}")
            for resource in page.get("items", ()):
                if not resource["name"].endswith("/"):  # the placeholder of a folder
                    yield f"{self.bucket}/{resource['name']}", _version(resource)
            if not page.get("nextPageToken"):
                return
            query["pageToken"] = page["nextPageToken"]

    def _resource(self) -> Any:
        resource = self._json(f"/{quote(self.key, safe='')}")
        name = f"gs://{self.bucket}/{self.key}"
        check_not_transcoded(name, resource.get("contentEncoding"), resource.get("cacheControl"))
        return resource

    def _send(self, target: str, **headers: str) -> Any:
        from laminar.storage.cloud.pooled_http import send

        headers |= {} if self.is_anonymous else google_headers()
        # As Arrow does, bill no project for reads: that would take another permission.
        headers.pop("x-goog-user-project", None)
        with noting_certificate(self.endpoint):
            return send(f"{self.endpoint}/storage/v1/b/{self.bucket}/o{target}", headers=headers)

    def _json(self, target: str) -> Any:
        response = self._send(target)
        if response.status == HTTPStatus.NOT_FOUND:
            raise FileNotFoundError(errno.ENOENT, "no such object", self.key)
        if response.status != HTTPStatus.OK:
            raise OSError(f"GCS error: status code: {response.status} {response.reason}")
        try:
            return json.loads(response.data)
        except ValueError as error:
            raise OSError("the response body is not JSON") from error


def check_not_transcoded(
    name: str, content_encoding: str | None, cache_control: str | None
) -> None:
    """Google decompresses such an object as it sends it, but reports the compressed size."""
    if content_encoding == "gzip" and "no-transform" not in (cache_control or ""):
        raise InputError(
            f"{name}: Google cannot send ranges of an object with Content-Encoding: gzip: upload "
            "it without that encoding. For a text file whose name ends in .gz, you can set "
            "Cache-Control: no-transform instead"
        )


def names_generation(tag: str, generation: str | None) -> bool:
    """Whether a tag of the JSON API is known to belong to ``generation``.

    A tag is a Protocol Buffers message in Base64, whose first field is the generation. Google does
    not promise that; another format costs a request for the metadata after each range.
    """
    try:
        message, field = b64decode(tag, validate=True), encode_varint(int(generation or ""))
    except ValueError:
        return False
    return message.startswith(b"\x08" + field + b"\x10")


def _version(resource: Any) -> Version:
    return Version(int(resource.get("size", 0)), (resource.get("etag") or "").strip('"'))
