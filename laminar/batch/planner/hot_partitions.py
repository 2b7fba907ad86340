"""Hot partitions: those that a skewed key makes much larger than the others.

One worker receives and writes a whole partition, so a hot one delays the end of the job. It is
therefore spread over all workers. Each writes its own files for it, with the partition number in
their names, so readers can still locate a key.
"""

from __future__ import annotations

import dataclasses
from typing import Final

import numpy as np

from laminar.batch.planner.skew import hot_share
from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.sizing import PARTITIONS_MAX
from laminar.batch.request.spec import JobSpec
from laminar.io.read.plan import Plan
from laminar.partition.hash_partitioner import HashPartitioner

SAMPLED_SPLITS: Final = 32
"""Splits to sample, evenly spaced over the input; only the keys of their first batch are read."""


def with_spread(spec: JobSpec, plan: Plan) -> Plan:
    """Choose the partitions that all workers write.

    The choice is deterministic for an input. Raises :class:`~laminar.errors.InputError`.
    """
    counts = _sampled_rows(spec, plan)
    fair = 1 / spec.partitions
    limit = fair + hot_share(spec.partitions) * (1 - fair)
    hot = np.flatnonzero(counts > limit * counts.sum()).tolist()
    spread = tuple(hot[: (PARTITIONS_MAX - spec.partitions) // spec.workers])
    notes = [
        f"partition {partition} has about {counts[partition] / counts.sum():.0%} of all rows: "
        "every worker writes a part of it"
        for partition in spread
    ]
    layout = dataclasses.replace(plan.layout, spread=spread)
    return dataclasses.replace(plan, layout=layout, notes=(*plan.notes, *notes))


def _sampled_rows(spec: JobSpec, plan: Plan) -> np.ndarray[tuple[int], np.dtype[np.int64]]:
    """Rows of each partition, in a sample."""
    reader = SplitReader(spec, plan.layout, spec.by)
    hashing = HashPartitioner(spec.by, ["all"], vnodes=spec.partitions, hash=spec.hash)
    counts = np.zeros(spec.partitions, np.int64)
    for split in plan.splits[:: -(-len(plan.splits) // SAMPLED_SPLITS) or 1]:
        batch = next(reader.batches(split), None)
        if batch is not None:
            counts += np.bincount(hashing.vnodes(batch), minlength=spec.partitions)
    reader.close()
    return counts
