"""An HTTP client for etcd, with authentication and failover between members.

Requests are retried, so callers send only idempotent ones.
"""

from __future__ import annotations

import json
import math
import random
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from itertools import count
from typing import Any, Final, Self, TypeAlias

import anyio
import httpx2

from laminar.cluster.etcd.layout import VERSION, Layout
from laminar.cluster.etcd.messages import (
    OUT_OF_RANGE,
    TRANSIENT,
    Json,
    Page,
    Response,
    page,
    parse,
    text,
)
from laminar.cluster.etcd.statistics import EtcdCounters
from laminar.config import EtcdConfig
from laminar.config.secret_file import read_secret
from laminar.errors import (
    ConfigError,
    KvRefusedError,
    KvUnavailableError,
    LaminarError,
    ProtocolError,
)
from laminar.net.certificates import trusting
from laminar.support.backoff import backoff_s
from laminar.support.format_versions import check_version

Transport: TypeAlias = Callable[[], httpx2.AsyncBaseTransport]
"""Factory of the HTTP transport for one event loop."""

_ATTEMPTS_MAX: Final = 3
"""A call divides its timeout among this many members: enough to skip two frozen ones of five."""

_UNAUTHENTICATED: Final = 16
_STALE_TOKEN: Final = (
    "invalid auth token",
    "revision of auth store is old",
    "revision in header is old",  # etcd 3.4.16
    "user name is empty",
)
"""Errors that a new token resolves. etcd gives most of them only a generic status code."""


class EtcdClient:
    """The members of one etcd cluster. It may be entered again, in one event loop at a time."""

    def __init__(
        self,
        config: EtcdConfig,
        transport: Transport | None = None,
        rng: random.Random | None = None,
        counters: EtcdCounters | None = None,
    ) -> None:
        self.config = config
        self.layout = Layout(config.prefix)
        self.counters = counters or EtcdCounters()
        self._rng = rng or random.Random()
        self._is_layout_checked = False
        self._member = 0
        self._transport = transport
        self._attempt_s = config.request_timeout_s / min(len(config.endpoints), _ATTEMPTS_MAX)
        self._streams: set[anyio.CancelScope] = set()
        self._token: str | None = None
        """Empty when etcd has authentication disabled."""

    async def __aenter__(self) -> Self:
        config = self.config
        custom = config.ca or config.certificate
        # Ignore proxies and credentials from the environment.
        self._http = httpx2.AsyncClient(
            # Loading the system's CA certificates dominates the setup time.
            verify=trusting(config.ca, config.certificate, config.key)
            if custom
            else any(url.startswith("https:") for url in self.config.endpoints),
            transport=self._transport() if self._transport else None,
            trust_env=False,
            # A member without a leader then fails requests and watches instead of staying silent.
            headers={"accept-encoding": "identity", "grpc-metadata-hasleader": "true"},
            limits=httpx2.Limits(max_connections=None, max_keepalive_connections=4),
        )
        await self._http.__aenter__()
        return self

    async def __aexit__(self, *error: Any) -> None:
        await self._http.__aexit__(*error)

    async def pause(self, attempt: int) -> None:
        """Wait after failed attempt number ``attempt`` (from 0)."""
        config = self.config
        pause_s = backoff_s(attempt, config.backoff_initial_s, config.backoff_max_s, self._rng)
        await anyio.sleep(pause_s)

    async def monitor(self) -> None:
        """Probe the current member while streams are open: a frozen one looks like an idle one."""
        request = {"key": text(f"{self.config.prefix}/".encode()), "serializable": True}
        while len(self.config.endpoints) > 1:
            await anyio.sleep(self._attempt_s)
            if self._streams:
                # A failed attempt ends the streams, and their owners report lasting errors.
                with suppress(LaminarError):
                    await self.call("kv/range", request)

    async def call(self, method: str, request: Json) -> Response:
        """Send ``request`` and return etcd's response.

        Raises :class:`~laminar.errors.KvUnavailableError` when no attempt succeeds in time,
        :class:`~laminar.errors.KvRefusedError` when etcd rejects it permanently, and
        :class:`~laminar.errors.ProtocolError` when the response is invalid.
        """
        last: Exception | None = None
        with anyio.move_on_after(self.config.request_timeout_s):
            for attempt in count():
                try:
                    async with self._attempt(method, request, None) as response:
                        return parse(await self._body(response))
                except KvUnavailableError as error:
                    last = error
                await self.pause(attempt)
        raise KvUnavailableError(
            f"etcd at {', '.join(self.config.endpoints)} did not respond to {method} within "
            f"{self.config.request_timeout_s:g} s" + (f"; last attempt: {last}" if last else "")
        ) from last

    async def check_layout(self) -> None:
        """Refuse a newer layout under the prefix; record the version if none is stored yet."""
        if self._is_layout_checked:
            return
        name = f"{self.config.prefix}.format"
        key = {"key": text(name.encode())}
        entries = (await self.call("kv/range", key)).kvs
        if not entries:
            absent = {**key, "target": "CREATE", "result": "EQUAL", "create_revision": "0"}
            put = {"request_put": {**key, "value": text(b"%d" % VERSION)}}
            await self.call("kv/txn", {"compare": [absent], "success": [put]})
            entries = (await self.call("kv/range", key)).kvs
        for entry in entries:
            value = entry.value[:20]
            if not value.isdigit():
                raise ConfigError(f"the etcd key {name} holds {value!r}: use another etcd.prefix")
            check_version("etcd layout", f"the prefix {self.config.prefix}", int(value), VERSION)
        self._is_layout_checked = True

    async def read_node_keys(self, bounds: Json | None = None) -> Page:
        """The keys of all nodes, or those within ``bounds``."""
        found = page(await self.read_range(bounds or self.node_keys), self.layout)
        self.counters.strange_keys += found.unrecognized
        return found

    @property
    def node_keys(self) -> Json:
        """The bounds of the keys of all nodes."""
        start, end = self.layout.everything
        return {"key": text(start), "range_end": text(end)}

    async def read_range(self, bounds: Json) -> Response:
        """A range response with all keys within ``bounds``, read in pages at one revision."""
        while True:
            try:
                return await self._read_pages({**bounds, "limit": str(self.config.page_keys_max)})
            except KvRefusedError as error:
                # The revision was compacted between two pages: retry at the current one.
                if error.code != OUT_OF_RANGE:
                    raise

    async def _read_pages(self, request: Json) -> Response:
        first = answer = await self.call("kv/range", request)
        # Pin the first page's revision: the headers of later pages may be newer.
        request["revision"] = str(first.header.revision)
        entries = list(first.kvs)
        while answer.more and answer.kvs:
            request["key"] = text(entries[-1].key + b"\0")
            answer = await self.call("kv/range", request)
            entries += answer.kvs
        return Response(first.header, tuple(entries))

    @asynccontextmanager
    async def stream(
        self, method: str, request: Json, idle_s: float
    ) -> AsyncIterator[AsyncIterator[Response]]:
        """Make one attempt, and iterate over the responses.

        The iterator ends when etcd closes the stream or is idle for ``idle_s``. Raises as
        :meth:`call` does.
        """
        async with (
            self._attempt(method, request, idle_s) as response,
            _chunks(response) as chunks,
            aclosing(self._messages(chunks)) as messages,
        ):
            yield messages

    async def _messages(self, chunks: AsyncIterator[bytes]) -> AsyncGenerator[Response]:
        pending = bytearray()
        try:
            async for chunk in chunks:
                # Search only the new chunk, so that a long line is not rescanned.
                *lines, rest = chunk.split(b"\n")
                for line in lines:
                    pending += line
                    self._check_size(len(pending))
                    if pending:
                        yield parse(pending)
                    pending.clear()
                pending += rest
                self._check_size(len(pending))
        except httpx2.ReadTimeout:
            return
        if pending.startswith(b'{"error"'):  # etcd ends a failed stream without a newline
            parse(pending)

    @asynccontextmanager
    async def _attempt(
        self, method: str, request: Json, idle_s: float | None
    ) -> AsyncIterator[httpx2.Response]:
        """One request to the current member. A failure makes the next member current."""
        member = self._member
        endpoint = self.config.endpoints[member % len(self.config.endpoints)]
        scope = anyio.move_on_after(self._attempt_s)
        if idle_s is not None:
            self._streams.add(scope)
        try:
            with scope:
                await self._authenticate(endpoint)
                async with self._post(endpoint, method, request, idle_s) as response:
                    if idle_s is not None:
                        scope.deadline = math.inf
                    yield response
        except (httpx2.TransportError, OSError) as error:  # TLS alerts arrive as OSError
            self._fail_over(member)
            what = ": ".join(filter(None, (type(error).__name__, _text(error))))
            if endpoint.startswith("https:") and not self.config.certificate:
                # The reset of a rejected connection can overtake the alert that explains it.
                what += "; if etcd requires a client certificate, set etcd.certificate and etcd.key"
            raise KvUnavailableError(f"{endpoint}: {what}") from error
        except KvRefusedError as error:
            if error.code in TRANSIENT:
                self._fail_over(member)
            elif not any(reason in str(error) for reason in _STALE_TOKEN):
                raise
            elif self.config.username:
                self._token = None
            else:
                advice = "set etcd.username and etcd.password_file"
                raise KvRefusedError(error.code, f"{error}; {advice}") from error
            raise KvUnavailableError(f"{endpoint}: {error}") from error
        finally:
            self._streams.discard(scope)
        if scope.cancelled_caught:
            self._fail_over(member)
            raise KvUnavailableError(f"{endpoint} is unresponsive")

    async def _authenticate(self, endpoint: str) -> None:
        config = self.config
        if not config.username or self._token is not None:
            return
        file = config.password_file
        try:
            password = read_secret(file, "etcd password") if file else config.password
        except ConfigError as error:  # background tasks retry after a refusal
            raise KvRefusedError(_UNAUTHENTICATED, str(error)) from error
        request = {"name": config.username, "password": password}
        try:
            async with self._post(endpoint, "auth/authenticate", request, None) as response:
                self._token = parse(await self._body(response)).token
        except KvRefusedError as error:
            if "authentication is not enabled" not in str(error):
                raise
            self._token = ""  # credentials are rolled out before authentication is enabled

    @asynccontextmanager
    async def _post(
        self, endpoint: str, method: str, request: Json, idle_s: float | None
    ) -> AsyncIterator[httpx2.Response]:
        url = httpx2.URL(f"{endpoint.rstrip('/')}/v3/{method}")
        async with self._http.stream(
            "POST",
            url.copy_with(userinfo=b""),  # httpx logs it
            auth=(url.username, url.password) if url.userinfo else None,
            content=json.dumps(request).encode(),
            headers={"authorization": self._token} if self._token else None,
            timeout=httpx2.Timeout(None, read=idle_s),
        ) as response:
            if response.status_code != 200:
                await self._refuse(response)
            yield response

    async def _refuse(self, response: httpx2.Response) -> None:
        body = await self._body(response)
        if response.status_code == 400 and b"CommonName" in body:
            raise KvRefusedError(
                _UNAUTHENTICATED,
                "with authentication enabled, etcd's HTTP gateway rejects client certificates that "
                "have a Common Name: use a certificate without one, and set etcd.username",
            )
        try:
            parse(body)
        except ProtocolError:
            if response.status_code < 500:
                raise
        # From a proxy, or from a member that is still starting.
        raise KvRefusedError(14, f"HTTP status {response.status_code} for {response.url.path}")

    async def _body(self, response: httpx2.Response) -> bytearray:
        body = bytearray()
        async with _chunks(response) as chunks:
            async for chunk in chunks:
                body += chunk
                self._check_size(len(body))
        return body

    def _check_size(self, size: int) -> None:
        if size > self.config.response_bytes_max:
            raise ProtocolError(
                "etcd",
                f"an etcd response exceeds {self.config.response_bytes_max} bytes; raise "
                "response_bytes_max or lower page_keys_max",
            )

    def _fail_over(self, member: int) -> None:
        self.counters.attempts_failed += 1
        if member == self._member:  # concurrent failures must not rotate back to the same member
            self._member += 1
            if len(self.config.endpoints) > 1:
                for stream in self._streams:
                    stream.cancel()


@asynccontextmanager
async def _chunks(response: httpx2.Response) -> AsyncIterator[AsyncIterator[bytes]]:
    """Iterate over the raw response body; safe to exit early.

    The nested generators in httpx2 finish only from the innermost outwards. Unless the read itself
    is cancelled, they are left to the garbage collector, and trio warns about that.
    """
    chunks = response.aiter_raw()
    try:
        yield chunks
    finally:
        with anyio.CancelScope() as scope:
            scope.cancel()
            async for _ in chunks:
                pass


def _text(error: BaseException) -> str:
    """The first non-empty message in the exception chain; on trio it is three levels down."""
    cause: BaseException | None = error
    while cause is not None and not str(cause):
        cause = cause.__cause__ or cause.__context__
    return str(cause or "")
