"""Compares a table that records its commits with a job's store; see :mod:`..output_check`."""

from __future__ import annotations

from abc import abstractmethod
from functools import partial

from laminar.flow.connectors.output_check import OUTPUT_CHECK, CommitId, LastCommit, SharedOutput
from laminar.flow.connectors.sink_context import sink_prefix
from laminar.flow.staging.backlog import Backlog
from laminar.flow.staging.sink import writer_name


class RecordingTable(SharedOutput):
    """A table that records the id of each writer's last commit. Methods block."""

    @abstractmethod
    def recorded(self, writer: str) -> int:
        """That id; 0 if the writer has not committed, or if the table is missing."""

    def last_commit(self, identity: str) -> LastCommit:
        return LastCommit(CommitId(self.recorded(writer_name(identity))))

    def check(self, *, is_remote: bool) -> None:
        """While a job is planned, refuse a table that is ahead of its store, or behind it."""
        if (check := OUTPUT_CHECK.get()) is None:
            return
        identity = check.check_shared(self, is_remote=is_remote)
        if identity is None:
            return
        run = check.run
        backlog = Backlog(run.store, sink_prefix(run.job, check.sink))
        applied, recorded = backlog.applied(), self.recorded(writer_name(identity))
        is_known = recorded in applied.recorded or recorded == backlog.tried_after(applied.id)
        if is_known or backlog.applied() != applied:  # an overlapping run is making progress
            return
        marker = backlog.marker(applied.id, recorded)
        if recorded < applied.id:
            cause = "the table is missing, or an older copy"
            raise check.lacks_rows(self, check.location_of(marker), cause)
        if recorded <= run.history.newest:  # else check_shared has required it
            check.require_consent(self)
        run.writes.append(partial(run.store.create, marker, b""))
