"""Implements ``--split-hot-keys``: finds the partitions that a skewed key makes very large.

Normally one worker receives and writes a whole partition, so a hot partition delays the end of the
job. The plan therefore spreads a hot partition over all workers. Each worker writes its own files,
with the partition number in their names, so readers can still locate a key.
"""

from __future__ import annotations

import dataclasses
from typing import Final

import numpy as np

from laminar.batch.planner.skew import hot_share
from laminar.batch.planner.split_reader import SplitReader, evenly_spaced
from laminar.batch.request.sizing import PARTITIONS_MAX
from laminar.batch.request.spec import JobSpec
from laminar.io.read.plan import Plan
from laminar.partition.hash_partitioner import HashPartitioner

SAMPLED_SPLITS: Final = 32
"""Splits to sample, evenly spaced over the input; only the keys of their first batch are read."""


def spread_hot_partitions(spec: JobSpec, plan: Plan) -> Plan:
    """A copy of ``plan`` whose ``layout.spread`` lists the partitions that all workers write.

    The choice is deterministic for an input. Raises :class:`~laminar.errors.InputError`.
    """
    row_counts = _sample_row_counts(spec, plan)
    sampled_rows = row_counts.sum()
    fair_share = 1 / spec.partitions
    # The share of a partition that has one hot key, and its fair share of the other rows.
    hot_partition_share = fair_share + hot_share(spec.partitions) * (1 - fair_share)
    hot_partitions = np.flatnonzero(row_counts > hot_partition_share * sampled_rows).tolist()
    spread_max = (PARTITIONS_MAX - spec.partitions) // spec.workers
    spread = tuple(hot_partitions[:spread_max])

    notes = list(plan.notes)
    for partition in spread:
        share = row_counts[partition] / sampled_rows
        notes.append(
            f"partition {partition} has about {share:.0%} of all rows: "
            "every worker writes a part of it"
        )
    layout = dataclasses.replace(plan.layout, spread=spread)
    return dataclasses.replace(plan, layout=layout, notes=tuple(notes))


def _sample_row_counts(spec: JobSpec, plan: Plan) -> np.ndarray[tuple[int], np.dtype[np.int64]]:
    """Count the rows of each partition in a sample of the input."""
    reader = SplitReader(spec, plan.layout, spec.by)
    partitioner = HashPartitioner(spec.by, ["all"], vnodes=spec.partitions, hash=spec.hash)
    row_counts = np.zeros(spec.partitions, np.int64)
    for _, batch in reader.first_batches(evenly_spaced(plan.splits, SAMPLED_SPLITS)):
        row_counts += np.bincount(partitioner.vnodes(batch), minlength=spec.partitions)
    reader.close()
    return row_counts
