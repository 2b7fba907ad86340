"""The commits of an Iceberg table: the ancestors of its current snapshot.

A version is the table's id, and a snapshot's id, sequence number, row count and number of added
files; release 0.4 stored no such number. Once the snapshot has expired, the last three tell whether
a later one descends from it, and whether the rows that were read are unchanged.

An overwrite may be stored as a snapshot that deletes, followed by one that appends. No snapshot
names its transaction, but each commit writes one metadata file. So a transaction ends at a snapshot
that some metadata file has as the head of a branch.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

from pyiceberg.manifest import ManifestEntryStatus
from pyiceberg.serializers import FromInputFile

from laminar.io.naming import natural_key
from laminar.io.read.sources import SourceFile, canonical_name, plain_name, with_access_of
from laminar.io.read.tables.iceberg import IcebergVersion, entries_of, is_data
from laminar.io.read.tables.versions import Commit, HistoryError, Version

_REMOVALS = ("deleted-data-files", "added-delete-files")
_ROLLED_BACK = "it was rolled back to before rows that were read"


class IcebergLog:
    """See :class:`~.versions.TableLog`."""

    def __init__(self, table: str, part: str, until: Version | None) -> None:
        self._name, self._part = table, part and os.path.join(part, "")
        self._opened = IcebergVersion(table)
        self._table = self._opened.table
        self._snapshots = {listed.snapshot_id: listed for listed in self._table.snapshots()}
        self._head = self._table.current_snapshot()
        if until is not None and (until[1] is None or until[1] in self._snapshots):
            self._head = self._snapshots.get(until[1])
        self.latest = self._version(self._head)

    def is_current(self) -> bool:
        """See ``TableLog``. A metadata file never changes."""
        return not self._name.startswith("iceberg:")

    def snapshot(self, version: Version) -> list[SourceFile]:
        self._check(version)
        if version[1] is None:
            return []
        if version[1] not in self._snapshots:
            return self._files(self._surviving(version, self._following(version)[0])[0])
        return self._files(self._entries(self._snapshots[version[1]]))

    def append_orders(self, version: Version) -> dict[str, tuple[int, ...]]:
        snapshot = self._snapshots.get(version[1])
        orders = {}
        for entry in self._entries(snapshot) if snapshot else ():
            adding = self._snapshots.get(entry.snapshot_id)
            if adding and _operation(adding) == "append":
                name = with_access_of(self._name, plain_name(entry.data_file.file_path))
                orders[name] = _order(adding)
        return orders

    def commits(self, after: Version) -> list[Commit]:
        self._check(after)
        commits, snapshots = [], self._following(after)
        for snapshot in snapshots:
            version, order = self._version(snapshot), _order(snapshot)
            if self._is_next(after, snapshot) or self._is_first(after, snapshot):
                commits.append(Commit(version, order, *self._effect(snapshot)))
            else:
                added = self._surviving(after, snapshot)[1]
                commits.append(Commit(version, order, partial(self._files, added)))
            after = version
        return _judged_by_transaction(self._table, snapshots, commits)

    def last_adding(self, names: Collection[str]) -> Version:
        real = set(map(os.path.realpath, names))
        for snapshot in reversed(self._following(self._version(None))) if names else ():
            files = (plain_name(entry.data_file.file_path) for entry in self._own(snapshot))
            if not real.isdisjoint(map(os.path.realpath, files)):
                return self._version(snapshot)
        return self.latest

    def _version(self, snapshot: Any) -> Version:
        table = str(self._table.metadata.table_uuid)
        if snapshot is None:
            return [table, None, 0, 0]
        rows = snapshot.summary and snapshot.summary["total-records"]
        added_files = int((snapshot.summary and snapshot.summary["added-data-files"]) or 0)
        number = snapshot.sequence_number or 0
        return [table, snapshot.snapshot_id, number, rows and int(rows), added_files]

    def _check(self, version: Version) -> None:
        if version[0] != self.latest[0]:
            raise HistoryError("it was replaced by another table")

    def _following(self, version: Version) -> list[Any]:
        """The snapshots after a version that have not expired, oldest first."""
        found, snapshot = [], self._head
        while snapshot is not None and snapshot.snapshot_id != version[1]:
            if version[2] and snapshot.sequence_number <= version[2]:
                raise HistoryError(_ROLLED_BACK)
            found.append(snapshot)
            if version[1] is not None and snapshot.parent_snapshot_id == version[1]:
                return found[::-1]
            parent = self._snapshots.get(snapshot.parent_snapshot_id)
            snapshot = parent or self._before(snapshot, version)
        is_unreached = snapshot is None and version[1] is not None
        if is_unreached and (not found or version[1] in self._snapshots):
            raise HistoryError(_ROLLED_BACK)
        return found[::-1]

    def _before(self, snapshot: Any, version: Version) -> Any:
        """The likely ancestor of a snapshot whose parent has expired; its files confirm that."""
        numbers = range(version[2], snapshot.sequence_number or 0)
        snapshots = self._snapshots.values()
        earlier = (known for known in snapshots if (known.sequence_number or 0) in numbers)
        return max(earlier, key=lambda candidate: candidate.sequence_number, default=None)

    def _is_next(self, version: Version, snapshot: Any) -> bool:
        """Whether ``snapshot`` is a child of ``version``. An expiry may erase the parent's id."""
        if version[1] is not None and snapshot.parent_snapshot_id == version[1]:
            return True
        if snapshot.sequence_number != version[2] + 1:
            return False
        if not _descends_from(version, [*self._entries(snapshot), *self._own(snapshot)]):
            raise HistoryError(_ROLLED_BACK)
        return True

    def _is_first(self, version: Version, snapshot: Any) -> bool:
        """Format 1 has no sequence numbers."""
        summary = snapshot.summary
        is_whole = (
            summary is not None and summary["total-data-files"] == summary["added-data-files"]
        )
        return version[1] is None and is_whole and summary.operation.value == "append"

    def _surviving(self, version: Version, snapshot: Any) -> tuple[list[Any], list[Any]]:
        """The snapshot's entries up to ``version`` and after it, if rows were only appended."""
        old: list[Any] = []
        new: list[Any] = []
        for entry in self._entries(snapshot):
            is_old = version[1] is not None and _sequence_number(entry) <= version[2]
            (old if is_old else new).append(entry)
        rows = sum(entry.data_file.record_count for entry in filter(is_data, old))
        is_append = version[1] is None or (bool(version[2]) and all(map(is_data, new)))
        if not is_append or rows != version[3]:
            raise HistoryError("snapshots that were not read yet have expired")
        if not _descends_from(version, old):
            raise HistoryError(_ROLLED_BACK)
        return old, new

    def _effect(self, snapshot: Any) -> tuple[Any, str]:
        """The ``added`` and ``change`` of a snapshot's :class:`Commit`."""
        operation = _operation(snapshot)
        if operation == "replace":
            return tuple, ""
        change = ""
        if operation != "append" and self._removes_rows(snapshot):
            change = f"snapshot {snapshot.snapshot_id} ({operation})"
        return lambda: self._files(self._own(snapshot)), change

    def _removes_rows(self, snapshot: Any) -> bool:
        summary = snapshot.summary
        if summary and any(int(summary[counter] or 0) for counter in _REMOVALS):
            return True
        added = ManifestEntryStatus.ADDED
        return not all(entry.status == added and is_data(entry) for entry in self._own(snapshot))

    def _entries(self, snapshot: Any) -> list[Any]:
        return entries_of(snapshot.manifests(self._table.io), self._table.io)

    def _own(self, snapshot: Any) -> list[Any]:
        """The files that a snapshot adds or removes."""
        io, own = self._table.io, snapshot.snapshot_id
        manifests = [
            manifest
            for manifest in snapshot.manifests(io)
            if manifest.added_snapshot_id in (own, None)
        ]
        entries = entries_of(manifests, io, with_removed=True)
        return [
            entry
            for entry in entries
            if entry.snapshot_id == own and entry.status != ManifestEntryStatus.EXISTING
        ]

    def _files(self, entries: Iterable[Any]) -> list[SourceFile]:
        files = self._opened.files_of(sorted(entries, key=_entry_order))
        if not self._part:
            return files
        return [file for file in files if canonical_name(file.name).startswith(self._part)]


def _descends_from(version: Version, entries: Iterable[Any]) -> bool:
    """False if ``version`` added files, and none of them is among ``entries``."""
    _, snapshot_id, number, _, *added_files = version
    return not any(added_files) or any(
        entry.snapshot_id == snapshot_id or _sequence_number(entry) == number for entry in entries
    )


def _sequence_number(entry: Any) -> int:
    """The sequence number of the snapshot that added the entry's file."""
    return int(entry.file_sequence_number or entry.sequence_number or 0)


def _operation(snapshot: Any) -> str:
    return str(snapshot.summary.operation.value) if snapshot.summary else "overwrite"


def _order(snapshot: Any) -> tuple[int, ...]:
    return snapshot.sequence_number or 0, snapshot.timestamp_ms


def _entry_order(entry: Any) -> tuple[Any, ...]:
    return entry.sequence_number or 0, natural_key(entry.data_file.file_path)


def _judged_by_transaction(
    table: Any, snapshots: Sequence[Any], commits: Sequence[Commit]
) -> list[Commit]:
    """``commits``, one for each snapshot, in which a change covers its whole transaction."""
    judged, ends = list(commits), _TransactionEnds(table)
    for number, commit in enumerate(commits):
        if not commit.change:
            continue
        for step in (1, -1):
            other = number + step
            while 0 <= other < len(judged) and not judged[other].change:
                is_separate = ends.at(snapshots[min(other, other - step)])
                name = f"snapshot {snapshots[other].snapshot_id}"
                if is_separate is None and step == 1:
                    judged[other] = judged[other]._replace(doubt=_doubt(name, commit.change))
                if is_separate is not False:
                    break
                change = f"{name} of the transaction of {commit.change}"
                judged[other] = judged[other]._replace(change=change)
                other += step
    return judged


def _doubt(appending: str, change: str) -> str:
    return (
        f"{appending} may have been committed together with {change} (the metadata files that "
        "would tell are gone: raise the table's write.metadata.previous-versions-max)"
    )


class _TransactionEnds:
    """Reads the table's metadata files from the newest back, as far as needed."""

    def __init__(self, table: Any) -> None:
        self._versions = _metadata_versions(table)
        self._commit_times = {entry.timestamp_ms for entry in table.metadata.metadata_log}
        self._snapshot_times = Counter(snapshot.timestamp_ms for snapshot in table.snapshots())
        self._heads: set[int] = set()
        self._undecided = {snapshot.snapshot_id for snapshot in table.snapshots()}
        """The snapshots that every file read so far has."""

    def at(self, snapshot: Any) -> bool | None:
        """Whether a transaction ended with ``snapshot``; None if that is no longer known."""
        time_ms = snapshot.timestamp_ms
        if time_ms in self._commit_times and self._snapshot_times[time_ms] == 1:
            return True  # most writers give a metadata file the time of its last snapshot
        while snapshot.snapshot_id not in self._heads:
            if snapshot.snapshot_id not in self._undecided:
                return False
            if (metadata := next(self._versions, None)) is None:
                return None
            self._heads.update(ref.snapshot_id for ref in metadata.refs.values())
            self._undecided &= {known.snapshot_id for known in metadata.snapshots}
        return True


def _metadata_versions(table: Any) -> Iterator[Any]:
    metadata = table.metadata
    yield metadata
    while metadata.metadata_log:
        previous = table.io.new_input(metadata.metadata_log[-1].metadata_file)
        try:
            metadata = FromInputFile.table_metadata(previous)
        except FileNotFoundError:
            return
        yield metadata
