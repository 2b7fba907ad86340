"""Supervisor of a job on this machine: plans it, coordinates it, and keeps its workers running.

Invariant: no worker outlives the supervisor, and the same call resumes from the last checkpoint.
"""

from __future__ import annotations

import logging
import math
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass
from typing import Final

import anyio

from laminar.admin.statistics import JobStatistics
from laminar.checkpoint.job import Job as CoordinatedJob
from laminar.checkpoint.log import JobLog
from laminar.checkpoint.records import Checkpoint
from laminar.config import GossipConfig, JobConfig, ShuffleConfig
from laminar.errors import LaminarError
from laminar.flow.connectors.sources import AcknowledgingSource
from laminar.flow.control.worker_links import WorkerLinks
from laminar.flow.control.worker_pool import JobWorkers
from laminar.flow.execution_plan import Plan
from laminar.flow.runtime.source_positions import positions_of
from laminar.flow.runtime.worker import Assignment
from laminar.hosting.host import Host
from laminar.hosting.links.network import WorkerNetwork
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from laminar.storage.store import Store

NAME: Final = "supervisor"
SHOW_INTERVAL_S: Final = 0.25
LEAVE_TIMEOUT_S: Final = 2.0
ACKNOWLEDGE_INTERVAL_S: Final = 5.0

SUSPICION_INTERVALS: Final = 3600.0
"""The supervisor sees its workers exit, so gossip need not declare an unresponsive one dead."""


@asynccontextmanager
async def silent_node() -> AsyncIterator[None]:
    """Suppress membership logs; the supervisor reports worker failures more precisely."""
    logger = logging.getLogger("laminar.node")

    def silence(record: logging.LogRecord) -> bool:
        return record.levelno > logging.WARNING

    logger.addFilter(silence)
    try:
        yield
    finally:
        logger.removeFilter(silence)


@dataclass(frozen=True, slots=True)
class Progress(JobStatistics):
    """A snapshot of a job's progress and workers."""

    seconds: float
    """Elapsed time of this run."""
    pids: tuple[int, ...]
    """The process ids of the active workers."""


def progress_without_workers(checkpoint: Checkpoint) -> Progress:
    """The result of a scheduled run that has found nothing to read after ``checkpoint``."""
    return Progress(
        rows_read=0,
        rows_written=0,
        rows_late=0,
        workers=0,
        restarts=0,
        lag_s=None,
        checkpoint=checkpoint.id,
        checkpoint_s=checkpoint.duration_s,
        checkpoint_bytes=checkpoint.bytes,
        checkpoint_at=checkpoint.created_at,
        epochs=0,
        seconds=0.0,
        pids=(),
    )


class Supervisor:
    """One run of a job, until it is finished."""

    def __init__(
        self,
        name: str,
        plan: Plan,
        store: Store,
        host: Host,
        config: JobConfig,
        *,
        admin: str | None,
        show: Callable[[Progress], None],
        report: Callable[[str], None],
        log: JobLog | None = None,
        worker_arguments: Sequence[str] = (),
    ) -> None:
        """``host`` runs the workers. ``show`` is called periodically, ``report`` for each event."""
        self.failure: LaminarError | None = None
        """The error of a job that failed while running, as opposed to during startup."""
        self._name = name
        self._plan = plan
        self._store, self._log = store, log
        self._config = config
        self._show = show
        self._host = host
        self._admin = None if admin == "none" else admin
        self._pool = JobWorkers(host, self._assign, report, worker_arguments)
        # The pool replaces stopped workers, so links wait for one that is only busy.
        self._shuffle = ShuffleConfig(cluster=f"laminar-flow-{name}", busy_timeout_s=math.inf)
        self._gossip = GossipConfig(suspicion_intervals_max=SUSPICION_INTERVALS)
        self._job: CoordinatedJob | None = None
        self._checkpoint: Checkpoint | None = None
        self._checkpoint_bytes = 0
        self._acknowledging = anyio.Lock()
        self._began = time.monotonic()

    async def run(self, leader: Node | None = None) -> Progress:
        """Run the job and return its final progress. ``leader`` has claimed it, with failover.

        Raises :class:`~laminar.errors.JobError` if the job fails.
        """
        async with (
            silent_node(),
            self._host as host,
            Node(self._own_config(host.network)) as node,
            self._dashboard(node, leader),
            anyio.create_task_group() as tasks,
        ):
            self._seeds = (node.local_addr,)
            tasks.start_soon(self._pool.run, WorkerLinks(node))
            members = await self._pool.members()
            self._job = job = CoordinatedJob(
                node,
                self._name,
                members,
                store=self._store,
                coordinator=NAME,
                config=self._config,
                log=self._log,
            )
            tasks.start_soon(self._follow_members, job, members)
            tasks.start_soon(self._show_progress)
            tasks.start_soon(self._keep_acknowledging, job)
            try:
                await job.run(None)
            except LaminarError as error:
                self.failure = error
            with anyio.move_on_after(LEAVE_TIMEOUT_S):
                await self._pool.leave()  # collects their final counts and tracebacks
            if self.failure is not None:
                raise self.failure
            await self._acknowledge(job)
            tasks.cancel_scope.cancel()
        return self._progress()

    def _own_config(self, network: WorkerNetwork) -> NodeConfig:
        shuffle = network.configure(self._shuffle)
        return NodeConfig(NAME, listen=network.listen, shuffle=shuffle, gossip=self._gossip)

    def _dashboard(self, node: Node, leader: Node | None) -> AbstractAsyncContextManager[None]:
        node.jobs[self._name] = self._progress
        if self._admin is None and (leader is None or leader.admin_addr is None):
            return nullcontext()
        from laminar.flow.control.job_dashboard import JobDashboard

        dashboard = JobDashboard(self._name, self._plan, self._pool, self._progress)
        return dashboard.serving(node, self._admin, leader)

    def _assign(self, name: str) -> Assignment:
        """The assignment of the worker ``name``."""
        config = NodeConfig(name, seeds=self._seeds, shuffle=self._shuffle, gossip=self._gossip)
        is_watched = self._pool.on_report is not None
        return Assignment(
            config, NAME, self._name, self._plan, self._store, self._config, is_watched
        )

    async def _follow_members(self, job: CoordinatedJob, members: tuple[str, ...]) -> None:
        """Keep the job's node set equal to the live workers."""
        while True:
            members = await self._pool.members(members)
            job.set_nodes(members)

    async def _keep_acknowledging(self, job: CoordinatedJob) -> None:
        while True:
            await anyio.sleep(ACKNOWLEDGE_INTERVAL_S)
            await self._acknowledge(job)

    async def _acknowledge(self, job: CoordinatedJob) -> None:
        """Give sources the positions of the latest checkpoint."""
        async with self._acknowledging:
            checkpoint = job.checkpoint
            for stage in self._plan.sources:
                if checkpoint is not None and isinstance(stage.source, AcknowledgingSource):
                    positions = positions_of(stage, checkpoint.positions)
                    await anyio.to_thread.run_sync(
                        stage.source.checkpointed, positions, abandon_on_cancel=True
                    )

    async def _show_progress(self) -> None:
        while True:
            self._show(self._progress())
            await anyio.sleep(SHOW_INTERVAL_S)

    def _progress(self) -> Progress:
        """The progress of all workers, including those that have exited."""
        all_workers, membership = self._pool.workers, self._pool.membership
        total = sum((worker.counts for worker in all_workers.values()), Counter())
        members = self._pool.participants()
        watermarks = [member.watermark for member in members if member.watermark is not None]
        if self._job is not None and self._job.checkpoint not in (None, self._checkpoint):
            self._checkpoint = self._job.checkpoint
            self._checkpoint_bytes = self._checkpoint.bytes
        checkpoint = self._checkpoint
        return Progress(
            rows_read=total["read"],
            rows_written=total["written"],
            rows_late=total["late"],
            dead_letters=total["dead_letters"],
            workers=len(members),
            restarts=membership.restarts,
            lag_s=time.time() - min(watermarks) / 1e6 if watermarks else None,
            checkpoint=0 if checkpoint is None else checkpoint.id,
            checkpoint_s=0.0 if checkpoint is None else checkpoint.duration_s,
            checkpoint_bytes=self._checkpoint_bytes,
            checkpoint_at=0.0 if checkpoint is None else checkpoint.created_at,
            epochs=0 if self._job is None else self._job.epochs,
            seconds=time.monotonic() - self._began,
            pids=tuple(worker.process.pid for worker in members),
        )
