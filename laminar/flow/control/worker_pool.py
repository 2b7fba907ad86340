"""The workers of a streaming job: their assignments, reports and replacement."""

from __future__ import annotations

import json
import pickle
import random
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import anyio
import anyio.to_thread
import cloudpickle
from anyio.abc import TaskGroup

from laminar.errors import ConfigError, WorkerError
from laminar.flow.control.worker_membership import WorkerMembership
from laminar.flow.runtime.worker import EXIT_FAILED, Assignment
from laminar.hosting.host import Host, WorkerProcess
from laminar.hosting.pool import PooledWorker, WorkerPool
from laminar.hosting.remote import RemoteHost
from laminar.hosting.user_modules import pack_modules

FAILURE_NOTICE_S: Final = 3.0
"""A failed worker is replaced unless the whole job fails within this time."""

SILENCE_CHECK_S: Final = 10.0
SILENCE_MAX_S: Final = 300.0
"""A worker without a heartbeat for this long is replaced. A busy worker keeps reporting, unless a
single call holds the GIL throughout."""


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
        say: Callable[[str], None],
    ) -> None:
        """``host`` sets the worker count. ``assign`` returns a worker's assignment by name.

        ``say`` reports events to the user.
        """
        self.membership = WorkerMembership(host.workers, random.Random())
        self.workers: dict[str, Worker] = {}
        self._pool = WorkerPool(host, "laminar.flow")
        # Packed once, so that replacements run the same code even if the files change.
        self._modules = pack_modules() if isinstance(host, RemoteHost) else ""
        self._assign = assign
        self._say = say
        self._running: set[str] = set()
        self._changed = anyio.Event()

    async def run(self) -> None:
        """Start workers whenever any are missing.

        Raises :class:`~laminar.errors.WorkerError` if they fail to start.
        """
        async with self._pool, anyio.create_task_group() as tasks:
            tasks.start_soon(self._pool.watch, SILENCE_CHECK_S, _timeout_s, self._report_silence)
            while True:
                before = self.membership.members
                self._start(tasks)
                if self.membership.members != before:
                    self._change()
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

    def _start(self, tasks: TaskGroup) -> None:
        for name in self.membership.missing(anyio.current_time()):
            tasks.start_soon(self._run_one, name, name=name)

    async def _run_one(self, name: str) -> None:
        """Run one worker and record its exit."""
        body = await anyio.to_thread.run_sync(_pickled, self._assign(name))
        head = json.dumps({"path": sys.path, "modules": self._modules, "size": len(body)}).encode()
        worker = await self._pool.spawn(name)
        child = worker.process
        self.workers[name] = Worker(child)
        self._running.add(name)
        try:
            await child.write(head + b"\n" + body)
            code = await worker.follow(partial(self._heard, name), self._say)
        finally:
            await self._pool.release(worker)
            self._running.discard(name)
        self._change()
        if code == 0:
            return
        if code == EXIT_FAILED:
            await anyio.sleep(FAILURE_NOTICE_S)  # usually it is the job that has failed
        self._say(child.obituary(code))
        if not self.membership.went(name, anyio.current_time()):
            raise WorkerError(f"workers exited during startup: {child.obituary(code)}")
        self._change()

    def _report_silence(self, workers: Sequence[PooledWorker]) -> None:
        for worker in workers:
            if worker.silent_s == 2 * SILENCE_CHECK_S:  # two checks span one whole interval
                self._say(
                    f"{worker.process.name} has been unresponsive for {SILENCE_CHECK_S:.0f} s; "
                    "kill it to have it replaced now"
                )

    def _heard(self, name: str, line: bytes) -> None:
        said = json.loads(line)
        if name in self.membership.starting:
            self.membership.came(name, anyio.current_time())
            self._change()
        worker = self.workers[name]
        worker.watermark, worker.counts = said["watermark"], Counter(said["counts"])

    def _change(self) -> None:
        self._changed.set()
        self._changed = anyio.Event()


def _timeout_s(worker: PooledWorker) -> float | None:
    return SILENCE_MAX_S if worker.ready else None


def _pickled(assignment: object) -> bytes:
    try:
        body: bytes = cloudpickle.dumps(assignment)
    except (TypeError, pickle.PicklingError) as error:
        raise ConfigError(
            f"the job cannot be sent to workers: {error}. Create connections and locks inside "
            "the function that uses them"
        ) from error
    return body
