"""``Monitor``: follows one call of the user for its progress callback, dashboard and report.

A call, such as ``laminar.sql``, can run several jobs in turn::

    with Monitor(title, options) as monitor:
        monitor.begin(spec)         # for each job, once it is planned
        monitor.record(snapshot)    # periodically
        monitor.finished(summary)

Leaving the block writes the report, also after a failure.
"""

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
from laminar.support.paths import user_path

if TYPE_CHECKING:  # a job without a page imports none of its code
    from laminar.admin.overview import Overview, Recorder
    from laminar.batch.report.server import DashboardServer

HISTORY_INTERVAL_S: Final = 1.0
NO_JOB: Final = Snapshot("planning", 0.0, None, 0, 0, (), (), ())
"""The placeholder until a job has recorded its first snapshot."""


class _CallbackError(Exception):
    """Ends the job in place of the callback's error, which an event loop might act on."""


class Monitor:
    """Keeps the latest state of a call, as a context manager around that call.

    ``title`` is the query or the function's name. ``server`` is the dashboard of the call's
    ``Context``, if that has one.
    """

    def __init__(
        self,
        title: str,
        options: ReportOptions,
        on_progress: OnProgress | None = None,
        server: DashboardServer | None = None,
    ) -> None:
        self.title = title
        self.snapshot = NO_JOB
        self.on_progress = on_progress and self._guard_callback(on_progress)
        self.is_watched = options.report is not None
        """Whether a report or a dashboard needs the figures that take extra work to collect."""
        self.outcome = ""
        self.error = ""
        self.spec: JobSpec | None = None
        self.planning_s = 0.0
        self.notes: list[str] = []
        """Notes on the earlier jobs of the call, and the notes of the summary."""
        self._options = options
        self._server = server
        self._report_path = Path(user_path(options.report)) if options.report else None
        self._planning_started = time.perf_counter()
        self._recorder: Recorder | None = None
        self._next_sample_s = 0.0
        """The time in the job at which the history of rates gets its next point."""
        self._callback_error: BaseException | None = None
        self._exit_stack = ExitStack()
        self._lock = Lock()

    def __enter__(self) -> Self:
        if self._report_path is not None:
            _check_writable(self._report_path)
        self.serve(self._options.dashboard)
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._record_outcome(self._callback_error or error)
        with self._exit_stack:
            is_agent_pod = isinstance(error, SystemExit) and self.spec is None
            if not is_agent_pod:
                self._write_report()
        if self._callback_error is not None:
            # Raising here would chain the user's error to the _CallbackError that stood in for it.
            original_context = self._callback_error.__context__
            try:
                raise self._callback_error
            finally:
                self._callback_error.__context__ = original_context

    def serve(self, listen: bool | str | None) -> None:
        """Show the call on the context's dashboard, or else on a new one if ``listen`` is set."""
        if listen and self._server is None:
            from laminar.batch.report.server import DashboardServer

            self._server = self._exit_stack.enter_context(DashboardServer(listen, self.overview))
        if self._server is not None:
            self._server.overview = self.overview
            self.is_watched = True

    def begin(self, spec: JobSpec) -> None:
        """Start following a job that has just been planned.

        Raises :class:`~laminar.errors.ConfigError` if the report would lie inside the output.
        """
        report = self._report_path
        if report is not None and report.resolve().is_relative_to(Path(spec.out).resolve()):
            self._report_path = None
            raise ConfigError(f"readers would take the report {report} for data: put it beside out")
        if self.is_watched and self.snapshot is not NO_JOB:
            self.notes.append(f"An earlier job of this call: {self.overview().limit}")
            self._planning_started += self.planning_s + self.snapshot.seconds
        with self._lock:
            self.spec = spec
            self.snapshot = NO_JOB
            self._recorder = None
            self._next_sample_s = 0.0
            self.planning_s = time.perf_counter() - self._planning_started

    def record(self, snapshot: Snapshot) -> None:
        """Store the job's latest snapshot."""
        self.snapshot = snapshot
        if self.is_watched and snapshot.seconds >= self._next_sample_s:
            self._next_sample_s = snapshot.seconds + HISTORY_INTERVAL_S
            self._update_overview(replace(snapshot, timeline=()))  # only for the history of rates

    def finished(self, summary: Summary) -> Summary:
        """Store the notes and the final duration of a successful job, and return ``summary``."""
        self.notes += summary.notes
        self.snapshot = replace(self.snapshot, seconds=summary.seconds)
        return summary

    def overview(self) -> Overview:
        """The current content of the dashboard or the report. Thread-safe."""
        return self._update_overview(self.snapshot)

    def analysis(self) -> str:
        """The text of ``EXPLAIN ANALYZE``."""
        from laminar.batch.report.analysis import format_analysis

        return format_analysis(self.overview())

    def _record_outcome(self, error: BaseException | None) -> None:
        if self.snapshot is NO_JOB:
            self.planning_s = time.perf_counter() - self._planning_started
        if isinstance(error, Exception):
            prefix = "" if isinstance(error, LaminarError) else f"{type(error).__name__}: "
            self.error = f"{prefix}{error}"
            self.outcome = "failed"
        elif error:
            self.outcome = "interrupted"
        else:
            self.outcome = "finished"

    def _write_report(self) -> None:
        """Save the report. A failure is only logged, as it must not change the call's outcome."""
        if self._report_path is None:
            return
        from laminar.admin.page import saved_page

        try:
            self._report_path.write_text(saved_page(self.overview()), "utf-8")
        except OSError as error:
            events_log.error("cannot write the report %s: %s", self._report_path, error.strerror)

    def _update_overview(self, snapshot: Snapshot) -> Overview:
        """Add ``snapshot`` to the job's history, and return the resulting overview."""
        from laminar.admin.overview import Recorder
        from laminar.batch.report.activity import CallState, run_activity
        from laminar.support.secret_masking import secret_values

        with self._lock:
            if self._recorder is None:
                self._recorder = Recorder()
            call = CallState(
                self.title,
                self.outcome,
                self.error,
                self.planning_s,
                tuple(self.notes),
                secret_values(os.environ),
            )
            return self._recorder.add(run_activity(self.spec, snapshot, call))

    def _guard_callback(self, callback: OnProgress) -> Callable[[Snapshot], None]:
        """Wrap ``callback`` so that its error is saved, and ``_CallbackError`` ends the job."""

        def guarded_callback(snapshot: Snapshot) -> None:
            if self._callback_error is None:
                try:
                    return callback(snapshot)
                except BaseException as error:  # noqa: BLE001 - raised by __exit__
                    self._callback_error = error
            raise _CallbackError

        return guarded_callback


def _check_writable(report: Path) -> None:
    """Refuse a report that cannot be written before the job runs, rather than after it."""
    file_or_folder = report if report.exists() else report.parent
    if report.is_dir() or not os.access(file_or_folder, os.W_OK):
        raise ConfigError(f"cannot write the report {report}: name a file in a writable folder")
