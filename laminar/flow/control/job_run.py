"""One run of a job: validates the job against its stored plan, and supervises it."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial

from laminar.checkpoint.history import read_history
from laminar.checkpoint.log import StoreLog
from laminar.config import JobConfig
from laminar.flow.connectors.sources import START_OVER
from laminar.flow.control.preparation import prepared
from laminar.flow.control.progress_display import LOG_INTERVAL_S, outcome, show
from laminar.flow.control.scheduled_runs import PlannedLog, end_run, has_nothing_to_do
from laminar.flow.control.supervisor import Progress, Supervisor, progress_without_workers
from laminar.flow.stream import Job
from laminar.hosting.host import Host
from laminar.hosting.local import LocalHost
from laminar.hosting.progress_writer import ProgressWriter
from laminar.node.config import NodeConfig
from laminar.storage.store import Store
from laminar.support.error_groups import root_cause
from laminar.support.threads import Caller, run_in_thread


@dataclass(kw_only=True)
class JobRun:
    """The arguments of :func:`laminar.flow.run` that remain once the host is chosen."""

    job: Job
    store: Store
    name: str
    settings: JobConfig
    local_workers: int
    worker_arguments: Sequence[str]
    admin: str | None
    on_progress: Callable[[Progress], None] | None
    on_event: Callable[[str], None] | None
    allow_duplicates: bool
    allow_incomplete: bool

    def __post_init__(self) -> None:
        self._available_now = not self.settings.finishes
        self._terminal = ProgressWriter(sys.stderr, LOG_INTERVAL_S)
        self._caller = Caller()
        self._notify = self._caller.wrap(self.on_event) if self.on_event else self._terminal.event
        self._skipped_run: Progress | None = None

    def run(self, host: Host) -> Progress | None:
        """Run the job on ``host``, unless there is nothing to do."""
        supervisor = self._caller.wait_for(partial(self._begin, host))
        if supervisor is None:
            return self._skipped_run
        return self._run_to_end(lambda: supervisor().run())

    def run_in_turn(self, host: LocalHost, node: NodeConfig) -> Progress | None:
        """Stand by until ``node`` leads, and then run the job on ``host``."""
        from laminar.flow.control.failover import Outcome, run_in_turn

        begin, result = partial(self._begin, host), Outcome(self.store, self.name)
        if result.is_finished():  # a standby would not compare the job with its store
            return self.run(host)
        return self._run_to_end(partial(run_in_turn, node, result, host, begin, self._notify))

    def _begin(self, host: Host) -> Callable[[], Supervisor] | None:
        store, name, notify = self.store, self.name, self._notify
        log = StoreLog(store, name)
        history = read_history(log)
        at = history.checkpoint
        plan = prepared(
            self.job,
            store,
            name,
            resuming=at is not None or history.finished,
            at=at,
            on_note=notify,
            available_now=self._available_now,
            history=history,
            workers=self.local_workers,
            allow_duplicates=self.allow_duplicates,
            allow_incomplete=self.allow_incomplete,
        )
        if history.finished:
            notify(
                f"the job {name!r} has already finished, so nothing was written. To run it again, "
                f"{START_OVER}"
            )
            return None
        if self._available_now and at is not None and has_nothing_to_do(plan, store, name, at):
            notify(f"caught up: nothing is new since checkpoint {at.id}")
            self._skipped_run = progress_without_workers(at)
            return None
        on_progress = self.on_progress and self._caller.wrap(self.on_progress)
        return partial(
            Supervisor,
            name,
            plan,
            store,
            host,
            self.settings,
            admin=self.admin,
            show=on_progress or partial(show, self._terminal),
            report=notify,
            log=PlannedLog(store, name, plan.newest_record) if self._available_now else log,
            worker_arguments=self.worker_arguments,
        )

    def _run_to_end(self, work: Callable[[], Awaitable[Progress | None]]) -> Progress | None:
        try:
            with closing(self._terminal):
                progress = run_in_thread(work, self._caller)
        except BaseExceptionGroup as group:  # the group means nothing to the job's author
            raise root_cause(group).with_traceback(None) from None
        except KeyboardInterrupt as interrupt:  # nor does the traceback of the wait
            raise interrupt.with_traceback(None) from None
        if progress is not None:
            if self._available_now:
                end_run(self.store, self.name, progress.checkpoint)
            self._notify(outcome(progress, "caught up" if self._available_now else "finished"))
        return progress
