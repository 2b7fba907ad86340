"""Streams a node's changes to HTTP watchers, as JSON lines or server-sent events."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from typing import Final, NamedTuple, TypeVar

import anyio
import msgspec
from aiohttp import web

from laminar.config import AdminConfig
from laminar.errors import ClosedError

T = TypeVar("T")


class Framing(NamedTuple):
    """The delimiters and heartbeat of an event stream."""

    content_type: str
    before: bytes
    after: bytes
    heartbeat: bytes


LINES: Final = Framing("application/x-ndjson", b"", b"\n", b"\n")
EVENTS: Final = Framing("text/event-stream", b"data: ", b"\n\n", b":\n\n")


class Watchers:
    """The active watch requests.

    As with every watch of a node, at most one event per key is queued for a slow watcher, in
    addition to the connection's buffers. A watcher that stops reading is disconnected.
    """

    def __init__(self, config: AdminConfig) -> None:
        self._config = config
        self._scopes: set[anyio.CancelScope] = set()

    def __len__(self) -> int:
        """The number of active watchers."""
        return len(self._scopes)

    async def serve(
        self,
        request: web.Request,
        watch: AbstractAsyncContextManager[AsyncIterator[T]],
        framing: Framing = LINES,
    ) -> web.StreamResponse:
        """Stream the changes of ``watch`` in response to ``request``, until either side closes."""
        if len(self._scopes) >= self._config.watchers_max:
            raise web.HTTPServiceUnavailable(
                reason=f"the limit of {self._config.watchers_max} watchers is reached"
            )
        response = web.StreamResponse(
            headers={"Content-Type": framing.content_type, "Cache-Control": "no-store"}
        )
        scope = anyio.CancelScope()
        self._scopes.add(scope)
        try:
            with scope:
                async with watch as changes:
                    await response.prepare(request)
                    await self._write_events(request, response, changes, framing)
        except ConnectionResetError:
            return response  # the watcher has gone
        finally:
            self._scopes.discard(scope)
        return response

    def close(self) -> None:
        """End all watch responses."""
        for scope in self._scopes:
            scope.cancel()

    async def _write_events(
        self,
        request: web.Request,
        response: web.StreamResponse,
        changes: AsyncIterator[T],
        framing: Framing,
    ) -> None:
        while True:
            line = framing.heartbeat
            with anyio.move_on_after(self._config.watch_heartbeat_s):
                try:
                    change = msgspec.json.encode(await anext(changes))
                    line = framing.before + change + framing.after
                except (ClosedError, StopAsyncIteration):
                    return  # the node was closed, or the stream has ended
            with anyio.move_on_after(self._config.watch_stall_s) as timeout:
                await response.write(line)
            if timeout.cancelled_caught:
                if request.transport is not None:
                    request.transport.abort()
                return
