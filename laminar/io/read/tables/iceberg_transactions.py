"""Finds the snapshots of an Iceberg table that were committed in one transaction.

An overwrite may be stored as a snapshot that deletes, followed by one that appends. No snapshot
names its transaction, but each commit writes one metadata file. So a transaction ends at a snapshot
that some metadata file has as the head of a branch.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from pyiceberg.serializers import FromInputFile

from laminar.io.read.tables.versions import Commit


def judged_by_transaction(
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
