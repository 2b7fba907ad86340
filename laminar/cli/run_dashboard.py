"""The web dashboard of a running `laminar shuffle`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

from laminar.admin.dashboard import INTERVAL_S, Dashboard
from laminar.admin.overview import Activity
from laminar.admin.server import HttpServer
from laminar.batch.activity import run_activity
from laminar.batch.spec import JobSpec
from laminar.batch.summary import Snapshot
from laminar.cli.display import Display
from laminar.cli.signals import EXIT_SIGNAL
from laminar.cli.streams import print_error
from laminar.config import AdminConfig
from laminar.errors import ConfigError, StreamBrokenError


async def with_dashboard(
    listen: str, spec: JobSpec, display: Display, run: Callable[[Display], Awaitable[int]]
) -> int:
    """Call ``run`` with a display that also serves a dashboard at ``listen``.

    Returns the exit code of ``run``. Raises :class:`~laminar.errors.ConfigError` if the address is
    invalid or cannot be bound.
    """
    dashboard_display = DashboardDisplay(spec, display)
    config = AdminConfig(allow_remote=True)  # a non-loopback address is an explicit choice
    server = HttpServer(listen, dashboard_display.dashboard.table, "the run's progress", config)
    async with AsyncExitStack() as stack:
        try:
            await stack.enter_async_context(server)
        except StreamBrokenError as error:
            raise ConfigError(f"the dashboard {error}: change --dashboard-listen") from error
        print_error(f"dashboard: http://{server.local_addr}/")
        code = await run(dashboard_display)
        await dashboard_display.end("interrupted" if code > EXIT_SIGNAL else "finished")
    return code


class DashboardDisplay(Display):
    """Shows snapshots on a dashboard, and on another display."""

    def __init__(self, spec: JobSpec, display: Display) -> None:
        self.dashboard = Dashboard(self._activity)
        self._spec = spec
        self._display = display
        self._snapshot = Snapshot("starting", 0.0, None, 0, 0, (), (), ())
        self._recorded: Snapshot | None = None
        self._outcome = ""

    def show(self, snapshot: Snapshot) -> None:
        """Update both. The dashboard records history periodically, even without viewers."""
        self._snapshot = snapshot
        if self._recorded is None or snapshot.seconds >= self._recorded.seconds + INTERVAL_S:
            self._recorded = snapshot
            self.dashboard.record()
        self._display.show(snapshot)

    def fail(self, reason: str) -> None:
        """Record the failure for dashboard viewers, who cannot see the terminal."""
        self._outcome = f"failed: {reason}"
        self._display.fail(reason)

    def close(self) -> None:
        """Leave the terminal as it was."""
        self._display.close()

    async def end(self, outcome: str) -> None:
        """Publish the outcome to the dashboard's viewers."""
        self._outcome = self._outcome or outcome
        await self.dashboard.end()

    def _activity(self) -> Activity:
        return run_activity(self._spec, self._snapshot, self._outcome)
