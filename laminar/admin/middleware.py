"""Middleware for every request: authorization and JSON error responses."""

from __future__ import annotations

import ipaddress
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, TypeAlias

import msgspec
from aiohttp import web
from aiohttp.typedefs import Middleware

from laminar.admin.access import Access
from laminar.admin.link import TOKEN_PARAMETER
from laminar.errors import ConfigError, LaminarError
from laminar.net.address import format_addr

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


OPEN_PATHS: Final = ("/healthz", "/readyz", "/metrics")
"""What can be read without a token. Every other request needs one."""

_WRONG_TOKEN: Final = (
    "the token is missing or wrong: open the link that `laminar keys link` prints, or send the "
    "result of `laminar keys token` in the header `Authorization: Bearer TOKEN`"
)


def guard(access: Access, *, local: bool) -> Middleware:
    """Authorize each request, and turn errors into JSON responses.

    ``local`` means that the server listens on loopback only. A web page can still reach it by DNS
    rebinding, but cannot forge the ``Host`` and ``Origin`` headers. Writes must come from this
    machine.
    """

    @web.middleware
    async def around(request: web.Request, handler: Handler) -> web.StreamResponse:
        refusal = _check_token(request, access)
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
            if refusal and (changes or request.path not in OPEN_PATHS):
                return _unauthorized(request, access, refusal)
            return await handler(request)
        except web.HTTPNotFound:
            return error_response(404, f"no route {request.path}; GET / lists the routes")
        except web.HTTPException as error:
            response = error_response(error.status, error.reason)
            if "Allow" in error.headers:
                response.headers["Allow"] = error.headers["Allow"]
            return response
        except LaminarError as error:
            if refusal:  # the error's text may contain paths
                return error_response(503, "the node is unavailable; send a token for the reason")
            return error_response(400 if isinstance(error, ConfigError) else 503, str(error))

    return around


def _check_origin(request: web.Request) -> None:
    origin, host = request.headers.get("Origin"), request.headers.get("Host", "").lower()
    if origin is not None and origin.lower() not in (f"http://{host}", f"https://{host}"):
        raise web.HTTPForbidden(reason="cross-origin request refused: Origin must match Host")


def _check_token(request: web.Request, access: Access) -> str | None:
    """Why the request's token is refused; ``None`` if it is valid."""
    scheme, _, bearer = request.headers.get("Authorization", "").partition(" ")
    token = bearer.strip() if scheme.lower() == "bearer" else request.query.get(TOKEN_PARAMETER, "")
    try:
        return None if access.accepts(token) else _WRONG_TOKEN
    except ConfigError:  # its text has the file's path
        return "the node cannot use its `admin_server.token_file`: restore that file"


def _unauthorized(request: web.Request, access: Access, reason: str) -> web.Response:
    host, port, *_ = request.get_extra_info("sockname", ("", 0))  # none after a disconnect
    is_local = request.remote == host or is_loopback_host(f"[{request.remote}]")
    addr = format_addr(host.removeprefix("::ffff:"), port)
    challenge = access.challenge(addr, is_local=is_local)
    response = json_response({"error": reason, "challenge": challenge}, 401)
    response.headers["WWW-Authenticate"] = "Bearer"
    return response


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
