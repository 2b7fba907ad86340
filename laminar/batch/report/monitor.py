"""``Monitor``: follows the jobs of one call for its callback, its dashboard and its report."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING, Final, Self

from laminar.batch.events import events_log
from laminar.batch.request.options import ReportOptions
from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import OnProgress, Snapshot, Summary
from laminar.errors import ConfigError, LaminarError
from laminar.support.redaction import secret_values

if TYPE_CHECKING:  # a job without a page imports none of its code
    from laminar.admin.overview import Overview, Recorder
    from laminar.batch.report.server import DashboardServer

HISTORY_INTERVAL_S: Final = 1.0
NO_JOB: Final = Snapshot("planning", 0.0, None, 0, 0, (), (), ())


class _CallbackError(Exception):
    """Ends the job in place of the callback's error, which an event loop might act on."""


class Monitor:
    """A context manager around the call. ``title`` is the query, or the function's name."""

    def __init__(
        self,
        title: str,
        options: ReportOptions,
        on_progress: OnProgress | None = None,
        server: DashboardServer | None = None,
    ) -> None:
        self.title, self.snapshot = title, NO_JOB
        self.on_progress = on_progress and self._relaying(on_progress)
        self.is_watched = options.report is not None
        """Whether anyone sees the figures that take extra work."""
        self.outcome = self.error = ""
        self.spec: JobSpec | None = None
        self.planning_s = 0.0
        self.notes: list[str] = []
        """On the earlier jobs of the call, and from the summary."""
        self._options, self._server = options, server
        self._report = Path(options.report).absolute() if options.report else None
        self._started, self._sampled_at = time.perf_counter(), 0.0
        self._recorder: Recorder | None = None
        self._raised: BaseException | None = None
        self._kept, self._lock = ExitStack(), Lock()

    def __enter__(self) -> Self:
        if self._report is not None:
            _check_writable(self._report)
        self.serve(self._options.dashboard)
        return self

    def serve(self, listen: bool | str | None) -> None:
        """Show the call on the context's dashboard, or else on a new one if ``listen`` says so."""
        if listen and self._server is None:
            from laminar.batch.report.server import DashboardServer

            self._server = self._kept.enter_context(DashboardServer(listen, self.overview))
        if self._server is not None:
            self._server.overview, self.is_watched = self.overview, True

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._end(self._raised or error)
        with self._kept:
            is_agent_pod = isinstance(error, SystemExit) and self.spec is None
            if not is_agent_pod:
                self._write_report()
        if self._raised is not None:
            context = self._raised.__context__
            try:
                raise self._raised
            finally:
                self._raised.__context__ = context

    def begin(self, spec: JobSpec) -> None:
        """A job of the call is planned, and starts now."""
        if (report := self._report) and report.resolve().is_relative_to(Path(spec.out).resolve()):
            self._report = None
            raise ConfigError(f"readers would take the report {report} for data: put it beside out")
        if self.is_watched and self.snapshot is not NO_JOB:
            self.notes.append(f"An earlier job of this call: {self.overview().limit}")
            self._started += self.planning_s + self.snapshot.seconds
        with self._lock:
            self.spec, self.snapshot, self._recorder, self._sampled_at = spec, NO_JOB, None, 0.0
            self.planning_s = time.perf_counter() - self._started

    def record(self, snapshot: Snapshot) -> None:
        """Take the job's latest state."""
        self.snapshot = snapshot
        if self.is_watched and snapshot.seconds >= self._sampled_at:
            self._sampled_at = snapshot.seconds + HISTORY_INTERVAL_S
            self._overview(replace(snapshot, timeline=()))  # only for the history of rates

    def finished(self, summary: Summary) -> Summary:
        """Take the notes of a job that has succeeded."""
        self.notes += summary.notes
        self.snapshot = replace(self.snapshot, seconds=summary.seconds)
        return summary

    def _end(self, error: BaseException | None) -> None:
        """Record how the call has ended."""
        if self.snapshot is NO_JOB:
            self.planning_s = time.perf_counter() - self._started
        if isinstance(error, Exception):
            kind = "" if isinstance(error, LaminarError) else f"{type(error).__name__}: "
            self.error, self.outcome = f"{kind}{error}", "failed"
        else:
            self.outcome = "interrupted" if error else "finished"

    def overview(self) -> Overview:
        """What the page shows now. Thread-safe."""
        return self._overview(self.snapshot)

    def analysis(self) -> str:
        """The text of ``EXPLAIN ANALYZE``."""
        from laminar.batch.report.analysis import analysis

        return analysis(self.overview())

    def _write_report(self) -> None:
        """A report that cannot be written must not change the outcome of the call."""
        if self._report is not None:
            from laminar.admin.page import saved_page

            try:
                self._report.write_text(saved_page(self.overview()), "utf-8")
            except OSError as error:
                events_log.error("cannot write the report %s: %s", self._report, error.strerror)

    def _overview(self, snapshot: Snapshot) -> Overview:
        from laminar.admin.overview import Recorder
        from laminar.batch.report.activity import CallState, run_activity

        with self._lock:
            self._recorder = self._recorder or Recorder()
            call = CallState(
                self.title,
                self.outcome,
                self.error,
                self.planning_s,
                tuple(self.notes),
                secret_values(os.environ),
            )
            return self._recorder.add(run_activity(self.spec, snapshot, call))

    def _relaying(self, callback: OnProgress) -> Callable[[Snapshot], None]:
        def relay(snapshot: Snapshot) -> None:
            if self._raised is None:
                try:
                    return callback(snapshot)
                except BaseException as error:  # noqa: BLE001 - raised by __exit__
                    self._raised = error
            raise _CallbackError

        return relay


def _check_writable(report: Path) -> None:
    """Before the job rather than after it."""
    if report.is_dir() or not os.access(report if report.exists() else report.parent, os.W_OK):
        raise ConfigError(f"cannot write the report {report}: name a file in a writable folder")
