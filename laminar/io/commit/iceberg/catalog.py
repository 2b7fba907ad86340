"""Retries the requests to an Iceberg catalog, and finds out whether a failed commit was applied."""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from functools import partial
from typing import Any

from pyiceberg.exceptions import CommitFailedException
from pyiceberg.table import CommitTableResponse
from pyiceberg.table.update import AddSnapshotUpdate, RemoveSnapshotsUpdate

from laminar.storage.cloud.clients import open_catalog
from laminar.storage.cloud.retries import with_catalog_retries, with_retries
from laminar.support.forks import unless_forked


class UndecidedConflictError(Exception):
    """A repeated commit has met a conflict, which may be its own first request, still in progress.

    For a ``CommitFailedException``, PyIceberg would delete the manifests of that request.
    """


class VerifyingCatalog:
    """Wraps a catalog, so that a commit fails only if the table does not have it.

    Invariant: a commit is applied at most once, however often it is sent, because each request
    requires the same parent snapshot.

    A client that gets no response sends the request again, and is told of a conflict with its own
    first attempt. PyIceberg would then delete the manifests that the table refers to.
    """

    def __init__(self, name: str) -> None:
        self._retried = partial(with_catalog_retries, name)
        self._catalog = self._retried(lambda: open_catalog(name))
        # A table has no owner that closes it, and a fork shares the connections of an SQL catalog.
        weakref.finalize(self, unless_forked(self._catalog.close))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._catalog, name)

    def load_table(self, identifier: Any) -> Any:
        """See ``pyiceberg.catalog.Catalog.load_table``."""
        return self._retried(lambda: self._catalog.load_table(identifier))

    def commit_table(self, table: Any, requirements: Any, updates: Sequence[Any]) -> Any:
        """See ``pyiceberg.catalog.Catalog.commit_table``."""
        sent = 0

        def attempt() -> Any:
            nonlocal sent
            if sent and (response := self._response_if_applied(table, updates)):
                return response
            sent += 1
            return self._catalog.commit_table(table, requirements, updates)

        try:
            return self._retried(attempt)
        except Exception as error:  # catalogs pass on the errors of their clients
            # Snapshots that another writer has expired are for that writer to clean up.
            additions = [update for update in updates if isinstance(update, AddSnapshotUpdate)]
            applied = partial(self._response_if_applied, table, additions)
            if response := with_retries(table.location(), lambda: self._retried(applied)):
                return response
            if sent > 1 and isinstance(error, CommitFailedException):
                raise UndecidedConflictError(str(error)) from error
            raise

    def _response_if_applied(self, table: Any, updates: Sequence[Any]) -> Any:
        added: set[int] = set()
        removed: set[int] = set()
        for update in updates:
            if isinstance(update, AddSnapshotUpdate):
                added.add(update.snapshot.snapshot_id)
            elif isinstance(update, RemoveSnapshotsUpdate):
                removed.update(update.snapshot_ids)
        current = self._catalog.load_table(table.name())
        if removed:
            is_applied = current.metadata.table_uuid == table.metadata.table_uuid and not any(
                snapshot.snapshot_id in removed for snapshot in current.snapshots()
            )
        else:
            is_applied = with_retries(table.location(), lambda: has_any(current, added, table.io))
        response = {"metadata": current.metadata, "metadata-location": current.metadata_location}
        return CommitTableResponse.model_validate(response) if is_applied else None


def has_any(table: Any, snapshots: set[int], io: Any) -> bool:
    """Whether one of these snapshots was committed to ``table``."""
    if any(snapshot.snapshot_id in snapshots for snapshot in table.snapshots()):
        return True
    head = table.current_snapshot()  # a snapshot may have expired already; its manifests stay
    return head is not None and any(
        manifest.added_snapshot_id in snapshots for manifest in head.manifests(io)
    )
