"""The task that merges a band of a bundle; see :mod:`laminar.batch.exchange.merge_plan`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from laminar.arrow.buffer.merging import bounded, windows
from laminar.arrow.buffer.segments import Step
from laminar.arrow.concatenation import Concatenator
from laminar.batch.exchange.merge_plan import Ranging
from laminar.batch.exchange.shares import Portion
from laminar.batch.protocol import Output
from laminar.batch.scheduling.stages import Input
from laminar.batch.worker.attempt import Attempt
from laminar.partition.numbered_partitioner import numbers_of
from laminar.shuffle.retained.handle import ShuffleOutput


@dataclass(frozen=True, slots=True)
class MergeWork:
    """See :class:`~laminar.batch.worker.attempt.Work`."""

    ranging: Ranging
    window_bytes: int

    def run(self, attempt: Attempt, argument: tuple[Input, range]) -> Output:
        """Equal inputs give equal rows, so the digest of the inputs is that of the output."""
        bundle, band = argument
        portion = Portion(bundle, band)
        inputs = attempt.inputs[portion]
        numbered = inputs.outputs[0].schema
        handle = attempt.write_steps(
            self._steps(attempt, attempt.outputs(portion), Concatenator(numbered)),
            numbered.remove(len(numbered) - 1),
            self.ranging.partitions,
            self.ranging.partitions_of(band),
        )
        return Output(handle.rows, handle.size_bytes, handle, inputs.digest)

    def _steps(
        self, attempt: Attempt, sources: Sequence[ShuffleOutput], concatenator: Concatenator
    ) -> Iterator[Step]:
        if not sources:
            return
        ranges = sources[0]._of(None)[0].tolist()
        sizes = np.array([source._sizes for source in sources], np.int64).sum(axis=0)
        last_column = len(concatenator.schema) - 1
        for window in windows(sizes, self.window_bytes):
            batches = attempt.read(sources, ranges[window.start : window.stop])
            for group in bounded(batches, concatenator, self.window_bytes):
                numbers = np.concatenate(list(map(numbers_of, group)))
                group[:] = [batch.remove_column(last_column) for batch in group]
                yield Step(group, numbers)
