"""The tasks of ``map_partitions``; see :class:`~laminar.batch.worker.attempt.Work`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from threading import Semaphore
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import pyarrow as pa
from xxhash import xxh3_128_digest

from laminar.arrow.buffer.blocks import BLOCK_BYTES
from laminar.arrow.codec import size_of
from laminar.arrow.readers import RepeatableReader
from laminar.batch.output.results import TaskFiles
from laminar.batch.planner.input_cache import InputCache
from laminar.batch.protocol import Output
from laminar.batch.request.spec import JobSpec
from laminar.batch.worker.results import durable_output
from laminar.compute.function import PackedFunction, Query
from laminar.compute.function_input import Argument, FunctionInput, Share
from laminar.compute.plan import ComputePlan, EarlierPlan, InputPlan
from laminar.compute.results.detaching import Detacher
from laminar.compute.results.result_type import with_stable_indices
from laminar.compute.results.returned import call_function, has_parts, result_batches
from laminar.compute.results.writing import ResultSink
from laminar.errors import SpillError
from laminar.io.conversion.decoded_text import DecodedText
from laminar.io.nested import leaf_count
from laminar.io.read.access.read_ahead import ReadAhead
from laminar.io.read.plan import Split, runs_of
from laminar.partition.hash_names import HashName
from laminar.shuffle.retained.write_hints import WriteHints
from laminar.storage.cloud.names import is_remote
from laminar.storage.cloud.retries import mark_reached
from laminar.support.task_clock import in_phase

if TYPE_CHECKING:
    from laminar.batch.worker.attempt import Attempt, Flush

Call: TypeAlias = Callable[[dict[str, pa.RecordBatchReader]], object]

WORKING_SET: Final = 4
"""A function is assumed to need this multiple of its input; buffers spill to make room."""

COLUMN_BYTES: Final = 96 << 10
"""Each column of a block has a fixed cost to store and read, which is small at this size."""


@dataclass(frozen=True, slots=True)
class PlanWork:
    """Inspects the inputs."""

    spec: JobSpec
    function: PackedFunction
    earlier: EarlierPlan | None = None

    def run(self, attempt: Attempt, cautious: bool) -> Output:
        """Plan the job. The value of the output is a :class:`ComputePlan`."""
        from laminar.compute.planning import plan_compute  # not on the driver

        cache = attempt.worker.singleton(InputCache, InputCache)
        mark_reached(str(self.spec.out))
        with in_phase("reading"):
            plan = plan_compute(
                self.spec, self.function, cache, cautious=cautious, earlier=self.earlier
            )
        return Output(value=plan)


@dataclass(frozen=True, slots=True)
class ReadWork:
    """Reads splits of one input, and partitions their rows."""

    spec: JobSpec
    input: InputPlan
    hash: HashName
    readers: int
    """How many tasks of a worker have the memory to read at a time."""
    neighbours: int
    """About how many partitions a task of the function will take."""

    def prefetch(self, attempt: Attempt, splits: Sequence[Split]) -> ReadAhead:
        """See :class:`~laminar.batch.worker.attempt.Work`."""

        def start() -> closing[ReadAhead]:
            source = FunctionInput(self.spec, self.input, self.hash, attempt.job.buffers())
            return closing(source.split_reader().read_ahead(splits))

        return attempt.download(ReadWork, start)

    def run(self, attempt: Attempt, splits: Sequence[Split]) -> Output:
        """A file that has changed is refused, so a second run gives the same rows."""
        source = FunctionInput(self.spec, self.input, self.hash, attempt.job.buffers())
        block_bytes = min(BLOCK_BYTES, COLUMN_BYTES * leaf_count(source.schema))
        block_bytes = max(block_bytes, WriteHints().block_bytes)
        hints = WriteHints(are_immutable=True, neighbours=self.neighbours, block_bytes=block_bytes)
        with attempt.job.shared.setdefault(ReadWork, Semaphore(self.readers)):
            handle = attempt.write(
                self._counted(attempt, source, splits),
                hints,
                by=self.spec.by,
                partitions=self.spec.partitions,
                hash=self.hash,
                schema=source.held_schema,
            )
        digest = xxh3_128_digest(handle._rows.tobytes())
        return Output(handle.rows, handle._rows_bytes, handle, digest)

    def _counted(
        self, attempt: Attempt, source: FunctionInput, splits: Sequence[Split]
    ) -> Iterator[pa.RecordBatch]:
        ahead = None
        if any(is_remote(split.source) for split in splits):
            ahead = self.prefetch(attempt, splits)
        with closing(source.split_reader()) as reader:
            for run in runs_of(splits):
                for batch in source.held(reader.batches(*run, ahead=ahead)):
                    attempt.count(rows_read=len(batch), bytes_held=size_of(batch))
                    yield batch
                    del batch
                attempt.count(bytes_read=sum(split.size_bytes for split in run))


class Calls(NamedTuple):
    """The argument of a task that calls the function."""

    partitions: range
    shares: Sequence[Sequence[Share] | None]
    """For each input, its share of each partition; None for a broadcast input."""
    due: Sequence[int]
    """The partitions that no earlier run has finished."""


@dataclass(slots=True)
class CallWork:
    """Calls the function on each partition of a run. A worker runs one such task at a time."""

    spec: JobSpec
    function: PackedFunction
    plan: ComputePlan
    sink: ResultSink
    _prepared: tuple[object, Call, list[FunctionInput]] | None = field(default=None, init=False)

    def run(self, attempt: Attempt, calls: Calls) -> Flush:
        """The value of the output has the files of each partition that is due."""
        if self._prepared is None:
            self._prepared = self._prepare(attempt)
            pa.default_memory_pool().release_unused()  # engines have allocators of their own
        function, call, inputs = self._prepared
        by_input = [
            source.open(attempt, calls.partitions, shares)
            for source, shares in zip(inputs, calls.shares, strict=True)
        ]
        earlier, finished = attempt.earlier_results(), attempt.finished_calls
        for partition in calls.partitions:
            opened = [next(arguments) for arguments in by_input]
            if partition in earlier:
                finished.add(partition, partial(earlier.get, partition))
            elif partition in calls.due:
                with attempt.calling(partition):
                    flush = self._call(attempt, function, call, partition, opened)
                attempt.check()  # the function may have ignored the error of a read
                finished.add(partition, flush)
            del opened
        return lambda: durable_output(attempt, finished.results(calls.due))

    def _call(
        self, attempt: Attempt, function: object, call: Call, partition: int, opened: list[Argument]
    ) -> Callable[[], TaskFiles]:
        pool, limit = attempt.job.buffers(), self.spec.memory_limit_bytes
        held = pool.memory_bytes
        pool.shrink(limit - WORKING_SET * sum(argument.size_bytes for argument in opened))
        if pool.memory_bytes < held:
            pa.default_memory_pool().release_unused()
        text = DecodedText()
        readers = {argument.name: argument.reader(text) for argument in opened}
        attempt.check()

        def subject() -> str:
            return f"partition {partition}"

        try:
            result = call_function(function, partial(call, readers), subject)
            batches = result_batches(function, result, subject)
            if isinstance(function, Query):
                return self.sink.write(attempt, partition, batches, may_differ=False)
            if isinstance(result, Iterator) and not isinstance(result, RepeatableReader):
                detached = Detacher().detached
                batches = chain.from_iterable(detached(part, text.last_batch) for part in batches)
            schemas = [argument.schema for argument in opened]
            if has_parts(result) or self.spec.writing.append:  # later rows must fit the same type
                existing = partial(self.sink.existing_schema, attempt)
                batches = (with_stable_indices(batch, schemas, existing) for batch in batches)
            metadata = self.sink.metadata(attempt, schemas)
            batches = chain.from_iterable(map(metadata.applied, batches))
            return self.sink.write(
                attempt, partition, batches, may_differ=has_parts(result), text=text
            )
        finally:
            for argument in opened:
                argument.close()

    def _prepare(self, attempt: Attempt) -> tuple[object, Call, list[FunctionInput]]:
        specs, pool = self.spec.input_specs, attempt.job.buffers()
        inputs = [
            FunctionInput(specs[input_plan.name], input_plan, self.plan.hash, pool)
            for input_plan in self.plan.inputs
        ]
        for function_input in inputs:
            function_input.load_broadcast(attempt)
        function = self.function.load()
        if not isinstance(function, Query) or self.plan.query is None:
            return function, lambda readers: function(**readers), inputs
        from laminar.compute.map_sql.database import Database  # DuckDB is slow to import

        try:
            folder = f"{attempt.worker.folder()}/duckdb-{attempt.job.number}"
        except SpillError as error:  # most queries never spill
            folder = ""
            attempt.warn(f"warning: DuckDB {error}")
        database = Database(self.plan.query, folder)
        attempt.job.on_end.append(database.connection.close)
        sql, limit = function.sql, self.spec.memory_limit_bytes

        def run_query(readers: dict[str, pa.RecordBatchReader]) -> object:
            return database.run(sql, readers, limit - pool.memory_bytes)

        return function, run_query, inputs
