"""Hot partitions: those that have much more rows than others, because of a key that does.

One worker receives and writes all of a partition, and the others wait for it in the end. So a hot
one is shared out to all workers. Each writes files of its own for it, with the partition's number
in their names: whoever looks for a key still knows where.
"""

from __future__ import annotations

import dataclasses
from typing import Final

import numpy as np

from laminar.io.read.plan import Plan
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.repartition.planner.split_reader import SplitReader
from laminar.repartition.skew import hot_share
from laminar.repartition.spec import PARTITIONS_MAX, JobSpec

SAMPLED_SPLITS: Final = 32
"""Of so many splits, all over the input, the first rows are looked at, and only their keys."""


def with_spread(spec: JobSpec, plan: Plan) -> Plan:
    """Choose the partitions that all workers write.

    The same input always gives the same ones. Raises :class:`~laminar.errors.InputError`.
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
