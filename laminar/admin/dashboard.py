"""The dashboard: a page, and the overviews that it shows, as server-sent events."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final

import anyio
from aiohttp import web

from laminar.admin.overview import Overview
from laminar.admin.page import live_page
from laminar.admin.watch_stream import EVENTS, Watchers
from laminar.errors import ClosedError
from laminar.support.watching import Wakeup, Watcher

INTERVAL_S: Final = 1.0
"""Interval between the overviews sent to each watcher."""

CLOSE_TIMEOUT_S: Final = 1.0
"""Maximum wait at shutdown for watchers to receive the final overview."""


class Dashboard:
    """Serves the overviews that ``sample`` returns.

    ``sample`` raises a :class:`~laminar.errors.LaminarError` if there is none. Without watchers,
    only :meth:`record` takes a sample.
    """

    def __init__(self, sample: Callable[[], Overview]) -> None:
        self._sample = sample
        self._latest: Overview | None = None
        """The overview shared by all watchers until the next refresh."""
        self._watchers: set[Watcher[Overview]] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._left = Wakeup()

    def record(self) -> Overview:
        """Take a sample now."""
        self._latest = self._sample()
        return self._latest

    @contextmanager
    def showing(self, sample: Callable[[], Overview]) -> Iterator[None]:
        """Serve other overviews within the block."""
        original, self._sample = self._sample, sample
        try:
            yield
        finally:
            self._sample = original

    async def end(self) -> None:
        """Send the final overview to all watchers."""
        self._refresh()
        with anyio.move_on_after(CLOSE_TIMEOUT_S):
            while self._watchers:
                await self._left.wait()

    def table(self, watchers: Watchers) -> list[web.RouteDef]:
        """The routes of a server that serves only the dashboard."""

        async def page(_: web.Request) -> web.Response:
            return self.page()

        async def events(request: web.Request) -> web.StreamResponse:
            return await self.events(request, watchers)

        return [
            web.get("/", page, allow_head=False),
            web.get("/events", events, allow_head=False),
        ]

    def page(self) -> web.Response:
        """The page. It loads nothing but :meth:`events`, which it expects at ``/events``."""
        text, policy = live_page()
        headers = {
            "Content-Security-Policy": f"{policy}; connect-src 'self'; frame-ancestors 'none'",
            "Cache-Control": "no-store",
            "Referrer-Policy": "no-referrer",
            "Vary": "Accept",
            "X-Content-Type-Options": "nosniff",
        }
        return web.Response(text=text, content_type="text/html", headers=headers)

    async def events(self, request: web.Request, watchers: Watchers) -> web.StreamResponse:
        """An overview at once, and then one every :data:`INTERVAL_S`."""
        return await watchers.serve(request, self._watch(), EVENTS)

    @asynccontextmanager
    async def _watch(self) -> AsyncIterator[AsyncIterator[Overview]]:
        self.record()  # if sampling fails, the error becomes the response
        published: Overview | None = None

        def take() -> Overview | None:
            nonlocal published
            if published is not None and published.headline.ended:
                raise ClosedError("the run has ended")
            before, published = published, self._latest or self.record()
            return None if published is before else published

        watcher = Watcher(take)
        self._watchers.add(watcher)
        if self._timer is None:
            self._refresh()
        try:
            yield watcher
        finally:
            self._watchers.discard(watcher)
            self._left.notify()

    def _refresh(self) -> None:
        """Invalidate the overview and wake the watchers; repeats while there are any."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._latest = None
        if self._watchers:
            self._timer = asyncio.get_running_loop().call_later(INTERVAL_S, self._refresh)
        for watcher in self._watchers:
            watcher.wake()
