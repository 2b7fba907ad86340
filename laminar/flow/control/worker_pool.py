"""The workers of a streaming job: their assignments, reports and replacement.

A standby replaces a lost worker, so they have none of the slots of :mod:`laminar.hosting.pool`.
"""

from __future__ import annotations

import json
import pickle
import sys
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import anyio
import anyio.to_thread
from anyio.abc import TaskGroup

from laminar.batch.request.pickling import pickled
from laminar.errors import ConfigError, WorkerError
from laminar.flow.__main__ import WORKER_MODULE
from laminar.flow.control.worker_links import WorkerLinks
from laminar.flow.control.worker_membership import WorkerMembership
from laminar.flow.runtime.worker import EXIT_FAILED, Assignment
from laminar.hosting.host import Host, WorkerProcess
from laminar.hosting.links.reports import CHECKS_PER_TIMEOUT
from laminar.hosting.local import LocalHost
from laminar.hosting.pipes import encode_frame
from laminar.hosting.supervisor import (
    Exited,
    Message,
    SupervisedWorker,
    Timeouts,
    Unresponsive,
    WaitExpired,
    WorkerSupervisor,
    supervise,
)
from laminar.hosting.user_modules import pack_modules
from laminar.hosting.worker_output import log_levels

FAILURE_NOTICE_S: Final = 3.0
"""A failed worker is replaced unless the whole job fails within this time."""

TIMEOUTS: Final = Timeouts(
    check_interval_s=2.0, warning_s=12.0, kill_s=30.0, startup_s=120.0, spares_running=True
)
"""A busy worker keeps reporting, unless a single call holds the GIL throughout. A kill would
only repeat that call."""


@dataclass(slots=True)
class WorkerStatus:
    """A worker's last report, kept after it exits."""

    supervised: SupervisedWorker
    counts: Counter[str] = field(default_factory=Counter)
    """Rows ``read``, ``written`` and ``late``."""
    watermark: int | None = None
    """The event time up to which the worker has read, in microseconds since 1970."""
    reported: bool = False
    link_failures: tuple[str, ...] = ()
    """The failures of the worker's gossip and control connections."""
    missed_checks: int = 0
    """Consecutive checks at which the worker ran without a connection to the supervisor."""
    joining: anyio.CancelScope = field(default_factory=anyio.CancelScope)

    @property
    def process(self) -> WorkerProcess:
        """The worker's process."""
        return self.supervised.process


class JobWorkers:
    """All workers of a job."""

    def __init__(
        self,
        host: Host,
        assign: Callable[[str], Assignment],
        on_event: Callable[[str], None],
        arguments: Sequence[str] = (),
    ) -> None:
        """``host`` sets the worker count. ``assign`` returns a worker's assignment by name.

        ``on_event`` reports events and the workers' output to the user.
        """
        self.membership = WorkerMembership(host.workers)
        self.workers: dict[str, WorkerStatus] = {}
        self.on_report: Callable[[str, Mapping[str, Any]], None] | None = None
        self._host = host
        # Packed once, so that replacements run the same code even if the files change.
        self._modules = pack_modules(is_remote=not isinstance(host, LocalHost))
        self._arguments = arguments
        self._assign = assign
        self._on_event = on_event
        self._running: set[str] = set()
        self._warned: set[str] = set()
        self._link_checks = anyio.CancelScope()
        self._changed = anyio.Event()

    async def run(self, links: WorkerLinks) -> None:
        """Start workers whenever any are missing.

        Raises :class:`~laminar.errors.WorkerError` if they fail to start, or a link stops the job.
        """
        async with (
            supervise(self._host, WORKER_MODULE, TIMEOUTS, self._on_event) as supervisor,
            anyio.create_task_group() as tasks,
        ):
            supervisor.on_warning = self._on_event
            tasks.start_soon(self._handle_events, supervisor, links, tasks)
            tasks.start_soon(self._watch_links, supervisor, links)
            while True:
                for name in self.membership.missing(anyio.current_time()):
                    tasks.start_soon(self._start, supervisor, name, name=name)
                with anyio.move_on_at(self.membership.wake_at):
                    await self._changed.wait()

    async def members(self, before: tuple[str, ...] = ()) -> tuple[str, ...]:
        """Wait until the active workers differ from ``before``, and return them."""
        while self.membership.members == before:
            await self._changed.wait()
        return self.membership.members

    def participants(self) -> list[WorkerStatus]:
        """The active workers, except those that run without a connection to the supervisor."""
        members = (self.workers[name] for name in self.membership.members)
        return [worker for worker in members if worker.missed_checks < 2]  # it may reconnect

    async def leave(self) -> None:
        """Wait until the active workers have exited. A standby may still be starting."""
        self._link_checks.cancel()
        while self._running.intersection(self.membership.members):
            await self._changed.wait()

    async def _start(self, supervisor: WorkerSupervisor, name: str) -> None:
        body = await anyio.to_thread.run_sync(_pickled, self._assign(name))
        head = {"path": sys.path, "modules": self._modules, "logs": log_levels()}
        self.workers[name] = worker = WorkerStatus(await supervisor.spawn(name, self._arguments))
        self._running.add(name)
        await worker.process.write(encode_frame(json.dumps(head).encode()) + encode_frame(body))

    async def _handle_events(
        self, supervisor: WorkerSupervisor, links: WorkerLinks, tasks: TaskGroup
    ) -> None:
        while True:
            match await supervisor.next_event():
                case Message(worker, line):
                    report = json.loads(line)
                    if "unreachable" not in report:
                        self._record(worker.name, report, links, tasks)
                    elif (other := self.workers.get(report["unreachable"])) is not None:
                        reason, lost = report["reason"], report["lost"]
                        self._warned.add(reason)  # its control connection fails in the same way
                        supervisor.link_failed(worker, other.supervised, reason, lost=lost)
                case Exited() as exited:
                    self.workers[exited.worker.name].joining.cancel()
                    tasks.start_soon(self._replace, exited)
                case WaitExpired():
                    self._warn_of_absent()
                    self.membership.stop_waiting(anyio.current_time())
                    self._notify()
                case Unresponsive(worker, TIMEOUTS.warning_s):
                    silent_s = TIMEOUTS.warning_s - TIMEOUTS.check_interval_s  # at least
                    self._on_event(
                        f"{worker.process.name} has been unresponsive for "
                        f"{silent_s:.0f} s; kill it to have it replaced now"
                    )

    async def _replace(self, exited: Exited) -> None:
        self._running.discard(exited.worker.name)
        self._notify()
        if exited.code == 0:
            return
        if exited.code == EXIT_FAILED:
            await anyio.sleep(FAILURE_NOTICE_S)  # usually it is the job that has failed
        self._on_event(exited.reason)
        self.membership.left(exited.worker.name, anyio.current_time())
        self._notify()

    def _record(
        self, name: str, report: Mapping[str, Any], links: WorkerLinks, tasks: TaskGroup
    ) -> None:
        worker = self.workers[name]
        if not worker.reported:
            worker.reported = True
            tasks.start_soon(self._join, name, links)
        worker.watermark, worker.counts = report["watermark"], Counter(report["counts"])
        worker.link_failures = tuple(report["links"])
        if self.on_report is not None:
            self.on_report(name, report)

    async def _join(self, name: str, links: WorkerLinks) -> None:
        """Count a worker as ready once the supervisor can give it work."""
        with self.workers[name].joining:
            await links.wait_connected(name)
            if name in self.membership.starting:
                self.workers[name].missed_checks = 0
                self.membership.joined(name, anyio.current_time())
                self._notify()

    def _warn_of_absent(self) -> None:
        if not self.membership.members and self.membership.ready:
            absent = sorted(self.membership.starting & self._running)
            names = ", ".join(self.workers[name].process.name for name in absent)
            self._on_event(f"the job starts without {names or 'some workers'}: not joined yet")

    async def _watch_links(self, supervisor: WorkerSupervisor, links: WorkerLinks) -> None:
        """Report the workers that run without a connection to the supervisor."""
        timeout_s = self._host.network.options.reconnect_timeout_s
        with self._link_checks:
            while True:
                await anyio.sleep(timeout_s / CHECKS_PER_TIMEOUT)
                for name in sorted(self._running):
                    self._check_link(supervisor, links, name)

    def _check_link(self, supervisor: WorkerSupervisor, links: WorkerLinks, name: str) -> None:
        worker = self.workers[name]
        if links.is_connected(name):
            worker.missed_checks = 0
            for failure in worker.link_failures:  # the job may not depend on these
                self._warn_once(failure)
            return
        if not worker.reported or links.is_busy(name):
            return
        worker.missed_checks += 1
        reason = links.diagnosis(name, worker.link_failures)
        try:
            if reason or worker.missed_checks >= CHECKS_PER_TIMEOUT:
                supervisor.link_failed(None, worker.supervised, reason or links.requirement())
        except WorkerError:
            if not any(map(links.is_connected, self.membership.members or self.membership.ready)):
                raise
            self._warn_once(f"the job continues without {worker.process.name} until it connects")

    def _warn_once(self, text: str) -> None:
        if text not in self._warned:
            self._warned.add(text)
            self._on_event(text)

    def _notify(self) -> None:
        self._changed.set()
        self._changed = anyio.Event()


def _pickled(assignment: object) -> bytes:
    try:
        return pickled(assignment)
    except (TypeError, pickle.PicklingError) as error:
        raise ConfigError(
            f"the job cannot be sent to workers: {error}. Create connections and locks inside "
            "the function that uses them"
        ) from error
