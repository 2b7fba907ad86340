"""Serves the dashboard of a streaming job. A job without one does not import this module."""

from __future__ import annotations

import os
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from laminar.admin.link import print_link
from laminar.admin.overview import Overview
from laminar.admin.server import Admin
from laminar.admin.statistics import JobStatistics
from laminar.errors import StreamBrokenError
from laminar.flow.control.job_overview import JobOverview, Reading
from laminar.flow.control.worker_pool import JobWorkers
from laminar.flow.execution_plan import Plan
from laminar.flow.runtime.step_meter import StepSample
from laminar.node.node import Node
from laminar.support.error_groups import root_cause
from laminar.support.secret_masking import for_sharing, secret_values


class JobDashboard:
    """Follows the reports of ``pool``."""

    def __init__(
        self, name: str, plan: Plan, pool: JobWorkers, progress: Callable[[], JobStatistics]
    ) -> None:
        self._name, self._pool, self._progress = name, pool, progress
        self._history = JobOverview(name, plan)
        self._outcome = self._error = ""
        self._began = time.monotonic()
        pool.on_report = self._record

    @asynccontextmanager
    async def serving(
        self, own: Node, listen: str | None, leader: Node | None
    ) -> AsyncIterator[None]:
        """Show the job at ``listen``, and on the admin server of the node that has claimed it."""
        async with AsyncExitStack() as stack:
            servers = []
            if leader is not None and leader._admin is not None:
                servers.append(leader._admin)
                leader.jobs[self._name] = self._progress
                stack.callback(leader.jobs.pop, self._name)
                stack.enter_context(leader._admin.dashboard.showing(self._overview))
            if listen is not None:
                server = Admin(own, listen)
                servers.append(server)
                stack.enter_context(server.dashboard.showing(self._overview))
                try:
                    await stack.enter_async_context(server)
                except StreamBrokenError as error:
                    raise StreamBrokenError(
                        f"the dashboard {error}; set `admin` (--admin) to another HOST:PORT"
                    ) from error
            print_link(servers[-1].url)
            try:
                yield
                self._outcome = "finished"
            except Exception as error:
                self._outcome = "failed"
                self._error = for_sharing(str(root_cause(error)), secret_values(os.environ))
                raise
            finally:
                for server in servers if self._outcome else ():
                    await server.dashboard.end()

    def _record(self, worker: str, report: Mapping[str, Any]) -> None:
        steps = {key: StepSample(*fields) for key, fields in report["steps"].items()}
        received_s = time.monotonic() - self._began
        self._history.add(worker, Reading(report["clock_s"], received_s, report["counts"], steps))
        if (worker,) == self._pool.membership.members[:1]:
            self._overview()  # records rates and checkpoints while no browser is open

    def _overview(self) -> Overview:
        progress, seconds = self._progress(), time.monotonic() - self._began
        members = {worker.supervised.name for worker in self._pool.participants()}
        active = [name for name in self._pool.workers if name in members]  # in order of their start
        return self._history.overview(
            progress, active, seconds, time.time(), self._outcome, self._error
        )
