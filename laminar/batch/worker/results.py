"""The output of a task of the last stage: files in the job's destination."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pyarrow as pa

from laminar.batch.output.publisher import Destination
from laminar.batch.output.results import TaskFiles
from laminar.batch.protocol import FilePiece, Output
from laminar.batch.worker.attempt import Attempt
from laminar.batch.worker.environment import check_shared
from laminar.errors import OutputError
from laminar.io.memory_budget import Budget
from laminar.io.target import File
from laminar.support.task_clock import in_phase, timed

PIECE_BYTES: Final = 45 << 10


def write_files(
    attempt: Attempt,
    to: Destination,
    budget: Budget,
    partition: int,
    batches: Iterator[pa.RecordBatch],
) -> Callable[[], TaskFiles]:
    """Write ``batches`` with the job's output options; the result waits until they are durable."""
    # Most queries return their rows, and need not import the writers.
    from laminar.batch.worker.result_writer import ResultWriter
    from laminar.io.write.part_files import part_files

    with in_phase("writing"), _place(attempt, to) as place:
        with attempt.job.lock:
            if (writer := attempt.job.shared.get(place)) is None:
                writer = ResultWriter(
                    to.spec, part_files(place, attempt.worker.spill_dirs()), budget
                )
            if place == to.place:
                attempt.job.shared[place] = writer
        name = f"{to.run_id}{attempt.number:x}"
        flush = writer.write(partition, name, attempt.checked(timed("computing", batches)))
        if place == to.place:
            return flush
        written = flush()  # before its folder is deleted
    return lambda: written


def write_stream(
    attempt: Attempt, to: Destination, schema: pa.Schema, batches: Iterator[pa.RecordBatch]
) -> TaskFiles:
    """Write ``batches`` for the caller as they are: an IPC stream can have any schema."""
    name, rows = f"part-{attempt.task.task:05}-{attempt.number:x}.arrows", 0
    with in_phase("writing"), _place(attempt, to) as place:
        try:
            with pa.OSFile(f"{place}/{name}", "wb") as file, pa.ipc.new_stream(file, schema) as out:
                for batch in attempt.checked(timed("computing", batches)):
                    out.write_batch(batch)
                    rows += len(batch)
                size = file.tell()
        except OSError as error:
            raise cannot_keep(place, error) from error
    return TaskFiles((File(name, attempt.task.task, rows, size, ""),))


def cannot_keep(place: Path | str, error: OSError) -> OutputError:
    """The error for a result that does not fit the temporary folder."""
    return OutputError(
        f"cannot keep the result in {place}: {error.strerror or error}; set TMPDIR to a larger "
        "disk, or write the result with --out"
    )


def durable_output(attempt: Attempt, written: list[TaskFiles]) -> Output:
    """The output of a task, whose value is the files of each of its partitions."""
    files = [file for result in written for file in result.files]
    rows = sum(file.rows for file in files)
    attempt.count(rows_written=rows)
    return Output(rows, sum(file.size_bytes for file in files), value=written)


@contextmanager
def _place(attempt: Attempt, to: Destination) -> Iterator[Path | str]:
    if not to.is_private or os.access(to.place, os.W_OK):
        if isinstance(to.place, Path):
            check_shared(to.place)
        yield to.place
        return
    with TemporaryDirectory(dir=attempt.worker.folder()) as folder:
        yield Path(folder)
        for path in Path(folder).iterdir():
            with path.open("rb") as file:
                for data in attempt.checked(iter(lambda: file.read(PIECE_BYTES), b"")):
                    attempt.worker.send(FilePiece(attempt.job.number, path.name, data))
