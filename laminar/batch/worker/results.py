"""Writes the output of a task of the last stage, as files in the job's ``Destination``.

A result for the caller belongs in the driver's temporary folder. A worker that does not share that
folder writes to one of its own, and sends the files to the driver as ``FilePiece`` messages.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final

import pyarrow as pa

from laminar.batch.output.results import TaskFiles
from laminar.batch.protocol import FilePiece, Output
from laminar.batch.worker.environment import check_shared
from laminar.errors import OutputError
from laminar.io.conversion.decoded_text import DecodedText
from laminar.io.memory_budget import Budget
from laminar.io.naming import STAGED
from laminar.io.target import File
from laminar.support.option_names import spell
from laminar.support.task_clock import in_phase, timed

if TYPE_CHECKING:
    from laminar.batch.output.publisher import Destination
    from laminar.batch.worker.attempt import Attempt

PIECE_BYTES: Final = 45 << 10
"""The maximum size of the data in a ``FilePiece``."""


def write_files(
    attempt: Attempt,
    destination: Destination,
    budget: Budget,
    partition: int,
    batches: Iterator[pa.RecordBatch],
    text: DecodedText | None = None,
) -> Callable[[], TaskFiles]:
    """Write the ``batches`` of one partition with the job's output options.

    Returns a function that waits until the files are durable, and then describes them.
    """
    # Most queries return their rows, and need not import the writers.
    from laminar.batch.worker.result_writer import ResultWriter
    from laminar.io.write.part_files import part_files

    with in_phase("writing"), _writable_folder(attempt, destination) as folder:
        writes_directly = folder == destination.place
        with attempt.job.lock:
            writer = attempt.job.shared.get(folder)
            if writer is None:
                files = part_files(folder, attempt.worker.spill_dirs())
                writer = ResultWriter(destination.spec, files, budget)
            if writes_directly:
                attempt.job.shared[folder] = writer
        attempt_id = f"{destination.run_id}{attempt.number:x}"
        flush = writer.write(
            partition, attempt_id, attempt.cancellable(timed("computing", batches)), text
        )
        if writes_directly:
            return flush
        task_files = flush()  # before the temporary folder is sent and deleted
    return lambda: task_files


def write_stream(
    attempt: Attempt, destination: Destination, schema: pa.Schema, batches: Iterator[pa.RecordBatch]
) -> TaskFiles:
    """Write ``batches`` for the caller, unconverted: an Arrow IPC stream can have any schema."""
    partition = attempt.task.task
    name = f"part-{partition:05}-{attempt.number:x}.arrows"
    rows = 0
    with in_phase("writing"), _writable_folder(attempt, destination) as folder:
        try:
            with (
                pa.OSFile(f"{folder}/{name}{STAGED}", "wb") as file,
                pa.ipc.new_stream(file, schema) as writer,
            ):
                for batch in attempt.cancellable(timed("computing", batches)):
                    writer.write_batch(batch)
                    rows += len(batch)
                size_bytes = file.tell()
        except OSError as error:
            raise result_storage_error(folder, error) from error
    return TaskFiles(files=(File(name, partition, rows, size_bytes, ""),))


def result_storage_error(place: Path | str, error: OSError) -> OutputError:
    """The error for a result that does not fit the temporary folder."""
    return OutputError(
        f"cannot keep the result in {place}: {error.strerror or error}; set TMPDIR to a larger "
        f"disk, or write the result with {spell('--out')}"
    )


def durable_output(attempt: Attempt, results: list[TaskFiles]) -> Output:
    """Make a task's ``Output`` from the files of its partitions, and count the rows as written."""
    files = [file for result in results for file in result.files]
    rows = sum(file.rows for file in files)
    size_bytes = sum(file.size_bytes for file in files)
    attempt.count(rows_written=rows)
    return Output(rows, size_bytes, value=results)


@contextmanager
def _writable_folder(attempt: Attempt, destination: Destination) -> Iterator[Path | str]:
    """Yield the destination itself, or a temporary folder that is sent to the driver on exit."""
    if destination.is_private and not os.access(destination.place, os.W_OK):
        with TemporaryDirectory(dir=attempt.worker.folder()) as folder:
            yield Path(folder)
            for path in Path(folder).iterdir():
                _send_to_driver(attempt, path)
    else:
        if isinstance(destination.place, Path):
            check_shared(destination.place)
        yield destination.place


def _send_to_driver(attempt: Attempt, path: Path) -> None:
    with path.open("rb") as file:
        attempt.check()
        while data := file.read(PIECE_BYTES):
            attempt.check()
            attempt.worker.send(FilePiece(attempt.job.number, path.name, data))
