"""Worker supervisor: starts the processes of a job, watches them, and leaves none behind.

It reports what happens to them as one stream of events. The recovery policy is the job's: a batch
job rereads its input in a replacement, and a streaming job rolls back to a checkpoint.
"""

from __future__ import annotations

import math
import random
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final, TypeAlias

import anyio
from anyio.abc import TaskGroup

from laminar.backoff import backoff_s
from laminar.errors import WorkerError
from laminar.hosting.host import Host, WorkerProcess

LATE_WORKERS_WAIT_S: Final = 15.0
"""How long the first ready worker waits for the others before the job starts without them."""

STARTUP_ATTEMPTS_MAX: Final = 3
"""The job fails when this many generations of workers exit before any is ready."""

BACKOFF_INITIAL_S: Final = 0.2
BACKOFF_MAX_S: Final = 2.0
EXIT_TIMEOUT_S: Final = 2.0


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


class SupervisedWorker:
    """A worker process and its liveness."""

    def __init__(self, name: str, process: WorkerProcess, attempt: int) -> None:
        self.name = name
        """The name that it was spawned with; that of its process adds the pid and machine."""
        self.process = process
        self.attempt = attempt
        """The number of failed startup attempts before it was spawned."""
        self.ready = False
        """Whether it has sent its first message."""
        self.exited = False
        self.silent_s = 0.0
        """Time since its last message."""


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
        self._host = host
        self._module = module
        self._timeouts = timeouts
        self._on_log = on_log
        self._tasks = tasks
        self._emit, self._events = anyio.create_memory_object_stream[WorkerEvent](math.inf)
        self._running: list[SupervisedWorker] = []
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
        self._running.append(worker)
        self._tasks.start_soon(self._follow, worker)
        return worker

    async def next_event(self) -> WorkerEvent:
        """Wait for the next event; those of one worker are in order.

        Raises :class:`~laminar.errors.WorkerError` if workers keep failing to start.
        """
        event = await self._events.receive()
        if isinstance(event, Exited) and event.code and not event.worker.ready:
            # Workers that started together often fail together, which is one attempt.
            self._failed_attempts = max(self._failed_attempts, event.worker.attempt + 1)
            if self._failed_attempts >= STARTUP_ATTEMPTS_MAX:
                raise WorkerError(f"workers exited during startup: {event.reason}")
            self._not_before = anyio.current_time() + backoff_s(
                self._failed_attempts - 1, BACKOFF_INITIAL_S, BACKOFF_MAX_S, random.Random()
            )
        return event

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
                worker.ready, self._failed_attempts = True, 0
            worker.silent_s = 0.0
            self._emit.send_nowait(Message(worker, line))

        code = await worker.process.follow(received, self._on_log)
        worker.exited = True
        await worker.process.aclose()
        self._running.remove(worker)
        self._emit.send_nowait(Exited(worker, code, worker.process.exit_reason(code)))

    async def _wait_for_others(self, first: SupervisedWorker) -> None:
        await anyio.sleep(LATE_WORKERS_WAIT_S)
        self._emit.send_nowait(WaitExpired(first))

    async def _watch(self) -> None:
        timeouts = self._timeouts
        while True:
            await anyio.sleep(timeouts.check_interval_s)
            for worker in self._running if self.watching else ():
                if worker.exited or not worker.process.pid:  # without a pid, it awaits a machine
                    continue
                worker.silent_s += timeouts.check_interval_s
                if worker.silent_s >= (timeouts.kill_s if worker.ready else timeouts.startup_s):
                    worker.process.kill(
                        f"has been unresponsive for {worker.silent_s:.0f} s: it is suspended or "
                        "hung, or its machine is overloaded"
                    )
                elif worker.ready and worker.silent_s >= timeouts.warning_s:
                    self._emit.send_nowait(Unresponsive(worker, worker.silent_s))

    async def _close(self) -> None:
        self._emit.close()
        self._events.close()
        for worker in self._running:
            worker.process.kill()
        for worker in self._running:
            await worker.process.aclose()


@asynccontextmanager
async def supervise(
    host: Host, module: str, timeouts: Timeouts, on_log: Callable[[str], None] | None = None
) -> AsyncIterator[WorkerSupervisor]:
    """Supervise workers that run ``python -m module`` on ``host``; leaving the block kills them.

    ``on_log`` gets the lines of their standard error. If this process is killed, they see EOF on
    their standard input and exit.
    """
    tasks = anyio.create_task_group()
    supervisor = WorkerSupervisor(host, module, timeouts, on_log, tasks)
    try:
        async with tasks:
            tasks.start_soon(supervisor._watch)
            yield supervisor
            tasks.cancel_scope.cancel()
    finally:
        await supervisor._close()
