"""The workers of a streaming job: their assignments, reports and replacement."""

from __future__ import annotations

import json
import pickle
import sys
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

import anyio
import anyio.to_thread
import cloudpickle
from anyio.abc import TaskGroup

from laminar.errors import ConfigError
from laminar.flow.control.worker_membership import WorkerMembership
from laminar.flow.runtime.worker import EXIT_FAILED, Assignment
from laminar.hosting.host import Host, WorkerProcess
from laminar.hosting.remote import RemoteHost
from laminar.hosting.supervisor import (
    Exited,
    Message,
    Timeouts,
    Unresponsive,
    WaitExpired,
    WorkerSupervisor,
    supervise,
)
from laminar.hosting.user_modules import pack_modules

FAILURE_NOTICE_S: Final = 3.0
"""A failed worker is replaced unless the whole job fails within this time."""

TIMEOUTS: Final = Timeouts(check_interval_s=10.0, warning_s=20.0, kill_s=300.0)
"""A busy worker keeps reporting, unless a single call holds the GIL throughout."""


@dataclass(slots=True)
class Worker:
    """A worker's last report, kept after it exits."""

    process: WorkerProcess
    counts: Counter[str] = field(default_factory=Counter)
    """Rows ``read``, ``written`` and ``late``."""
    watermark: int | None = None
    """The event time up to which it has read, in microseconds since 1970."""


class JobWorkers:
    """All workers of a job."""

    def __init__(
        self,
        host: Host,
        assign: Callable[[str], Assignment],
        on_event: Callable[[str], None],
    ) -> None:
        """``host`` sets the worker count. ``assign`` returns a worker's assignment by name.

        ``on_event`` reports events and the workers' output to the user.
        """
        self.membership = WorkerMembership(host.workers)
        self.workers: dict[str, Worker] = {}
        self._host = host
        # Packed once, so that replacements run the same code even if the files change.
        self._modules = pack_modules() if isinstance(host, RemoteHost) else ""
        self._assign = assign
        self._on_event = on_event
        self._running: set[str] = set()
        self._changed = anyio.Event()

    async def run(self) -> None:
        """Start workers whenever any are missing.

        Raises :class:`~laminar.errors.WorkerError` if they fail to start.
        """
        async with (
            supervise(self._host, "laminar.flow", TIMEOUTS, self._on_event) as supervisor,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(self._handle_events, supervisor, tasks)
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

    async def leave(self) -> None:
        """Wait until the active workers have exited. A standby may still be starting."""
        while self._running.intersection(self.membership.members):
            await self._changed.wait()

    async def _start(self, supervisor: WorkerSupervisor, name: str) -> None:
        body = await anyio.to_thread.run_sync(_pickled, self._assign(name))
        head = json.dumps({"path": sys.path, "modules": self._modules, "size": len(body)}).encode()
        process = (await supervisor.spawn(name)).process
        self.workers[name] = Worker(process)
        self._running.add(name)
        await process.write(head + b"\n" + body)

    async def _handle_events(self, supervisor: WorkerSupervisor, tasks: TaskGroup) -> None:
        while True:
            match await supervisor.next_event():
                case Message(worker, line):
                    self._record(worker.name, json.loads(line))
                case Exited() as exited:
                    tasks.start_soon(self._replace, exited)
                case WaitExpired():
                    self.membership.stop_waiting(anyio.current_time())
                    self._notify()
                case Unresponsive(worker, TIMEOUTS.warning_s):  # two checks span one interval
                    self._on_event(
                        f"{worker.process.name} has been unresponsive for "
                        f"{TIMEOUTS.check_interval_s:.0f} s; kill it to have it replaced now"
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

    def _record(self, name: str, report: Mapping[str, Any]) -> None:
        if name in self.membership.starting:
            self.membership.joined(name, anyio.current_time())
            self._notify()
        worker = self.workers[name]
        worker.watermark, worker.counts = report["watermark"], Counter(report["counts"])

    def _notify(self) -> None:
        self._changed.set()
        self._changed = anyio.Event()


def _pickled(assignment: object) -> bytes:
    try:
        body: bytes = cloudpickle.dumps(assignment)
    except (TypeError, pickle.PicklingError) as error:
        raise ConfigError(
            f"the job cannot be sent to workers: {error}. Create connections and locks inside "
            "the function that uses them"
        ) from error
    return body
