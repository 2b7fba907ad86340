"""Middleware for every request: authorization and JSON error responses."""

from __future__ import annotations

import hmac
import ipaddress
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, TypeAlias

import msgspec
from aiohttp import web
from aiohttp.typedefs import Middleware

from laminar.config.secret_file import read_secret
from laminar.errors import ConfigError, LaminarError

Handler: TypeAlias = Callable[[web.Request], Awaitable[web.StreamResponse]]


def json_response(value: object, status: int = 200) -> web.Response:
    """A JSON response with ``value``, which may contain dataclasses and enums."""
    body = msgspec.json.encode(value, enc_hook=_plain) + b"\n"
    return web.Response(body=body, status=status, content_type="application/json")


def error_response(status: int, reason: str) -> web.Response:
    """A JSON error response."""
    return json_response({"error": reason}, status)


def _plain(value: object) -> object:
    """Encoder hook: convert any mapping to a ``dict``."""
    if isinstance(value, Mapping):
        return dict(value)
    raise NotImplementedError(f"{type(value).__name__} is not JSON serializable")


_FORWARDED: Final = {"forwarded", "via", "x-forwarded-for"}
"""Headers that mark a proxied request, which may be remote despite a loopback connection."""


def guard(*, local: bool, token_file: str | None = None) -> Middleware:
    """Authorize each request, and turn errors into JSON responses.

    ``local`` means that the server listens on loopback only. A web page can still reach it by DNS
    rebinding, but cannot forge the ``Host`` and ``Origin`` headers. Writes must come from this
    machine, with the token in ``token_file`` if there is one.
    """

    @web.middleware
    async def around(request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            changes = request.method not in ("GET", "HEAD")
            forwarded = any(name in request.headers for name in _FORWARDED)
            if changes and (forwarded or not is_loopback_host(f"[{request.remote}]")):
                raise web.HTTPForbidden(
                    reason="writes are accepted only from the node's own machine"
                )
            if (local or changes) and not is_loopback_host(request.headers.get("Host", "")):
                reason = "the Host header must be localhost or a loopback address"
                raise web.HTTPForbidden(reason=reason)
            _check_origin(request)
            if changes and token_file is not None:
                _check_token(request, token_file)
            return await handler(request)
        except web.HTTPNotFound:
            return error_response(404, f"no route {request.path}; GET / lists the routes")
        except web.HTTPException as error:
            response = error_response(error.status, error.reason)
            for name in ("Allow", "WWW-Authenticate"):
                if name in error.headers:
                    response.headers[name] = error.headers[name]
            return response
        except ConfigError as error:
            return error_response(400, str(error))
        except LaminarError as error:
            return error_response(503, str(error))

    return around


def _check_origin(request: web.Request) -> None:
    origin, host = request.headers.get("Origin"), request.headers.get("Host", "").lower()
    if origin is not None and origin.lower() not in (f"http://{host}", f"https://{host}"):
        raise web.HTTPForbidden(reason="cross-origin request refused: Origin must match Host")


def _check_token(request: web.Request, token_file: str) -> None:
    scheme, _, token = request.headers.get("Authorization", "").partition(" ")
    expected = read_secret(token_file, "admin token").encode()
    given = token.strip().encode(errors="surrogateescape")
    if scheme.lower() != "bearer" or not hmac.compare_digest(given, expected):
        raise web.HTTPUnauthorized(
            reason="the admin token is missing or wrong: pass --token-file FILE, or send the "
            "header `Authorization: Bearer TOKEN`",
            headers={"WWW-Authenticate": "Bearer"},
        )


def is_loopback_host(host: str) -> bool:
    """Whether the ``Host`` header ``host`` is ``localhost`` or a literal loopback address."""
    name, _, port = host.rpartition(":")
    if not name or not port.isdigit():
        name = host
    if name.lower() in ("localhost", "localhost."):
        return True
    try:
        ip = ipaddress.ip_address(name.removeprefix("[").removesuffix("]"))
    except ValueError:
        return False
    return (getattr(ip, "ipv4_mapped", None) or ip).is_loopback
