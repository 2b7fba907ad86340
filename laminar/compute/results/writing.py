"""Writes what a function returns for one partition."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import pyarrow as pa

from laminar.batch.function_results.metadata import ResultMetadata, for_one_file
from laminar.batch.output.results import TaskFiles
from laminar.batch.worker.results import write_files
from laminar.compute.results.result_type import with_plain_values
from laminar.compute.results.settling import TypeSettler
from laminar.io.conversion.decoded_text import DecodedText
from laminar.io.memory_budget import divide
from laminar.io.schema import unpack_schema

if TYPE_CHECKING:
    from laminar.batch.output.publisher import Destination
    from laminar.batch.worker.attempt import Attempt

HELD_SHARE: Final = 8
"""Results wait in this fraction of the memory limit while their types are uncertain."""


@dataclass(frozen=True, slots=True)
class ResultSink:
    """Where the calls of a stage write."""

    destination: Destination
    schema: str = ""
    """The packed schema that all results must take, if an earlier stage has found that."""

    def metadata(self, attempt: Attempt, inputs: Iterable[pa.Schema]) -> ResultMetadata:
        """What describes the results of a function that has these ``inputs``."""
        return ResultMetadata(inputs, attempt.warn, partial(self.existing_schema, attempt))

    def existing_schema(self, attempt: Attempt) -> pa.Schema | None:
        """The schema of the files that the job appends to, if there are any."""
        from laminar.batch.planner.output.appending import existing_schema  # loads the writers

        spec, shared = self.destination.spec, attempt.job.shared
        if existing_schema not in shared:  # a table converts the results to its own types
            shared[existing_schema] = None if spec.writing.table else existing_schema(spec)
        schema: pa.Schema | None = shared[existing_schema]
        return schema

    def write(
        self,
        attempt: Attempt,
        partition: int,
        batches: Iterator[pa.RecordBatch],
        *,
        may_differ: bool,
        text: DecodedText | None = None,
    ) -> Callable[[], TaskFiles]:
        """See ``write_files``. The batches ``may_differ`` unless they are from one stream."""
        limit = self.destination.spec.memory_limit_bytes
        known = unpack_schema(self.schema) if self.schema else None
        settler = TypeSettler(
            partition, limit // HELD_SHARE, attempt.job.buffers().spill_dir, known
        )
        if known is None:
            batches = with_plain_values(batches, partial(self.existing_schema, attempt))
        if may_differ:
            batches = for_one_file(batches)
        settled = settler.settled(batches, may_differ=may_differ)
        flush = write_files(attempt, self.destination, divide(limit, 1), partition, settled, text)
        return partial(settler.describe, flush)
