"""Bounds the metadata of an Iceberg table that a stream commits to.

Each commit adds a snapshot and writes a metadata file that lists all of them, so the metadata would
grow with the square of the commits. Only snapshots of streams are expired, and no data file is
deleted.

Invariant: no snapshot expires that Iceberg's retention policy keeps, by the settings of the table
and of each branch.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any, Final

MARK: Final = {"laminar.stream": "true"}
"""The summary key that marks a snapshot as committed by a stream."""

SNAPSHOTS_KEPT: Final = 100
EXPIRED_AT_ONCE: Final = 50
"""An expiry is a commit of its own, and reads the manifest lists of the other snapshots."""

DEFAULT_AGE_MS: Final = 5 * 86_400_000
"""Iceberg's default for :data:`_AGE`."""

_AGE: Final = "history.expire.max-snapshot-age-ms"
_COUNT: Final = "history.expire.min-snapshots-to-keep"
_DELETES_METADATA: Final = "write.metadata.delete-after-commit.enabled"
_METADATA_KEPT: Final = "write.metadata.previous-versions-max"


def missing_properties(properties: Mapping[str, str]) -> dict[str, str]:
    """The properties to add so that the catalog's client deletes old metadata files."""
    if _DELETES_METADATA in properties or not _may_delete(properties):
        return {}
    return {_DELETES_METADATA: "true", _METADATA_KEPT: properties.get(_METADATA_KEPT, "10")}


def growth_warning(table: Any) -> str | None:
    """A warning if many snapshots of streams stay only because of Iceberg's default age."""
    count = sum(map(_is_of_stream, table.snapshots()))
    if count < SNAPSHOTS_KEPT + EXPIRED_AT_ONCE or _AGE in table.properties:
        return None
    return (
        f"its metadata lists {count:,} snapshots of streams, and each commit rewrites that list. "
        f"Iceberg keeps snapshots for five days: set the table property {_AGE} to a shorter "
        "time, or raise file_age_s to commit less often"
    )


def expire(table: Any) -> None:
    """Expire old snapshots, and delete the manifests that only they have."""
    expired = expirable(table.metadata, time.time() * 1000)
    if len(expired) < EXPIRED_AT_ONCE:
        return
    listed = (manifest for snapshot in expired for manifest in snapshot.manifests(table.io))
    manifests = {manifest.manifest_path: manifest for manifest in listed}
    expired_ids = [snapshot.snapshot_id for snapshot in expired]
    table.maintenance.expire_snapshots().by_ids(expired_ids).commit()
    oldest = min(manifest.sequence_number or 0 for manifest in manifests.values())
    remaining = {snapshot.snapshot_id for snapshot in table.snapshots()}
    for snapshot in table.snapshots():
        # A stream's snapshot has no older manifest that its parent lacks.
        is_covered = _is_of_stream(snapshot) and snapshot.parent_snapshot_id in remaining
        if is_covered or (snapshot.sequence_number or 0) < oldest:
            continue
        for manifest in snapshot.manifests(table.io):
            manifests.pop(manifest.manifest_path, None)
    for path in (*manifests, *(snapshot.manifest_list for snapshot in expired)):
        table.io.delete(path)


def expirable(metadata: Any, now_ms: float) -> list[Any]:
    """The snapshots of streams that the table's policy does not keep."""
    if not _may_delete(metadata.properties):
        return []
    kept = _retained(metadata, now_ms)
    # Maintenance finds the files that a rewrite removed by its parent, the last to list them.
    kept.update(
        snapshot.parent_snapshot_id
        for snapshot in metadata.snapshots
        if not snapshot.summary or snapshot.summary.operation.value != "append"
    )
    return [
        snapshot
        for snapshot in metadata.snapshots
        if _is_of_stream(snapshot) and snapshot.snapshot_id not in kept
    ]


def _retained(metadata: Any, now_ms: float) -> set[int]:
    """The ids of all references, of the recent ancestors of branches, and of young snapshots."""
    age_ms = int(metadata.properties.get(_AGE, DEFAULT_AGE_MS))
    count = int(metadata.properties.get(_COUNT, SNAPSHOTS_KEPT))
    by_id = {snapshot.snapshot_id: snapshot for snapshot in metadata.snapshots}
    kept = {number for number in by_id if by_id[number].timestamp_ms >= now_ms - age_ms}
    for ref in metadata.refs.values():
        kept.add(ref.snapshot_id)
        since_ms = now_ms - (ref.max_snapshot_age_ms or age_ms)
        missing = ref.min_snapshots_to_keep or count
        ancestor = by_id.get(ref.snapshot_id) if ref.snapshot_ref_type == "branch" else None
        while ancestor is not None and (missing > 0 or ancestor.timestamp_ms >= since_ms):
            kept.add(ancestor.snapshot_id)
            ancestor, missing = by_id.get(ancestor.parent_snapshot_id), missing - 1
    return kept


def _is_of_stream(snapshot: Any) -> bool:
    return snapshot.summary is not None and all(snapshot.summary[key] for key in MARK)


def _may_delete(properties: Mapping[str, str]) -> bool:
    return properties.get("gc.enabled", "true").lower() != "false"
