"""The merge task, which combines many small outputs of a large stage into one.

The task reads a *band* of partition ranges from the outputs of a *bundle* of tasks, and sorts the
rows by partition. :mod:`laminar.batch.exchange.merge_plan` has a diagram.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from laminar.arrow.buffer.merging import bounded
from laminar.arrow.buffer.segments import Step
from laminar.arrow.concatenation import Concatenator
from laminar.arrow.row_sizes import bounded_spans
from laminar.batch.exchange.merge_plan import Ranging
from laminar.batch.exchange.shares import Portion
from laminar.batch.protocol import Output
from laminar.batch.scheduling.stages import Input
from laminar.batch.worker.attempt import Attempt
from laminar.partition.numbered_partitioner import numbers_of
from laminar.shuffle.retained.handle import ShuffleOutput


@dataclass(frozen=True, slots=True)
class MergeWork:
    """The :class:`~laminar.batch.worker.attempt.Work` of merge tasks."""

    ranging: Ranging
    window_bytes: int
    """The size of the rows that are sorted in memory at once."""

    def run(self, attempt: Attempt, argument: tuple[Input, range]) -> Output:
        """Merge one band of one bundle."""
        bundle, band = argument
        portion = Portion(bundle, band)
        inputs = attempt.inputs[portion]
        # The last column of the inputs is each row's partition, which the output does not need.
        input_schema = inputs.outputs[0].schema
        output_schema = input_schema.remove(len(input_schema) - 1)
        handle = attempt.write_steps(
            self._read_steps(attempt, attempt.outputs(portion), Concatenator(input_schema)),
            output_schema,
            self.ranging.partitions,
            self.ranging.partitions_of(band),
        )
        # Equal inputs give equal rows, so the digest of the inputs also identifies the output.
        return Output(handle.rows, handle._rows_bytes, handle, inputs.digest)

    def _read_steps(
        self, attempt: Attempt, sources: Sequence[ShuffleOutput], concatenator: Concatenator
    ) -> Iterator[Step]:
        """Read a few ranges at a time, and yield their batches with the partition of each row."""
        if not sources:
            return
        range_numbers, _, _ = sources[0]._partition_stats(None)
        ranges = range_numbers.tolist()
        range_bytes = np.array([source._sizes for source in sources], np.int64).sum(axis=0)
        partition_column = len(concatenator.schema) - 1
        for window in bounded_spans(range_bytes, self.window_bytes):
            batches = attempt.read(sources, ranges[window])
            for group in bounded(batches, concatenator, self.window_bytes):
                row_partitions = np.concatenate(list(map(numbers_of, group)))
                group[:] = [batch.remove_column(partition_column) for batch in group]
                yield Step(group, row_partitions)
