"""Counts the rows that a worker has written to each partition, for the job's progress reports."""

from __future__ import annotations

import math
from typing import Final

import numpy as np

from laminar.arrow.buffer.segments import Numbers
from laminar.batch.summary import packed
from laminar.shuffle.retained.handle import ShuffleOutput

COUNTS_PER_S_MAX: Final = 200_000
"""The rate limit for all workers together, so that more workers do not add to the driver's load."""


class PartitionRows:
    """A row count per partition, which is reported at a limited rate. Not thread-safe."""

    def __init__(self) -> None:
        self._rows: Numbers = np.empty(0, np.int64)
        self._is_reported = True
        self._reported_at = -math.inf

    def add(self, handle: ShuffleOutput) -> None:
        """Count an output. All outputs of a job have the same number of partitions."""
        if not len(self._rows):
            self._rows = np.zeros(handle.partitions, np.int64)
        partitions, rows, _ = handle._partition_stats(None)
        self._rows[partitions] += rows
        self._is_reported = False

    def report(self, now: float, workers: int) -> str:
        """The packed counts; empty if they have not changed, or were reported too recently."""
        interval_s = workers * len(self._rows) / COUNTS_PER_S_MAX
        if self._is_reported or now < self._reported_at + interval_s:
            return ""
        self._is_reported = True
        self._reported_at = now
        partitions = np.flatnonzero(self._rows)
        row_counts = self._rows[partitions]
        return packed(dict(zip(partitions.tolist(), row_counts.tolist(), strict=True)))
