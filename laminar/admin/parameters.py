"""Parsing of query parameters."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from aiohttp import web

from laminar.admin.link import TOKEN_PARAMETER

_DIGITS_MAX: Final = 18


def parameters_of(request: web.Request, *known: str) -> dict[str, str]:
    """Return the query parameters of ``request``, rejecting unknown and ambiguous ones."""
    parameters = {name: value for name, value in request.query.items() if name != TOKEN_PARAMETER}
    for name in parameters:
        if name not in known:
            takes = f"expected {' and '.join(known)}" if known else "this route has no parameters"
            raise web.HTTPBadRequest(reason=f"unknown parameter {name!r}: {takes}")
        if len(set(request.query.getall(name))) > 1:
            raise web.HTTPBadRequest(reason=f"parameter {name!r} has several values: pass one")
    return parameters


def flag(parameters: Mapping[str, str], name: str) -> bool:
    """Parse a boolean parameter: ``?watch`` and ``?watch=1`` are true, ``?watch=0`` is false."""
    value = parameters.get(name, "0").lower()
    if value not in ("", "0", "1", "false", "true"):
        raise web.HTTPBadRequest(reason=f"{name} must be 0 or 1, got {value!r}")
    return value in ("", "1", "true")


def number(parameters: Mapping[str, str], name: str, default: str = "") -> int:
    """Parse a non-negative integer parameter, such as ``?revision=7``."""
    text = parameters.get(name, default)
    if not text.isascii() or not text.isdigit() or len(text) > _DIGITS_MAX:
        raise web.HTTPBadRequest(reason=f"{name} must be a number, got {text!r}")
    return int(text)
