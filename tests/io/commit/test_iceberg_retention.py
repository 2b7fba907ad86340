"""Invariant: no snapshot expires that the retention policy of Iceberg's specification keeps."""

from random import Random
from types import SimpleNamespace

from pyiceberg.table.refs import SnapshotRef
from pyiceberg.table.snapshots import Operation, Snapshot, Summary

from laminar.io.commit.iceberg.retention import MARK, expirable
from tests.seeds import seeds

DAY_MS = 86_400_000
DAYS = 30


@seeds(20, 500)
def test_exactly_the_snapshots_beyond_every_rule_expire(seed):
    """Snapshot N was committed on day N."""
    random, lineages = Random(seed), {1: [1]}
    for day in range(2, DAYS + 1):
        lineages[day] = [day, *lineages[random.randint(max(1, day - 3), day - 1)]]
    snapshots = [
        Snapshot(
            snapshot_id=day,
            parent_snapshot_id=lineage[1] if day > 1 else None,
            timestamp_ms=day * DAY_MS,
            manifest_list="",
            summary=Summary(Operation.APPEND, **MARK),
        )
        for day, lineage in lineages.items()
    ]
    table_count, table_days = random.randint(1, 4), random.choice([None, 1, 9])
    properties = {"history.expire.min-snapshots-to-keep": str(table_count)}
    if table_days:
        properties["history.expire.max-snapshot-age-ms"] = str(table_days * DAY_MS)
    refs = {"tag": SnapshotRef(snapshot_id=random.randint(1, DAYS), snapshot_ref_type="tag")}
    kept = {refs["tag"].snapshot_id, *range(DAYS - (table_days or 5), DAYS + 1)}
    for name in ("main", "audit"):
        head, count, days = (
            random.randint(1, DAYS),
            random.choice([None, 6]),
            random.choice([None, 20]),
        )
        refs[name] = SnapshotRef(
            snapshot_id=head,
            snapshot_ref_type="branch",
            min_snapshots_to_keep=count,
            max_snapshot_age_ms=days and days * DAY_MS,
        )
        kept.update(lineages[head][: count or table_count])
        kept.update(day for day in lineages[head] if days and DAYS - day <= days)
    metadata = SimpleNamespace(snapshots=snapshots, properties=properties, refs=refs)
    expired = {snapshot.snapshot_id for snapshot in expirable(metadata, DAYS * DAY_MS)}
    assert expired == lineages.keys() - kept
