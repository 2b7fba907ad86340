"""Serves the dashboard of batch jobs from a thread of its own."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from typing import Self

from laminar.admin.dashboard import Dashboard
from laminar.admin.link import print_link
from laminar.admin.overview import Activity, Headline, Overview, Recorder
from laminar.admin.server import HttpServer
from laminar.batch.request.options import DASHBOARD_ADDR
from laminar.config import AdminConfig
from laminar.errors import ConfigError, StreamBrokenError
from laminar.support.loop_thread import Block, LoopThread
from laminar.support.option_names import spell


class DashboardServer:
    """The dashboard's HTTP server, as a context manager.

    ``listen`` is an address, or True for the default. With an ``overview``, the server shows one
    call. Without, it belongs to a ``Context``, whose calls each set :attr:`overview` in turn.
    """

    def __init__(self, listen: bool | str, overview: Callable[[], Overview] | None = None) -> None:
        self.url = ""
        self.overview: Callable[[], Overview] = overview or _idle_overview
        self._listen = listen if isinstance(listen, str) else DASHBOARD_ADDR
        self._expects_more_jobs = overview is None
        self._exit_stack = ExitStack()

    def __enter__(self) -> Self:
        """Start the server, and print its URL.

        Raises :class:`~laminar.errors.ConfigError` if the address is invalid or taken.
        """
        with ExitStack() as stack:
            thread = stack.enter_context(LoopThread("laminar-dashboard", "dashboard"))
            try:
                self.url = stack.enter_context(Block(thread, self._serve()))
            except StreamBrokenError as error:
                raise ConfigError(
                    f"the dashboard {error}: change {spell('--dashboard-listen')}"
                ) from error
            self._exit_stack = stack.pop_all()
        print_link(self.url)
        return self

    def __exit__(self, *_: object) -> None:
        self._expects_more_jobs = False
        self._exit_stack.close()

    @asynccontextmanager
    async def _serve(self) -> AsyncIterator[str]:
        """Listen for the duration of the block, which gets the URL."""
        dashboard = Dashboard(self._current_overview)
        config = AdminConfig(allow_remote=True)  # a non-loopback address is an explicit choice
        async with HttpServer(
            self._listen, dashboard.table, "the run's progress", config
        ) as server:
            yield server.url
            await dashboard.end()

    def _current_overview(self) -> Overview:
        """The overview for the page, which is marked as ended only if no job can follow."""
        overview = self.overview()
        is_final = overview.headline.ended and not self._expects_more_jobs
        return replace(overview, headline=replace(overview.headline, ended=is_final))


def _idle_overview() -> Overview:
    return Recorder().add(Activity(Headline("Laminar", "no job yet", 0.0), (), ()))
