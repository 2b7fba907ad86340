"""The output of the last stage: files, or Arrow IPC streams that are sent to the driver."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain
from pathlib import Path
from typing import Final

import pyarrow as pa

from laminar.io.memory_budget import divide
from laminar.io.write.part_files import part_files
from laminar.query.protocol import Assignment, FromWorker, Rows, StageDone
from laminar.repartition.protocol import Computed
from laminar.repartition.worker.environment import check_shared
from laminar.repartition.worker.result_writer import ResultWriter
from laminar.shuffle.arrow.codec import empty_batch

MESSAGE_BYTES: Final = 48 << 10


class ResultSink:
    """Takes the output of several tasks at a time."""

    def __init__(
        self, job: Assignment, schema: pa.Schema, send: Callable[[FromWorker], None]
    ) -> None:
        self._job, self._schema, self._send = job, schema, send
        self._written: list[tuple[ResultWriter, Computed]] = []
        if isinstance(job.place, Path):
            check_shared(job.place)
        self._files = None if job.place is None else part_files(job.place)

    def write(self, task: int, batches: Iterator[pa.RecordBatch]) -> None:
        """Only task 0 has an output without rows, so that the schema is always written."""
        first = next(batches, None if task else empty_batch(self._schema))
        if first is None:
            return
        spec, batches = self._job.spec, chain([first], batches)
        if self._files is None:
            with pa.ipc.new_stream(_Messages(task, self._send), self._schema) as stream:  # type: ignore[arg-type]
                for batch in batches:
                    stream.write_batch(batch)
            return
        budget = divide(spec.memory_limit_bytes // (2 * spec.threads), 1)
        writer = ResultWriter(spec, self._job.run_id, self._files, budget)
        self._written.append((writer, writer.write(Computed(task, 0), batches)))

    def finish(self) -> StageDone:
        """Wait until the files are durable."""
        files = tuple(file for writer, _ in self._written for file in writer.finish())
        results = [result for _, result in self._written]
        return StageDone(files, results[0].schema, results[0].notes) if results else StageDone()


class _Messages:
    """A file that sends what is written to it."""

    closed = False

    def __init__(self, task: int, send: Callable[[FromWorker], None]) -> None:
        self._task, self._send = task, send

    def write(self, data: bytes | pa.Buffer) -> None:
        view = memoryview(data)
        for start in range(0, len(view), MESSAGE_BYTES):
            self._send(Rows(self._task, bytes(view[start : start + MESSAGE_BYTES])))
