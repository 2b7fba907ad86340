"""Omits the shuffle of an input whose files Laminar has already partitioned by the query's key.

This resembles a bucketed table in Spark. If ``orders`` was written in 64 partitions by
``customer``, the tasks of ``GROUP BY customer`` read those partitions from the files. This module
decides whether that pays off, and ``distribution.in_place`` changes the plan.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Mapping, Sequence
from dataclasses import replace

from laminar.batch.planner.inputs import detect_partitioning
from laminar.batch.request.sizing import PARTITIONS_MAX
from laminar.batch.scheduling.task_sizes import SCAN_TASK_BYTES
from laminar.io.naming import partition_of
from laminar.io.read.plan import estimated_bytes
from laminar.io.read.sources import SourceFile
from laminar.query.distribution.in_place import mark_stored_keys, scanned_key
from laminar.query.inputs.tables import Table, table_of
from laminar.query.job import QueryPlan, SqlJob
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import Exchange, Operator, Plan


def use_stored_partitions(
    job: SqlJob, plan: QueryPlan, files: Mapping[str, Sequence[SourceFile]]
) -> QueryPlan:
    """Use the partitions of the largest suitable input, and of others with the same count.

    ``files`` has the files of each input, by the name of the input.
    """
    if plan.root is None or not _has_partition_files(plan, files):
        return plan

    @functools.cache
    def table_partitions(number: int, key: tuple[str, ...]) -> int | None:
        table = plan.tables[number]
        count = _stored_count(table, key, files[table.name])
        if count is None or not _are_suitable(job, plan, table, count):
            return None
        return count

    def scan_partitions(scan: Operator, key: tuple[str, ...]) -> int | None:
        table = table_of(scan, plan.tables)
        return table_partitions(table.number, key) if table else None

    for scan, key in _shuffled_scans(plan, plan.root):
        if count := scan_partitions(scan, key):
            break
    else:
        return plan

    def has_chosen_count(scan: Operator, key: tuple[str, ...]) -> bool:
        return scan_partitions(scan, key) == count

    root = mark_stored_keys(plan.root, has_chosen_count)
    multiple = min(math.ceil(plan.partitions / count), PARTITIONS_MAX // count)
    return replace(plan, root=root, partitions=multiple * count, stored_partitions=count)


def _has_partition_files(plan: QueryPlan, files: Mapping[str, Sequence[SourceFile]]) -> bool:
    """Whether the first file of any input is named like that of a partition."""
    first_files = (file for table in plan.tables.values() for file in files[table.name][:1])
    return any(partition_of(file.name) is not None for file in first_files)


def _shuffled_scans(plan: QueryPlan, root: Plan) -> list[tuple[Operator, tuple[str, ...]]]:
    """The scans that are shuffled by their own columns, with those columns; the largest first."""
    exchanges = (node for node in ops.walk(root, across=True) if isinstance(node, Exchange))
    keyed_scans = filter(None, map(scanned_key, exchanges))
    return sorted(keyed_scans, key=lambda keyed_scan: -plan.scanned_bytes(keyed_scan[0]))


def _stored_count(table: Table, key: tuple[str, ...], files: Sequence[SourceFile]) -> int | None:
    """The partition count of a table, or None unless it is partitioned as a shuffle by ``key``."""
    if table.time_zone or not set(key) <= set(table.schema.names):
        return None
    stored = detect_partitioning(replace(table.spec, by=key), table.plan, files)
    if stored is None:
        return None
    scheme, count = stored
    return count if scheme == "laminar" else None


def _are_suitable(job: SqlJob, plan: QueryPlan, table: Table, count: int) -> bool:
    """Whether a table's ``count`` partitions fit in memory, and occupy enough of the cores."""
    if count <= 1:
        return False
    if job.partitions and job.partitions % count != 0:
        return False
    scanned_bytes = plan.scanned_bytes_max(plan.root)
    if plan.root is not None and ops.contains(plan.root, Kind.HASH_JOIN, Kind.WINDOW):
        # These operators hold a partition in memory. The largest one counts: unlike a shuffled
        # partition, it is neither split nor swapped.
        partitions = table.partitions().values()
        largest_bytes = max(estimated_bytes(splits, table.plan.layout) for splits in partitions)
        largest_share = largest_bytes / max(1.0, table.size_bytes)
        if scanned_bytes * largest_share > job.memory.build_bytes:
            return False
    usable_cores = min(job.spec.cores, scanned_bytes / SCAN_TASK_BYTES)
    return 2 * count >= usable_cores
