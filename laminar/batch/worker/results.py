"""The output of a task of the last stage: files in the job's destination."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pyarrow as pa

from laminar.batch.protocol import FilePiece, Output
from laminar.batch.publisher import Destination
from laminar.batch.results import TaskFiles
from laminar.batch.worker.attempt import Attempt, Flush
from laminar.batch.worker.environment import check_shared
from laminar.errors import OutputError
from laminar.io.memory_budget import Budget
from laminar.io.target import File

PIECE_BYTES: Final = 45 << 10


def write_files(
    attempt: Attempt, to: Destination, budget: Budget, batches: Iterator[pa.RecordBatch]
) -> Flush:
    """Write ``batches`` with the job's output options."""
    # Most queries return their rows, and need not import the writers.
    from laminar.batch.worker.result_writer import ResultWriter
    from laminar.io.write.part_files import part_files

    with _place(attempt, to) as place:
        with attempt.job.lock:
            if (writer := attempt.job.shared.get(place)) is None:
                writer = ResultWriter(to.spec, part_files(place), budget)
            if place == to.place:
                attempt.job.shared[place] = writer
        name = f"{to.run_id}{attempt.number:x}"
        flush = writer.write(attempt.task.task, name, attempt.checked(batches))
        if place == to.place:
            return lambda: _output(attempt, flush())
        written = flush()  # before its folder is deleted
    return partial(_output, attempt, written)


def write_stream(
    attempt: Attempt, to: Destination, schema: pa.Schema, batches: Iterator[pa.RecordBatch]
) -> Output:
    """Write ``batches`` for the caller as they are: an IPC stream can have any schema."""
    name, rows = f"part-{attempt.task.task:05}-{attempt.number:x}.arrows", 0
    with _place(attempt, to) as place:
        try:
            with pa.OSFile(f"{place}/{name}", "wb") as file, pa.ipc.new_stream(file, schema) as out:
                for batch in attempt.checked(batches):
                    out.write_batch(batch)
                    rows += len(batch)
                size = file.tell()
        except OSError as error:
            raise cannot_keep(place, error) from error
    return _output(attempt, TaskFiles((File(name, attempt.task.task, rows, size, ""),)))


def cannot_keep(place: Path | str, error: OSError) -> OutputError:
    """The error for a result that does not fit the temporary folder."""
    return OutputError(
        f"cannot keep the result in {place}: {error.strerror or error}; set TMPDIR to a larger "
        "disk, or write the result with --out"
    )


def _output(attempt: Attempt, written: TaskFiles) -> Output:
    attempt.count(rows_written=written.rows)
    return Output(written.rows, sum(file.size_bytes for file in written.files), value=written)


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
