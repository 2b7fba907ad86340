"""The HTTP client for a node's admin server, used by the operator commands."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final, Self

import aiohttp
import msgspec

from laminar.admin.access import Challenge
from laminar.errors import (
    AdminRefusedError,
    ClosedError,
    ConfigError,
    PeerLostError,
    PeerUnreachableError,
    ProtocolError,
)
from laminar.net.address import format_addr, parse_addr
from laminar.net.tcp import resolve
from laminar.security.keyring import Keyring
from laminar.security.user_key import user_keyring

CONNECT_TIMEOUT_S: Final = 5.0
ANSWER_TIMEOUT_S: Final = 30.0
"""Read timeout; a watch sends heartbeats more often than this."""

ANSWER_BYTES_MAX: Final = 1 << 28
LINE_BYTES_MAX: Final = 1 << 26
"""Maximum size of one watch event; the largest is a complete metadata store."""

_DIALLED_FOR_WILDCARD: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}


class AdminClient:
    """Talks to the admin server of one node, on asyncio.

    ::

        async with AdminClient("127.0.0.1:7947") as admin:
            members = await admin.get("/members")

    All calls raise :class:`~laminar.errors.PeerUnreachableError` if the connection fails,
    :class:`~laminar.errors.AdminRefusedError` if the node rejects the request,
    :class:`~laminar.errors.PeerLostError` if it disconnects during a response, and
    :class:`~laminar.errors.ProtocolError` if the server is not a Laminar node.
    """

    def __init__(
        self, addr: str, *, token: str | None = None, keyring: Keyring | None = None
    ) -> None:
        """``addr`` is ``host:port``.

        Without a ``token``, the client derives one from ``keyring``, or else from the user's key.

        Raises :class:`~laminar.errors.ConfigError` when ``addr`` is not of that form.
        """
        parse_addr(addr)
        self.addr = addr
        self._keyring = keyring
        self._derives_token = token is None
        self._token = token
        self._target = addr
        """Where requests go. A derived token goes only to the IP address that proved the key."""
        self._session: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> Self:
        if self._session is not None:
            raise ClosedError("an AdminClient can be entered only once")
        timeout = aiohttp.ClientTimeout(
            total=None, connect=CONNECT_TIMEOUT_S, sock_read=ANSWER_TIMEOUT_S
        )
        self._session = aiohttp.ClientSession(
            timeout=timeout,
            auto_decompress=False,
            headers={"Accept-Encoding": "identity"},
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._session is not None:
            await self._session.close()

    async def token(self) -> str:
        """Return a token that the server accepts."""
        await self.download("/")
        if self._token is None:
            raise ProtocolError(
                "admin",
                f"the server at {self.addr} asks for no token, so it cannot prove the key: use "
                "the admin server of a node of Laminar 0.8 or later",
            )
        return self._token

    async def get(self, path: str, **parameters: str) -> Any:
        """Return the decoded JSON response to a GET of ``path``."""
        return _decode(await self.download(path, **parameters))

    async def download(self, path: str, **parameters: str) -> bytes:
        """Return the raw body of a GET of ``path``."""
        async with self._request(path, parameters) as response:
            return await self._body(response)

    async def change(self, method: str, path: str, body: bytes = b"", **parameters: str) -> Any:
        """Send a ``PUT`` or ``DELETE`` request, and return the decoded JSON response."""
        if body:
            await self.token()  # the value must not reach a server that lacks the key
        async with self._request(path, parameters, method, body) as response:
            return _decode(await self._body(response))

    @asynccontextmanager
    async def watch(self, path: str, /, **parameters: str) -> AsyncIterator[AsyncIterator[Any]]:
        """Stream the response's lines or server-sent events, each decoded from JSON."""
        async with self._request(path, parameters) as response:
            yield self._lines(response)

    @asynccontextmanager
    async def _request(
        self, path: str, parameters: dict[str, str], method: str = "GET", body: bytes = b""
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        try:
            response = await self._send(method, path, parameters, body)
            if response.status == 401 and self._derives_token:
                async with response:
                    await self._derive_token(self._refusal(401, await self._body(response)))
                response = await self._send(method, path, parameters, body)
            async with response:
                if response.status != 200:
                    raise self._refusal(response.status, await self._body(response))
                yield response
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
            reason = getattr(error, "os_error", None) or "timed out"
            raise PeerUnreachableError(
                f"no admin server responds at {self.addr} ({reason}): is `laminar node` running "
                "there, and is --admin the address that it prints at startup?"
            ) from error
        except asyncio.TimeoutError as error:  # noqa: UP041 - aiohttp's are of this one
            raise PeerLostError(
                f"the node at {self.addr} has not responded for {ANSWER_TIMEOUT_S:g} s"
            ) from error
        except (aiohttp.ClientConnectionError, aiohttp.ClientPayloadError) as error:
            raise PeerLostError(f"the node at {self.addr} closed the connection") from error
        except aiohttp.ClientError as error:
            raise _unexpected_response(
                "is --admin the address of the node's admin server?"
            ) from error

    async def _send(
        self, method: str, path: str, parameters: dict[str, str], body: bytes
    ) -> aiohttp.ClientResponse:
        if self._session is None:
            raise ClosedError("an AdminClient must be used inside its `async with` block")
        return await self._session.request(
            method,
            f"http://{self._target}{path}",
            params=parameters,
            headers={} if self._token is None else {"Authorization": f"Bearer {self._token}"},
            data=body or None,
            allow_redirects=False,
        )

    async def _derive_token(self, refusal: AdminRefusedError | ProtocolError) -> None:
        """Answer the challenge in a 401 response, or raise if the server has proved no key."""
        if isinstance(refusal, ProtocolError):
            raise refusal
        try:
            challenge = msgspec.convert(refusal.answer.get("challenge"), Challenge)
        except msgspec.ValidationError:
            raise refusal from None
        keys = () if self._keyring is None else self._keyring.keys
        try:
            keys += user_keyring().keys
        except ConfigError:
            if not keys:  # otherwise it also runs on a read-only file system
                raise
        for _, (ip, port, *_) in await resolve(self.addr):
            addr = format_addr(_DIALLED_FOR_WILDCARD.get(ip, ip), port)
            if token := challenge.token(keys, addr):
                self._target, self._token = addr, token
                return
        used = "this user's key" if self._keyring is None else "the given keys"
        raise AdminRefusedError(
            401,
            f"the server at {self.addr} does not share {used}: pass the node's keys with --keys, "
            "--config or LAMINAR_KEYS_FILE, or run this command as the server's user "
            "on its machine. Through a forwarded port, pass --token-file with the result of "
            "`laminar keys token`",
            refusal.answer,
        )

    async def _body(self, response: aiohttp.ClientResponse) -> bytes:
        body = bytearray()
        async for chunk in response.content.iter_any():
            body += chunk
            if len(body) > ANSWER_BYTES_MAX:
                raise ProtocolError("admin", f"the response exceeds {ANSWER_BYTES_MAX} bytes")
        return bytes(body)

    async def _lines(self, response: aiohttp.ClientResponse) -> AsyncIterator[Any]:
        rest = bytearray()
        async for chunk in response.content.iter_any():
            rest += chunk
            *lines, last = rest.split(b"\n")
            rest = bytearray(last)
            for line in lines:
                if line.strip(b":"):  # otherwise a heartbeat
                    yield _decode(line.removeprefix(b"data: "))
            if len(rest) > LINE_BYTES_MAX:
                raise _unexpected_response("an unterminated line")

    def _refusal(self, status: int, body: bytes) -> AdminRefusedError | ProtocolError:
        try:
            answer = _decode(body)
        except ProtocolError as error:
            return error
        reason = answer.get("error") if isinstance(answer, dict) else None
        if not isinstance(reason, str):
            return _unexpected_response(f"status {status}")
        return AdminRefusedError(status, reason, answer)


def _decode(body: bytes | bytearray) -> Any:
    try:
        return msgspec.json.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise _unexpected_response(f"{error}") from error


def _unexpected_response(detail: str) -> ProtocolError:
    return ProtocolError("admin", f"the response is not from a Laminar admin server: {detail}")
