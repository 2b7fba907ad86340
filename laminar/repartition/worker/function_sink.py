"""The sink of ``map_partitions``: buffers rows, then calls the function on each partition."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, Final, TypeAlias, TypeVar

import anyio
import anyio.to_thread
import pyarrow as pa
from anyio.abc import TaskGroup

from laminar.errors import FunctionError
from laminar.io.memory_budget import Budget
from laminar.io.target import File
from laminar.io.write.part_files import PartFiles
from laminar.io.write.temporary_folder import temporary_folder, temporary_place
from laminar.repartition.function import PackedFunction, Query, user_code
from laminar.repartition.placement import owned
from laminar.repartition.protocol import Assignment, Computed, ComputePlan, Computing, FromWorker
from laminar.repartition.worker.function_input import FunctionInput
from laminar.repartition.worker.result_writer import ResultWriter
from laminar.shuffle.arrow.codec import empty_batch
from laminar.shuffle.arrow.readers import RepeatableReader
from laminar.shuffle.buffer.partition_buffer import BufferPool

T = TypeVar("T")
Call: TypeAlias = Callable[[dict[str, pa.RecordBatchReader]], object]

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
        send: Callable[[FromWorker], None],
    ) -> None:
        self.busy = False
        self.rows_written = 0
        self._spec = job.spec
        self._function = function
        self._query = plan.query
        self._send = send
        self._partitions = owned(number, job.spec.partitions, job.spec.workers)
        # Nothing is encoded during the shuffle, so the buffers get that share as well.
        self._pool = BufferPool(2 * budget.holding_bytes, files.scratch)
        self.inputs = [
            FunctionInput(name, spec, one, plan.hash, self._pool)
            for (name, spec), one in zip(job.spec.input_specs.items(), plan.inputs, strict=True)
        ]
        self._writer = ResultWriter(
            job.spec, f"{job.run_id}{job.incarnations[number]:02x}", files, budget
        )
        self._loaded = anyio.Event()
        self._held: list[Callable[[], None]] = []
        self._warnings: list[str] = []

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
        with self._pool, ExitStack() as kept:
            await self._loaded.wait()
            function = await _in_thread(self._function.load)
            call = await _in_thread(self._prepare, function, kept)
            for partition in self._partitions:
                size = await _in_thread(self._check, partition)
                self._send(Computing(partition, tuple(self._warnings)))
                self._warnings.clear()
                result = await _in_thread(self._compute, function, call, partition, size)
                self.rows_written += result.rows
                self._send(result)
        return await _in_thread(self._writer.finish)

    def _prepare(self, function: Callable[..., object], kept: ExitStack) -> Call:
        """Open the database of a query; a Python function needs nothing."""
        if not isinstance(function, Query) or self._query is None:
            return lambda readers: function(**readers)
        from laminar.repartition.map_sql.database import Database  # DuckDB is slow to import

        try:
            folder = str(kept.enter_context(temporary_folder()))
        except OSError as error:  # most queries never spill
            folder = ""
            self._warnings.append(
                f"warning: DuckDB cannot spill to {temporary_place()}: {error.strerror}; set TMPDIR"
            )
        database = Database(self._query, folder)
        sql, limit = function.sql, self._spec.memory_limit_bytes
        return lambda readers: database.run(sql, readers, limit - self._pool.memory_bytes)

    def _check(self, partition: int) -> int:
        """Verify the inputs of a partition; returns their size in bytes."""
        checks = [one.check(partition) for one in self.inputs]
        self._warnings += [warning for _, warning in checks if warning]
        return sum(size for size, _ in checks)

    def _compute(self, function: object, call: Call, partition: int, size: int) -> Computed:
        held = self._pool.memory_bytes
        self._pool.shrink(self._spec.memory_limit_bytes - WORKING_SET * size)
        if partition == self._partitions[0] or self._pool.memory_bytes < held:
            pa.default_memory_pool().release_unused()  # engines have allocators of their own
        shuffled = sum(one.buffer.rows[partition] for one in self.inputs if one.shuffled)
        spilled = sum(one.buffer.spilled_bytes for one in self.inputs)
        readers = {one.name: one.reader(partition) for one in self.inputs}
        try:
            batches = result_batches(function, partial(call, readers), partition)
            return self._writer.write(Computed(partition, shuffled, spilled), batches)
        finally:
            for one in self.inputs:
                if one.error is not None:
                    raise one.error


def result_batches(
    function: object, call: Callable[[], object], partition: int
) -> Iterator[pa.RecordBatch]:
    """Yield the rows that ``call`` gets from ``function``, then an empty batch with the schema."""
    with user_code(f"the function failed on partition {partition}", function):
        result: Any = call()
        is_single = hasattr(result, "__arrow_c_stream__") or not isinstance(result, Iterator | list)
        empty: list[pa.RecordBatch] = []
        for part in [result] if is_single else result:
            if part is not None:
                reader = _as_reader(part, partition)
                empty = [empty_batch(reader.schema)]
                yield from filter(len, reader)
        yield from empty


def _as_reader(data: Any, partition: int) -> pa.RecordBatchReader:
    if isinstance(data, pa.RecordBatchReader) and not isinstance(data, RepeatableReader):
        return data
    library = type(data).__module__.partition(".")[0]
    if library == "duckdb" and hasattr(data, "to_arrow_reader"):
        return _as_reader(data.to_arrow_reader(RESULT_BATCH_ROWS), partition)
    if library == "polars" and hasattr(data, "collect"):
        data = data.collect()
    if type(data).__name__ == "Series" and not _holds_rows(data):
        data = data.to_frame()
    if library == "pandas" and hasattr(type(data), "columns"):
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


def _holds_rows(series: Any) -> bool:
    """Whether a pandas or polars Series has structs, whose fields are the result's columns."""
    return pa.types.is_struct(pa.chunked_array(series).type)


async def _in_thread(function: Callable[..., T], *arguments: object) -> T:
    return await anyio.to_thread.run_sync(function, *arguments, abandon_on_cancel=True)
