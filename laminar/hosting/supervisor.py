"""Worker supervisor: starts the processes of a job, watches them, and leaves none behind.

It reports what happens to them as one stream of events. The recovery policy is the job's: a batch
job rereads its input in a replacement, and a streaming job rolls back to a checkpoint. A
worker that its peers cannot reach is replaced as :mod:`.links.policy` decides.
"""

from __future__ import annotations

import logging
import math
import random
import re
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final, TypeAlias

import anyio
from anyio.abc import TaskGroup

from laminar.errors import WorkerError
from laminar.hosting.host import Host, WorkerProcess
from laminar.hosting.links.policy import Endpoint, LinkPolicy, Verdict
from laminar.hosting.progress_writer import write_above_progress
from laminar.hosting.worker_output import WorkerOutput
from laminar.support.backoff import backoff_s
from laminar.support.option_names import spell

LATE_WORKERS_WAIT_S: Final = 15.0
"""How long the first ready worker waits for the others before the job starts without them."""

STARTUP_ATTEMPTS_MAX: Final = 3
"""The job fails when this many generations of workers exit before any is ready."""

BACKOFF_INITIAL_S: Final = 0.2
BACKOFF_MAX_S: Final = 2.0
EXIT_TIMEOUT_S: Final = 2.0

RESPONSIVE_S: Final = 3.0
"""A link is blamed only if the worker at its far end has sent a message this recently."""

DRIVER: Final = Endpoint("the driver", "driver")

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Timeouts:
    """How long a worker may send nothing.

    Time is counted in checks, so a job that was itself suspended does not blame its workers.
    """

    check_interval_s: float
    warning_s: float
    """From then on, each check reports the worker as :class:`Unresponsive`."""
    kill_s: float
    startup_s: float = math.inf
    """Replaces ``kill_s`` until the worker's first message."""
    spares_running: bool = False
    """Whether only the time in which the process is not scheduled counts towards a kill."""


class SupervisedWorker:
    """A worker process and its liveness."""

    def __init__(self, name: str, process: WorkerProcess, attempt: int) -> None:
        self.name = name
        """The name that the worker was spawned with; the process name adds the pid and machine."""
        self.process = process
        self.attempt = attempt
        """The number of failed startup attempts before it was spawned."""
        self.ready_at = math.inf
        self.last_message_at = -math.inf
        """The times of the worker's first and its latest message."""
        self.exited = False
        self.silent_s = 0.0
        """Time since the worker's last message, counted in checks."""
        self.excused_s = 0.0
        """The part of ``silent_s`` up to the last sign that the process runs or is cut off."""

    @property
    def ready(self) -> bool:
        """Whether the worker has sent its first message."""
        return self.ready_at < math.inf

    @property
    def endpoint(self) -> Endpoint:
        """The worker's identity in the link policy."""
        return Endpoint(self.name, self.process.machine, self.ready_at)


@dataclass(frozen=True, slots=True)
class Message:
    """A line of the worker's standard output."""

    worker: SupervisedWorker
    line: bytes


@dataclass(frozen=True, slots=True)
class Exited:
    """The worker's process has exited; no more of its messages follow."""

    worker: SupervisedWorker
    code: int
    reason: str


@dataclass(frozen=True, slots=True)
class Unresponsive:
    """The worker has sent nothing for ``silent_s``."""

    worker: SupervisedWorker
    silent_s: float


@dataclass(frozen=True, slots=True)
class WaitExpired:
    """``worker`` was the first to be ready, and has waited long enough for the others."""

    worker: SupervisedWorker


WorkerEvent: TypeAlias = Message | Exited | Unresponsive | WaitExpired


class WorkerSupervisor:
    """The processes of one job; see :func:`supervise`."""

    def __init__(
        self,
        host: Host,
        module: str,
        timeouts: Timeouts,
        on_log: Callable[[str], None] | None,
        tasks: TaskGroup,
    ) -> None:
        self.watching = True
        """Whether the timeouts apply."""
        self.on_warning: Callable[[str], None] = _log.warning
        """Called with each failing link, and with the host's warnings."""
        host.on_warning = lambda text: self.on_warning(text)  # noqa: PLW0108 - it may be replaced
        self._host = host
        self._links = LinkPolicy(host.network.options.reconnect_timeout_s)
        self._module = module
        self._timeouts = timeouts
        self._on_log = on_log or write_above_progress
        self._tasks = tasks
        self._emit, self._events = anyio.create_memory_object_stream[WorkerEvent](math.inf)
        self._running: dict[SupervisedWorker, WorkerOutput] = {}
        self._one_exited = anyio.Event()
        self._failed_attempts = 0
        self._not_before = -math.inf

    async def spawn(self, name: str, arguments: Sequence[str] = ()) -> SupervisedWorker:
        """Start a worker, with a backoff if others have failed to start.

        Raises :class:`~laminar.errors.WorkerError`.
        """
        if self._failed_attempts:
            await anyio.sleep_until(self._not_before)
        process = await self._host.start(name, self._module, arguments)
        worker = SupervisedWorker(name, process, self._failed_attempts)
        self._running[worker] = WorkerOutput(name, self._on_log)
        self._tasks.start_soon(self._follow, worker)
        return worker

    async def next_event(self) -> WorkerEvent:
        """Wait for the next event; those of one worker are in order.

        Raises :class:`~laminar.errors.WorkerError` if workers keep failing to start.
        """
        event = await self._events.receive()
        if isinstance(event, Exited) and event.code and self._has_failed_to_start(event.worker):
            # Workers that started together often fail together, which is one attempt.
            self._failed_attempts = max(self._failed_attempts, event.worker.attempt + 1)
            if self._failed_attempts >= STARTUP_ATTEMPTS_MAX:
                raise WorkerError(f"workers exited during startup: {event.reason}")
            self._not_before = anyio.current_time() + backoff_s(
                self._failed_attempts - 1, BACKOFF_INITIAL_S, BACKOFF_MAX_S, random.Random()
            )
        return event

    def _has_failed_to_start(self, worker: SupervisedWorker) -> bool:
        """A lost machine says nothing about the program, if that runs on another."""
        is_excused = worker.process.is_machine_lost and any(other.ready for other in self._running)
        return not (worker.ready or is_excused)

    def link_failed(
        self,
        source: SupervisedWorker | None,
        target: SupervisedWorker,
        reason: str,
        *,
        lost: bool = False,
    ) -> None:
        """Report that ``source``, or else this process, cannot reach ``target`` now.

        Repeat it while the link fails. ``lost`` means that data was lost, so that ``target`` must
        be replaced. Raises :class:`~laminar.errors.WorkerError` if a replacement has not helped.
        """
        if target.exited or (source is not None and source.exited and not lost):
            return
        now, near = anyio.current_time(), DRIVER if source is None else source.endpoint
        if now - target.last_message_at <= RESPONSIVE_S:
            verdict = self._links.report(near, target.endpoint, now, lost=lost)
        else:  # it is probably dead
            verdict = Verdict.REPLACE if lost else Verdict.WAIT
        name = DRIVER.name if source is None else source.process.name
        what = f"unreachable from {name}: {reason}{self._hint(reason, target)}"
        if verdict is Verdict.WARN:
            self.on_warning(f"{target.process.name} is {what}")
        elif verdict is Verdict.REPLACE:
            target.process.kill(f"was {what}")
        elif verdict is Verdict.GIVE_UP:
            raise WorkerError(f"{target.process.name} is {what}")

    def _hint(self, reason: str, target: SupervisedWorker) -> str:
        """The job option that helps with the remedy in ``reason``."""
        machines = {worker.process.machine for worker in self._running} - {""}
        if machines - {"127.0.0.1", "::1"} and re.search(r" at (127\.|\[::1])", reason):
            return (
                " (that is a loopback address: select the cluster's network with "
                f"{spell('--interface')})"
            )
        if target.process.machine and "firewall" in reason and not self._host.network.options.ports:
            return f" ({spell('--ports')} limits the job to a range of ports)"
        return ""

    async def stop(self, workers: Iterable[SupervisedWorker]) -> None:
        """Tell ``workers`` to exit, and give them a moment to do so."""
        processes = [worker.process for worker in workers if not worker.exited]
        for process in processes:
            await process.close_input()
        with anyio.move_on_after(EXIT_TIMEOUT_S):
            for process in processes:
                await process.wait()

    async def _follow(self, worker: SupervisedWorker) -> None:
        def received(line: bytes) -> None:
            if not worker.ready:
                if not any(other.ready for other in self._running):
                    self._tasks.start_soon(self._wait_for_others, worker)
                worker.ready_at, self._failed_attempts = anyio.current_time(), 0
            worker.last_message_at = anyio.current_time()
            worker.silent_s = worker.excused_s = 0.0
            self._emit.send_nowait(Message(worker, line))

        output = self._running[worker]
        code = await worker.process.follow(
            received, lambda line: output.add(line, anyio.current_time())
        )
        output.flush()
        worker.exited = True
        self._links.forget(worker.endpoint)
        await worker.process.aclose()
        del self._running[worker]
        self._one_exited.set()
        self._emit.send_nowait(Exited(worker, code, worker.process.exit_reason(code)))

    async def _wait_for_others(self, first: SupervisedWorker) -> None:
        await anyio.sleep(LATE_WORKERS_WAIT_S)
        self._emit.send_nowait(WaitExpired(first))

    async def _watch(self) -> None:
        timeouts = self._timeouts
        while True:
            await anyio.sleep(timeouts.check_interval_s)
            for output in self._running.values():
                output.flush(anyio.current_time())
            for worker in self._running if self.watching else ():
                if worker.exited or not worker.process.pid:  # without a pid, it awaits a machine
                    continue
                if timeouts.spares_running and worker.silent_s and worker.process.has_run():
                    worker.excused_s = worker.silent_s
                worker.silent_s += timeouts.check_interval_s
                if worker.process.is_cut_off:  # an outage says nothing about the worker
                    worker.excused_s = worker.silent_s
                limit_s = timeouts.kill_s if worker.ready else timeouts.startup_s
                if worker.silent_s - worker.excused_s >= limit_s:
                    worker.process.kill(
                        f"has been unresponsive for {worker.silent_s:.0f} s: it is suspended or "
                        "hung, or its machine is overloaded"
                    )
                elif worker.ready and worker.silent_s >= timeouts.warning_s:
                    self._emit.send_nowait(Unresponsive(worker, worker.silent_s))

    async def _drain(self) -> None:
        """Kill the workers and read their remaining output, which may explain a failure."""
        for worker in self._running:
            worker.process.kill()
        with anyio.move_on_after(EXIT_TIMEOUT_S):
            while self._running:
                self._one_exited = anyio.Event()
                await self._one_exited.wait()

    async def _close(self) -> None:
        self._emit.close()
        self._events.close()
        for worker in self._running:
            worker.process.kill()
        for worker in self._running:
            await worker.process.aclose()
        for output in self._running.values():
            output.flush()


@asynccontextmanager
async def supervise(
    host: Host, module: str, timeouts: Timeouts, on_log: Callable[[str], None] | None = None
) -> AsyncIterator[WorkerSupervisor]:
    """Supervise workers that run ``python -m module`` on ``host``; leaving the block kills them.

    The lines of their standard error go to ``on_log``, or else to this process's standard error,
    labelled and rate-limited. If this process is killed, they see EOF on their input and exit.
    """
    tasks = anyio.create_task_group()
    supervisor = WorkerSupervisor(host, module, timeouts, on_log, tasks)
    try:
        async with tasks:
            tasks.start_soon(supervisor._watch)
            try:
                yield supervisor
            except Exception:
                await supervisor._drain()
                raise
            await supervisor._drain()
            tasks.cancel_scope.cancel()
    finally:
        await supervisor._close()
