"""Bounds the metadata of an Iceberg table that a stream commits to.

Each commit adds a snapshot and writes a metadata file that lists all of them, so the metadata would
grow with the square of the commits. Only snapshots of streams are expired, and no data file is
deleted. The table's own properties take precedence.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any, Final

MARK: Final = {"laminar.stream": "true"}
"""In the summary of a snapshot that a stream has committed."""

SNAPSHOTS_KEPT: Final = 100
EXPIRED_AT_ONCE: Final = 50
"""An expiry is a commit of its own, and reads the manifest lists of the other snapshots."""

_DELETES_METADATA: Final = "write.metadata.delete-after-commit.enabled"
_METADATA_KEPT: Final = "write.metadata.previous-versions-max"


def missing_properties(properties: Mapping[str, str]) -> dict[str, str]:
    """Those that make the catalog's client delete old metadata files."""
    if _DELETES_METADATA in properties or not _may_delete(properties):
        return {}
    return {_DELETES_METADATA: "true", _METADATA_KEPT: properties.get(_METADATA_KEPT, "10")}


def expire(table: Any) -> None:
    """Expire old snapshots, and delete the manifests that only they have."""
    expired = _expirable(table)
    if len(expired) < EXPIRED_AT_ONCE:
        return
    manifests = {
        it.manifest_path: it for snapshot in expired for it in snapshot.manifests(table.io)
    }
    table.maintenance.expire_snapshots().by_ids([it.snapshot_id for it in expired]).commit()
    oldest = min(it.sequence_number or 0 for it in manifests.values())
    for snapshot in (it for it in table.snapshots() if (it.sequence_number or 0) >= oldest):
        for manifest in snapshot.manifests(table.io):
            manifests.pop(manifest.manifest_path, None)
    for path in (*manifests, *(it.manifest_list for it in expired)):
        table.io.delete(path)


def _expirable(table: Any) -> list[Any]:
    properties = table.properties
    snapshots = sorted(table.snapshots(), key=lambda it: it.timestamp_ms)
    count = int(properties.get("history.expire.min-snapshots-to-keep", SNAPSHOTS_KEPT))
    until_ms = time.time() * 1000 - int(properties.get("history.expire.max-snapshot-age-ms", 0))
    # Maintenance finds the files that a rewrite removed by its parent, the last to list them.
    kept = {
        it.parent_snapshot_id
        for it in snapshots
        if not it.summary or it.summary.operation.value != "append"
    }
    kept.update(ref.snapshot_id for ref in table.refs().values())
    return [
        snapshot
        for snapshot in (snapshots[: -max(1, count)] if _may_delete(properties) else ())
        if snapshot.summary and all(snapshot.summary[key] for key in MARK)
        if snapshot.timestamp_ms <= until_ms and snapshot.snapshot_id not in kept
    ]


def _may_delete(properties: Mapping[str, str]) -> bool:
    return properties.get("gc.enabled", "true").lower() != "false"
