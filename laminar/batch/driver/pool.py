"""Runs one job after another on the same worker processes, and replaces those that are lost.

Two background tasks drive the :class:`~laminar.batch.driver.dispatcher.Dispatcher`: one passes it
the workers' events, and one checks timeouts and starts replacements.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from typing import Final

import anyio

from laminar.batch.__main__ import WORKER_MODULE
from laminar.batch.driver.dispatcher import Dispatcher
from laminar.batch.driver.job import Job, JobRequest
from laminar.batch.driver.members import Members
from laminar.batch.protocol import decode_report
from laminar.batch.request.hosts import TIMEOUTS
from laminar.batch.scheduling.scheduler import CHECK_INTERVAL_S
from laminar.errors import ClosedError
from laminar.hosting.agents.capacity import Patience
from laminar.hosting.cores import WorkerSize
from laminar.hosting.host import Host
from laminar.hosting.supervisor import LATE_WORKERS_WAIT_S, Exited, Message, Unresponsive, supervise
from laminar.io.write.temporary_folder import delete_abandoned
from laminar.support.error_groups import most_relevant

IDLE_INTERVAL_S: Final = 1.0
SHOW_INTERVAL_S: Final = 0.2

STOP_MAX_S: Final = 0.5
"""How long the attempts of a failed job have to stop, before their workers are killed."""

LAST_REPORTS_MAX_S: Final = 2.0


class Pool:
    """The workers of a context or of a single job; :func:`open_pool` creates it."""

    def __init__(
        self, host: Host, size: WorkerSize, modules: Sequence[str], timeout_s: float
    ) -> None:
        self.size = size
        self.failure: BaseException | None = None
        """Why the pool has stopped. Every later job fails with this error."""
        self._host = host
        self._modules = modules
        self._timeout_s = timeout_s
        self._job_numbers = count(1)
        self._job_lock = anyio.Lock()
        self._opened = anyio.Event()
        self._closing = anyio.Event()
        self._changed = anyio.Event()
        self._has_job = anyio.Event()
        self._job: Job | None = None
        self._needs_all_workers = False
        self._last_warning = ""
        self._spill_dirs: set[str] = set()

    @property
    def cores(self) -> int:
        """The threads of all workers, including those that have not arrived yet."""
        return self.workers * self.size.threads

    @property
    def workers(self) -> int:
        """The number of workers that was requested, or else that the cluster has room for."""
        return self._host.workers

    async def start(self, *, needs_all: bool = True) -> None:
        """Start the missing workers, without waiting until they are ready.

        Until a call ``needs_all`` workers, the pool has only its first.
        """
        self._needs_all_workers |= needs_all
        await self._opened.wait()
        if self.failure is not None:
            raise self.failure
        await self._replenish()

    async def wait_ready(self) -> None:
        """Wait until the workers that :meth:`start` has requested can take tasks, or are late."""

        def has_ready_worker_or_none() -> bool:
            return not self._members.by_node or any(member.address for member in self._members)

        await self._wait_until(has_ready_worker_or_none)
        with anyio.move_on_after(LATE_WORKERS_WAIT_S):
            await self._wait_until(self._are_all_ready)

    @asynccontextmanager
    async def job(self, request: JobRequest) -> AsyncIterator[Job]:
        """Wait for earlier jobs, and yield a new one. If the block fails, its tasks are stopped."""
        place = request.settings.store_folder
        async with self._job_lock, AsyncExitStack() as stack:
            await self.start(needs_all=not request.may_be_small)
            dispatcher = self._dispatcher
            members = self._members
            job = Job(
                next(self._job_numbers), request, dispatcher.scheduler, members, dispatcher.dispatch
            )
            dispatcher.begin_job(job)
            self._spill_dirs.update(request.settings.process.spill_dirs)
            self._job = job
            self._has_job.set()
            try:
                if self.failure is not None:
                    raise self.failure
                if self._last_warning.startswith("waiting: "):  # since before this job
                    job.warn(self._last_warning)
                job.show()
                if place is not None:
                    from laminar.batch.driver.shuffle_store import job_folder

                    await stack.enter_async_context(job_folder(place, job.warn))
                yield job
            except BaseException:
                self._end_job()
                job.take_snapshot()
                with anyio.CancelScope(shield=True):
                    await self._stop_attempts()
                raise
            self._end_job()
            if place is not None:  # a second attempt may still be uploading
                await self._stop_attempts()
            if request.wants_totals or place is not None:
                with anyio.move_on_after(LAST_REPORTS_MAX_S):
                    await self._wait_until(
                        lambda: all(member.job != job.number for member in members)
                    )

    async def _replenish(self) -> None:
        await self._members.replenish(self.workers if self._needs_all_workers else 1)

    def _are_all_ready(self) -> bool:
        return all(member.address for member in self._members)

    def _end_job(self) -> None:
        self._job = None
        self._has_job = anyio.Event()
        if self.failure is None:
            self._dispatcher.end_job()

    async def _stop_attempts(self) -> None:
        def have_stopped() -> bool:
            return not any(member.attempts for member in self._members)

        with anyio.move_on_after(STOP_MAX_S):
            await self._wait_until(have_stopped)
        for member in self._members:
            if member.attempts and self.failure is None:
                member.worker.process.kill("was stopped with its job")
        with anyio.move_on_after(LAST_REPORTS_MAX_S):
            await self._wait_until(have_stopped)

    async def _wait_until(self, is_done: Callable[[], bool]) -> None:
        while self.failure is None and not is_done():
            if self._changed.is_set():
                self._changed = anyio.Event()
            await self._changed.wait()

    # -- in the background -------------------------------------------------------------------

    async def _serve(self) -> None:
        failure: BaseException = ClosedError("the workers were stopped")
        try:
            async with (
                self._host,
                supervise(self._host, WORKER_MODULE, TIMEOUTS) as supervisor,
                anyio.create_task_group() as tasks,
            ):
                supervisor.on_warning = self._warn
                self._members = Members(supervisor, tasks, self.size, self._modules)
                self._dispatcher = Dispatcher(self._members, supervisor, self.size.threads)
                tasks.start_soon(self._handle_events)
                tasks.start_soon(self._check_periodically)
                self._opened.set()
                await self._closing.wait()
                self._fail(failure)
                tasks.cancel_scope.cancel()
                with anyio.CancelScope(shield=True):
                    await self._members.stop()
        except Exception as error:  # noqa: BLE001 - raised by the current job and the later ones
            failure = most_relevant(error)
        finally:
            self._fail(failure)
            for place in (None, *self._spill_dirs):
                delete_abandoned(place)  # the folders of killed workers

    def _fail(self, error: BaseException) -> None:
        self.failure = self.failure or error
        if self._job is not None:
            self._job.fail(self.failure)
        self._opened.set()
        self._changed.set()

    def _warn(self, text: str) -> None:
        self._last_warning = text
        if self._job is not None:
            self._job.warn(text)

    async def _handle_events(self) -> None:
        while True:
            member, event = await self._members.next_event()
            if isinstance(event, Message):
                self._dispatcher.receive(member, decode_report(event.line))
            elif isinstance(event, Unresponsive):
                self._dispatcher.worker_stalled(member)
            elif isinstance(event, Exited):
                self._dispatcher.worker_lost(member, event.reason)
                if self._job is not None:
                    self._job.show()
            self._changed.set()

    async def _check_periodically(self) -> None:
        show_at = -math.inf
        shortage_began_at = anyio.current_time()
        while True:
            with anyio.move_on_after(IDLE_INTERVAL_S):
                await self._has_job.wait()
            await anyio.sleep(CHECK_INTERVAL_S)
            now = anyio.current_time()
            for member in self._members:
                if min(member.attempts.values(), default=now) < now:
                    member.worker.process.kill("has not stopped a task of an earlier job")
            self._dispatcher.end_hung_calls()
            self._dispatcher.dispatch()
            if self._job is None or self._dispatcher.scheduler.usable_workers:
                shortage_began_at = now
            if self._are_all_ready():
                self._last_warning = ""
            job = self._job
            if job is None:
                continue
            is_overdue = now - shortage_began_at > self._timeout_s
            if is_overdue and not any(member.is_starting for member in self._members):
                why = self._last_warning.removeprefix("waiting: ") or "no worker is available"
                job.fail(Patience(self._timeout_s).expired(why))
            if now >= show_at:
                show_at = now + SHOW_INTERVAL_S
                job.show()
            await self._replenish()


@asynccontextmanager
async def open_pool(
    host: Host, size: WorkerSize, modules: Sequence[str], timeout_s: float
) -> AsyncIterator[Pool]:
    """Open a pool whose workers start with the first job, and import ``modules``.

    Leaving the block stops them. A job fails once it has had no worker for ``timeout_s``.
    """
    pool = Pool(host, size, modules, timeout_s)
    failure = None
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(pool._serve)
        try:
            yield pool
        except BaseException as error:  # noqa: BLE001 - raised below, outside the group
            failure = error
        pool._closing.set()
    if failure is not None:
        raise failure
