"""Worker pool: spawns the processes of a job, kills unresponsive ones, and leaves none behind.

Whether and how a lost worker is replaced is the job's decision.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Self

import anyio

from laminar.hosting.host import Host, WorkerProcess


class PooledWorker:
    """A worker process and its liveness."""

    def __init__(self, process: WorkerProcess) -> None:
        self.process = process
        self.ready = False
        """Whether it has sent its first message."""
        self.ended = False
        self.silent_s = 0.0
        """Time since its last message, as the watchdog counts it."""

    async def follow(
        self, on_message: Callable[[bytes], None], on_log: Callable[[str], None] | None = None
    ) -> int:
        """Forward its lines of standard output and error until it exits; returns the exit code."""

        def received(line: bytes) -> None:
            self.ready, self.silent_s = True, 0.0
            on_message(line)

        try:
            return await self.process.follow(received, on_log)
        finally:
            self.ended = True


class WorkerPool:
    """The processes that run ``python -m module`` on ``host``; leaving the block kills them."""

    def __init__(self, host: Host, module: str) -> None:
        self._host = host
        self._module = module
        self._workers: list[PooledWorker] = []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for worker in self._workers:
            worker.process.kill()
        while self._workers:
            await self.release(self._workers[0])

    async def spawn(self, name: str, arguments: Sequence[str] = ()) -> PooledWorker:
        """Start a worker. Raises :class:`~laminar.errors.WorkerError`."""
        worker = PooledWorker(await self._host.start(name, self._module, arguments))
        self._workers.append(worker)
        return worker

    async def release(self, worker: PooledWorker) -> None:
        """Kill ``worker`` if it still runs, and free its resources."""
        self._workers.remove(worker)
        await worker.process.aclose()

    async def watch(
        self,
        interval_s: float,
        timeout_s: Callable[[PooledWorker], float | None],
        on_check: Callable[[Sequence[PooledWorker]], None],
    ) -> None:
        """Kill each worker that sends nothing for its ``timeout_s``; None suspends the timeout.

        ``on_check`` gets the watched workers after every interval. Time is counted in checks, so
        a job that was itself suspended does not blame its workers.
        """
        while True:
            await anyio.sleep(interval_s)
            watched = []
            for worker in self._workers:
                # A worker without a pid is still waiting for a machine.
                if worker.ended or not worker.process.pid or (limit := timeout_s(worker)) is None:
                    continue
                watched.append(worker)
                worker.silent_s += interval_s
                if worker.silent_s >= limit:
                    worker.process.kill(
                        f"has been unresponsive for {worker.silent_s:.0f} s: it is suspended or "
                        "hung, or its machine is overloaded"
                    )
            on_check(watched)
