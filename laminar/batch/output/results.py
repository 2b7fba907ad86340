"""The files of a job's last stage, and the reader of those that are for the caller."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyarrow as pa

from laminar.io.naming import natural_key
from laminar.io.read.used_readers import tracked_reader
from laminar.io.target import File


@dataclass(frozen=True, slots=True)
class TaskFiles:
    """What a task of the last stage has written."""

    files: tuple[File, ...] = ()
    schema: str = ""
    """The packed schema; empty if it had no result at all."""
    columns: tuple[str, ...] = ()
    """The name and type of each column."""
    notes: tuple[str, ...] = ()

    @property
    def rows(self) -> int:
        """Those of all its files."""
        return sum(file.rows for file in self.files)


def read_result(folder: Path, kept: ExitStack) -> pa.RecordBatchReader:
    """Stream the files in ``folder``; ``kept`` is closed when the reader ends or is dropped."""
    paths = sorted(map(str, folder.glob("part-*")), key=natural_key)
    if not paths:
        return no_result()

    def schema_then_batches() -> Iterator[Any]:
        with kept.pop_all():
            for path in paths:
                with pa.OSFile(path, "rb") as file:
                    rows = _schema_then_batches(file, is_stream=path.endswith(".arrows"))
                    schema = next(rows)
                    if path == paths[0]:
                        yield schema
                    yield from rows

    items = schema_then_batches()
    return tracked_reader(next(items), items)


def no_result() -> pa.RecordBatchReader:
    """A reader without columns and rows."""
    return pa.RecordBatchReader.from_batches(pa.schema([]), [])


def _schema_then_batches(file: pa.NativeFile, *, is_stream: bool) -> Iterator[Any]:
    if is_stream:
        with pa.ipc.open_stream(file) as stream:
            yield stream.schema
            yield from stream
    else:
        with pa.ipc.open_file(file) as reader:
            yield reader.schema
            yield from map(reader.get_batch, range(reader.num_record_batches))
