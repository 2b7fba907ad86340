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
)
from laminar.flow.connectors.parquet_sink import ParquetFolder
from laminar.io.commit.tables import Table, table_errors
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


def registrations_in(table: StagedFolder) -> list[Registration]:
    """The registrations in a table's folder."""
    return Registration.among(table.names(REGISTRATIONS))


def register_in(table: StagedFolder, added: Registration, removed: Sequence[Registration]) -> None:
    """Change the registrations in a table's folder."""
    table.replace(f"{REGISTRATIONS}/{added}", b"")
    table.delete(f"{REGISTRATIONS}/{registration}" for registration in removed)


class TableCheck:
    """A :class:`.SharedOutput`. ``store_of`` opens the staging folder of an identity."""

    def __init__(
        self,
        sink: ParquetFolder,
        table: Table,
        store_of: Callable[[str], SegmentStore],
        check: OutputCheck,
    ) -> None:
        self._sink, self._table, self._store_of, self._check = sink, table, store_of, check
        self._files = StagedFolder(sink.path)
        self._marks = cache(lambda identity: read_marks(store_of(identity)))

    def __str__(self) -> str:
        return str(self._sink)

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

    def has_rows(self) -> bool:
        """See :class:`.SharedOutput`."""
        return bool(self._call(self._table.live_files))

    def registrations(self) -> list[Registration]:
        """See :class:`.SharedOutput`."""
        return registrations_in(self._files)

    def register(self, added: Registration, removed: Sequence[Registration]) -> None:
        """See :class:`.SharedOutput`."""
        with self._sink.errors():
            register_in(self._files, added, removed)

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

    def _call(self, read: Callable[[], T]) -> T:
        with table_errors(self._sink.writing):
            return with_retries(self._sink.path, read)
