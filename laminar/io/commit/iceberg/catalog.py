"""Finds out whether an Iceberg commit that reported a failure was applied."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from pyiceberg.table import CommitTableResponse
from pyiceberg.table.update import AddSnapshotUpdate

from laminar.storage.cloud.retries import with_retries


class VerifyingCatalog:
    """Wraps a catalog, so that a commit fails only if the table does not have it.

    A client that gets no response sends the request again, and is told of a conflict with its own
    first attempt. PyIceberg would then delete the manifests that the table refers to.
    """

    def __init__(self, catalog: Any) -> None:
        self._catalog = catalog

    def __getattr__(self, name: str) -> Any:
        return getattr(self._catalog, name)

    def commit_table(self, table: Any, requirements: Any, updates: Sequence[Any]) -> Any:
        """See ``pyiceberg.catalog.Catalog.commit_table``."""
        try:
            return self._catalog.commit_table(table, requirements, updates)
        except Exception:  # catalogs pass on the errors of their clients
            ours = {
                update.snapshot.snapshot_id
                for update in updates
                if isinstance(update, AddSnapshotUpdate)
            }
            current = with_retries(table.location(), lambda: self._catalog.load_table(table.name()))
            if not with_retries(table.location(), lambda: has_any(current, ours, table.io)):
                raise
        response = {"metadata": current.metadata, "metadata-location": current.metadata_location}
        return CommitTableResponse.model_validate(response)


def has_any(table: Any, snapshots: set[int], io: Any) -> bool:
    """Whether one of these snapshots was committed to ``table``."""
    if any(snapshot.snapshot_id in snapshots for snapshot in table.snapshots()):
        return True
    head = table.current_snapshot()  # a snapshot may have expired already; its manifests stay
    return head is not None and any(
        manifest.added_snapshot_id in snapshots for manifest in head.manifests(io)
    )
