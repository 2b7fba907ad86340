"""``ConfigMap``: a Kubernetes ConfigMap that holds a byte string, updated by compare-and-set."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from io import BytesIO
from pathlib import Path
from typing import Any, Final, Self

import aiohttp
import anyio
import msgspec

from laminar.config import KubernetesConfig
from laminar.errors import ConfigError, MetadataUnavailableError, ProtocolError
from laminar.net.certificates import trusting
from laminar.net.socket_tracker import SocketTracker

FULL_ADVICE: Final = (
    "Kubernetes limits a ConfigMap to 1 MiB, and no setting raises that. Delete keys with `laminar "
    "metadata delete`, keep large values in object storage, or use `voters` or `etcd` instead"
)

_KEY: Final = "metadata"
_TIMEOUT_S: Final = 10.0
_WATCH_S: Final = 60
"""Duration of one watch request."""

_LINE_BYTES_MAX: Final = 4 << 20
"""Kubernetes limits objects to 1.5 MiB."""


class Held(msgspec.Struct, frozen=True):
    """One version of the ConfigMap."""

    data: bytes
    version: str
    """The ``resourceVersion``, which an update must match."""
    id: str
    """The ``uid``, which changes when the object is deleted and recreated."""
    whole: dict[str, Any]
    """The complete object, including fields that other clients added."""


class ConfigMap:
    """A client for one ConfigMap. It does not retry, and requires asyncio.

    Raises :class:`~laminar.errors.MetadataUnavailableError` for a retryable failure, and
    :class:`~laminar.errors.ConfigError` when Kubernetes rejects the request.
    """

    def __init__(self, config: KubernetesConfig) -> None:
        self._config = config
        self._account = Path(config.account_folder)
        self._namespace = config.namespace or self._read("namespace")
        self._path = f"/api/v1/namespaces/{self._namespace}/configmaps"
        self._sockets = SocketTracker()

    def __str__(self) -> str:
        return f"the ConfigMap {self._namespace}/{self._config.config_map}"

    async def __aenter__(self) -> Self:
        server = self._config.api_server
        secure = server.startswith("https://")
        trusted = trusting(str(self._account / "ca.crt")) if secure else True
        self._session = aiohttp.ClientSession(
            server,
            connector=aiohttp.TCPConnector(ssl=trusted, socket_factory=self._sockets.create),
            timeout=aiohttp.ClientTimeout(total=_TIMEOUT_S),
            read_bufsize=_LINE_BYTES_MAX,
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        # aiohttp forgets the connection of a cancelled request while its TLS shutdown waits for
        # the server. It would leak if the event loop ended first, so cut it and await its close.
        with anyio.move_on_after(_TIMEOUT_S, shield=True):
            await self._session.close()
            await self._sockets.disconnect()

    async def read(self) -> Held:
        """Read the ConfigMap, creating it if it does not exist."""
        path = f"{self._path}/{self._config.config_map}"
        async with self._request("GET", path, missing=True) as response:
            if response.status != 404:
                return _held(await response.read())
        metadata = {"name": self._config.config_map, "namespace": self._namespace}
        new = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}
        async with self._request("POST", self._path, new) as response:
            if response.status == 409:  # another client created it concurrently
                return await self.read()
            return _held(await response.read())

    async def replace(self, held: Held, data: bytes) -> Held | None:
        """Write ``data``; return ``None`` if the object has changed since ``held`` was read."""
        content = {**held.whole, "binaryData": {_KEY: b64encode(data).decode()}}
        path = f"{self._path}/{self._config.config_map}"
        async with self._request("PUT", path, content) as response:
            return None if response.status == 409 else _held(await response.read())

    async def watch(self, version: str) -> AsyncIterator[Held]:
        """Yield each version after ``version``, until the watch times out.

        It ends early if ``version`` has been compacted or the object is deleted.
        """
        parameters = {
            "watch": "true",
            "fieldSelector": f"metadata.name={self._config.config_map}",
            "resourceVersion": version,
            "timeoutSeconds": str(_WATCH_S),
        }
        async with self._request("GET", self._path, parameters=parameters) as response:
            while line := await response.content.readline():
                if b'"ERROR"' in line[:20] or b'"DELETED"' in line[:20]:
                    return
                yield _held(line)

    @asynccontextmanager
    async def _request(
        self,
        method: str,
        path: str,
        content: object = None,
        parameters: dict[str, str] | None = None,
        *,
        missing: bool = False,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        headers = {"Authorization": f"Bearer {self._read('token')}"}  # the token rotates hourly
        headers["Content-Type"] = "application/json"
        body = None if content is None else BytesIO(msgspec.json.encode(content))  # may be large
        timeout = aiohttp.ClientTimeout(total=_WATCH_S + _TIMEOUT_S if parameters else _TIMEOUT_S)
        try:
            async with self._session.request(
                method, path, data=body, params=parameters, headers=headers, timeout=timeout
            ) as response:
                if response.status not in (200, 201, 409, 404 if missing else 200):
                    await self._refuse(method, response)
                yield response
        except (aiohttp.ClientError, TimeoutError) as error:
            raise MetadataUnavailableError(
                f"the Kubernetes API server at {self._config.api_server} is not responding: "
                f"{error!r}"
            ) from error

    async def _refuse(self, method: str, response: aiohttp.ClientResponse) -> None:
        status, body = response.status, await response.text()
        detail = f"Kubernetes returned {status} for a {method} of {self}: {body}"
        if status in (410, 429) or status >= 500:
            raise MetadataUnavailableError(detail)
        if status == 413 or (status == 422 and "Too long" in body):
            raise ConfigError(f"the metadata store is full ({self}): {FULL_ADVICE}")
        if status in (401, 403):
            detail += "; the service account needs get, create, update and watch on configmaps"
        raise ConfigError(detail)

    def _read(self, name: str) -> str:
        try:
            return (self._account / name).read_text().strip()
        except OSError as error:
            raise ConfigError(
                f"cannot read {self._account / name} ({error.strerror}): the Kubernetes metadata "
                "store requires a pod with a service account"
            ) from error


def _held(answer: bytes) -> Held:
    """Parse the ConfigMap in a response or watch event."""
    try:
        whole = msgspec.json.decode(answer)
        whole = whole.get("object", whole)
        data = (whole.get("binaryData") or {}).get(_KEY, "")
        version, uid = whole["metadata"]["resourceVersion"], whole["metadata"]["uid"]
        return Held(b64decode(data, validate=True), version, uid, whole)
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        detail = f"not a ConfigMap: {answer[:80]!r} ({error!r})"
        raise ProtocolError("kubernetes", detail) from error
