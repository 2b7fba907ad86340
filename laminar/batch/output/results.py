"""Describes the files of a job's last stage, and streams them to a caller who gave no ``out``."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyarrow as pa

from laminar.errors import ClosedError, ResumeError
from laminar.io.naming import natural_key
from laminar.io.nested import storage
from laminar.io.output_options import OutputOptions
from laminar.io.read.used_readers import tracked_reader
from laminar.io.schema import unpack_schema
from laminar.io.target import File


@dataclass(frozen=True, slots=True)
class TaskFiles:
    """The files that a task of the last stage has written for one partition."""

    files: tuple[File, ...] = ()
    schema: str = ""
    """The packed schema; empty if the task had no result at all."""
    columns: tuple[str, ...] = ()
    """The name and type of each column."""
    notes: tuple[str, ...] = ()
    returned: str = ""
    """For a function: the packed schema of its result, before the output has converted that."""
    valueless: tuple[int, ...] = ()
    """The fields of ``returned`` that have no values; see ``compute.results.result_type``."""

    @property
    def rows(self) -> int:
        """The total number of rows in the files."""
        return sum(file.rows for file in self.files)


def describe_columns(schema: pa.Schema) -> tuple[str, ...]:
    """The value of :attr:`TaskFiles.columns`."""
    return tuple(f"{field.name!r} ({field.type})" for field in schema)


def check_stored_alike(results: Iterable[TaskFiles], writing: OutputOptions) -> None:
    """Raise ``ResumeError``, which starts the job over, if a column has several types in the files.

    Each worker converts its results to the types that the output has when it first writes.
    """
    if not (writing.append or writing.table):
        return
    types: dict[str, pa.DataType] = {}
    for packed in {result.schema for result in results if result.files}:
        for field in unpack_schema(packed):
            # A folder's name does not show how its value was encoded.
            kind = storage(field.type) if field.name in writing.partition_by else field.type
            if types.setdefault(field.name, kind) != kind:
                raise ResumeError(f"the type of column {field.name!r} has changed in the output")


def read_result(folder: Path, cleanup: ExitStack) -> pa.RecordBatchReader:
    """Stream the Arrow files in ``folder``, in the order of their partitions.

    If there are files, the reader takes over the callbacks of ``cleanup``, and runs them when it
    ends or is dropped.
    """
    paths = sorted(map(str, folder.glob("part-*")), key=natural_key)
    if not paths:
        return no_result()

    pid = os.getpid()

    def open_file(path: str) -> pa.OSFile:
        try:
            return pa.OSFile(path, "rb")
        except FileNotFoundError:
            if os.getpid() == pid:
                raise
            raise ClosedError(
                "the parent process has read or dropped this result, which deleted its rows: keep "
                "it until the child is done, or call read_all() before the fork"
            ) from None

    def schema_then_batches() -> Iterator[Any]:
        with cleanup.pop_all():
            for path in paths:
                with open_file(path) as file:
                    contents = _read_ipc(file, is_stream=path.endswith(".arrows"))
                    file_schema = next(contents)
                    if path == paths[0]:
                        yield file_schema
                    yield from contents

    # Taking the schema starts the generator, so it cleans up even if no batch is ever read.
    batches = schema_then_batches()
    schema = next(batches)
    return tracked_reader(schema, batches)


def no_result() -> pa.RecordBatchReader:
    """A reader without columns and rows."""
    return pa.RecordBatchReader.from_batches(pa.schema([]), [])


def _read_ipc(file: pa.NativeFile, *, is_stream: bool) -> Iterator[Any]:
    """Yield the schema of an Arrow IPC stream or file, and then its batches."""
    if is_stream:
        # This reads by position, because a forked child shares the offset of the descriptor.
        with pa.ipc.open_stream(file.get_stream(0, file.size())) as stream:
            yield stream.schema
            yield from stream
    else:
        with pa.ipc.open_file(file) as reader:
            yield reader.schema
            yield from map(reader.get_batch, range(reader.num_record_batches))
