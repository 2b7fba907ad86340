"""Compares a Delta or Iceberg table with a job's store; see :mod:`.output_check`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Final, TypeVar

import pyarrow as pa

from laminar.flow.connectors.marks import RECOVERED, lacks_rows, last_marked, read_marks
from laminar.flow.connectors.output_check import (
    CommitId,
    LastCommit,
    OutputCheck,
    Receipt,
    Registration,
    SharedOutput,
)
from laminar.flow.connectors.parquet_sink import ParquetFolder
from laminar.io.commit.tables import Table, table_errors
from laminar.io.location import display_name, location
from laminar.io.read.tables.delta_transactions import transaction_versions
from laminar.io.write.segments import SegmentStore
from laminar.io.write.staged_folder import StagedFolder
from laminar.storage.cloud.retries import with_retries

T = TypeVar("T")

REGISTRATIONS: Final = "_laminar_jobs"
"""A folder of empty files. A Delta table cannot list its transaction identifiers."""

_NUMBER_BITS: Final = 36


def slot_name(identity: str, worker: int) -> str:
    """The name under which a table records the progress of one worker of a sink."""
    return f"laminar.{identity}.{worker}"


def table_version(commit: CommitId) -> int:
    """A commit as the one increasing number that a table records."""
    return commit.epoch << _NUMBER_BITS | commit.number


class TableOutput(SharedOutput):
    """A Delta or Iceberg table whose files are in the folder ``path``."""

    def __init__(self, table: Table, path: str) -> None:
        self._table, self._path, self._files = table, path, StagedFolder(path)

    def __str__(self) -> str:
        return display_name(location(self._path))

    def has_rows(self) -> bool:
        return bool(self._call(self._table.live_files))

    def registrations(self) -> list[Registration]:
        return Registration.among(self._files.names(REGISTRATIONS))

    def register(self, added: Registration, removed: Sequence[Registration]) -> None:
        with table_errors(self._table.writing):
            self._files.replace(f"{REGISTRATIONS}/{added}", b"")
            self._files.delete(f"{REGISTRATIONS}/{registration}" for registration in removed)

    def _call(self, read: Callable[[], T]) -> T:
        with table_errors(self._table.writing):
            return with_retries(self._path, read)


class TableCheck(TableOutput):
    """The table of an appending sink. ``store_of`` opens the staging folder of an identity."""

    def __init__(
        self,
        sink: ParquetFolder,
        table: Table,
        store_of: Callable[[str], SegmentStore],
        check: OutputCheck,
    ) -> None:
        super().__init__(table, sink.path)
        self._sink, self._store_of, self._check = sink, store_of, check
        self._marks = cache(lambda identity: read_marks(store_of(identity)))

    def run(self) -> None:
        """Raises :class:`~laminar.errors.OutputError` if the table is ahead or behind."""
        identity = self._check.check_shared(self, is_remote=not self._files.is_local)
        expected = self._check.expected(self._sink)
        if identity is None or expected is None:
            return
        marks = self._marks(identity)
        accepted = last_marked(mark for mark in marks if mark.accepts_loss).id
        exists = bool(self._table.schema_for(pa.schema([])))
        if accepted >= expected.commit or (exists and self._has_all_parts(expected)):
            return
        recorded = self._last_recorded(identity, suffixes=("", RECOVERED))
        if recorded <= expected.commit:  # else an earlier run has passed this check, and committed
            raise lacks_rows(self, self._store_of(identity), self._check)

    def last_commit(self, identity: str) -> LastCommit:
        """See :class:`.SharedOutput`. A mark precedes each commit, and costs less to find."""
        if marks := self._marks(identity):
            return last_marked(marks)
        # Earlier releases deleted marks, and so may the removal of orphan files.
        return LastCommit(self._last_recorded(identity))

    def _has_all_parts(self, expected: Receipt) -> bool:
        slots, known = expected.writers, {}
        if self._sink.kind == "delta" and len(slots) > 1:
            version = int(self._table.state.rpartition(" ")[2])
            known = self._call(partial(transaction_versions, self._sink.path, version, slots))
        unsure = (slot for slot in slots if known.get(slot, 0) < table_version(expected.commit))
        return all(self._recorded(slot) >= expected.commit for slot in unsure)

    def _last_recorded(self, identity: str, suffixes: Sequence[str] = ("",)) -> CommitId:
        run = self._check.run
        nodes = run.history.checkpoint.nodes if run.history.checkpoint else ()
        workers = max(run.workers, len(nodes), len(self._check.receipts()))
        slots = (slot_name(identity, worker) for worker in range(workers))
        return max(self._recorded(slot + suffix) for slot in slots for suffix in suffixes)

    def _recorded(self, slot: str) -> CommitId:
        version = self._call(partial(self._table.committed_version, slot))
        return CommitId(*divmod(version, 1 << _NUMBER_BITS))
