"""The sink of ``map_partitions``: buffers rows, then calls the function on each partition."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final, TypeVar

import anyio
import anyio.to_thread
import pyarrow as pa
from anyio.abc import TaskGroup

from laminar.errors import FunctionError
from laminar.io.memory_budget import Budget
from laminar.io.target import File
from laminar.io.write.part_files import PartFiles
from laminar.partition.gather import no_rows
from laminar.repartition.function import PackedFunction, user_code
from laminar.repartition.placement import owned
from laminar.repartition.protocol import Assignment, Computed, ComputePlan, Computing, FromWorker
from laminar.repartition.worker.function_input import FunctionInput
from laminar.repartition.worker.result_writer import ResultWriter
from laminar.shuffle.buffer.partition_buffer import BufferPool

T = TypeVar("T")

RESULT_BATCH_ROWS: Final = 16_384
"""DuckDB's default batches are so large that each is allocated from fresh pages."""

WORKING_SET: Final = 4
"""A function is assumed to need this multiple of its input; buffers spill to make room."""


class FunctionSink:
    """Computes the partitions of one worker, one at a time, in a thread."""

    def __init__(
        self,
        number: int,
        job: Assignment,
        function: PackedFunction,
        plan: ComputePlan,
        budget: Budget,
        files: PartFiles,
        say: Callable[[FromWorker], None],
    ) -> None:
        self.busy = False
        self.rows_written = 0
        self._spec = job.spec
        self._function = function
        self._say = say
        self._partitions = owned(number, job.spec.partitions, job.spec.workers)
        # Nothing is encoded during the shuffle, so the buffers get that share as well.
        self._pool = BufferPool(2 * budget.holding_bytes, files.scratch)
        self.inputs = [
            FunctionInput(name, spec, one, plan.hash, self._pool)
            for (name, spec), one in zip(job.spec.input_specs.items(), plan.inputs, strict=True)
        ]
        self._writer = ResultWriter(job.spec, f"{job.run_id}{job.lives[number]:02x}", files, budget)
        self._loaded = anyio.Event()
        self._held: list[Callable[[], None]] = []

    def start(self, tasks: TaskGroup) -> None:
        """Load the broadcast inputs during the shuffle."""

        async def load() -> None:
            for one in self.inputs:
                await _in_thread(one.load_broadcast)
            self._loaded.set()

        tasks.start_soon(load)

    def hold(
        self, source: int, batch: pa.RecordBatch, runs: Sequence[tuple[int, int, int]]
    ) -> None:
        """Accept rows of the input with index ``source``; :meth:`drain` must follow."""
        self._held.append(partial(self.inputs[source].buffer.add, batch, runs))

    async def drain(self) -> None:
        """Move the held rows into their buffer, which may spill."""
        await _in_thread(self._held.pop())

    async def finish(self) -> tuple[File, ...]:
        """Compute every partition; returns the durable files."""
        with self._pool:
            await self._loaded.wait()
            function = await _in_thread(self._function.load)
            for partition in self._partitions:
                self._say(Computing(partition))
                result = await _in_thread(self._compute, function, partition)
                self.rows_written += result.rows
                self._say(result)
        return await _in_thread(self._writer.finish)

    def _compute(self, function: Callable[..., object], partition: int) -> Computed:
        size = sum(one.check(partition) for one in self.inputs)
        held = self._pool.memory_bytes
        self._pool.shrink(self._spec.memory_limit_bytes - WORKING_SET * size)
        if partition == self._partitions[0] or self._pool.memory_bytes < held:
            pa.default_memory_pool().release_unused()  # engines have allocators of their own
        shuffled = sum(one.buffer.rows[partition] for one in self.inputs if one.shuffled)
        spilled = sum(one.buffer.spilled_bytes for one in self.inputs)
        readers = {one.name: one.reader(partition) for one in self.inputs}
        try:
            batches = result_batches(function, readers, partition)
            return self._writer.write(Computed(partition, shuffled, spilled), batches)
        finally:
            for one in self.inputs:
                if one.error is not None:
                    raise one.error


def result_batches(
    function: Callable[..., object], readers: dict[str, pa.RecordBatchReader], partition: int
) -> Iterator[pa.RecordBatch]:
    """Call ``function`` and yield its rows, then an empty batch that carries the schema."""
    with user_code(f"the function failed on partition {partition}", function):
        result: Any = function(**readers)
        is_single = hasattr(result, "__arrow_c_stream__") or not isinstance(result, Iterator | list)
        empty: list[pa.RecordBatch] = []
        for part in [result] if is_single else result:
            if part is not None:
                reader = _as_reader(part, partition)
                columns = [no_rows(kind) for kind in reader.schema.types]
                empty = [pa.RecordBatch.from_arrays(columns, schema=reader.schema)]
                yield from filter(len, reader)
        yield from empty


def _as_reader(data: Any, partition: int) -> pa.RecordBatchReader:
    if isinstance(data, pa.RecordBatchReader):
        return data
    library = type(data).__module__.partition(".")[0]
    if library == "duckdb" and hasattr(data, "to_arrow_reader"):
        return _as_reader(data.to_arrow_reader(RESULT_BATCH_ROWS), partition)
    if library == "polars" and hasattr(data, "collect"):
        data = data.collect()
    elif library == "pandas" and hasattr(data, "columns"):
        # By default, whether row numbers become a column depends on which rows a filter kept.
        data = pa.Table.from_pandas(data, preserve_index=any(data.index.names))
    if hasattr(data, "__arrow_c_stream__"):
        return pa.RecordBatchReader.from_stream(data)
    if hasattr(data, "__arrow_c_array__"):
        return pa.table(data).to_reader()
    raise FunctionError(
        f"the function returned {type(data).__name__} for partition {partition}: "
        "return Arrow data (a table, reader, data frame or DuckDB relation) or None"
    )


async def _in_thread(function: Callable[..., T], *arguments: object) -> T:
    return await anyio.to_thread.run_sync(function, *arguments, abandon_on_cancel=True)
