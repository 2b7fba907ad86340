"""Buffers an Arrow stream in files, for parallel reads and for replay after a lost worker."""

from __future__ import annotations

from collections.abc import Iterator, Sized
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.pandas_index import with_named_index
from laminar.arrow.polars_objects import check_no_objects
from laminar.arrow.row_sizes import bounded_slices
from laminar.errors import InputError, OutputError
from laminar.io.dialects.pandas import range_index
from laminar.io.read.sources import reason
from laminar.io.read.used_readers import tracked_input
from laminar.io.schema import conform, physical_schema
from laminar.io.write.temporary_folder import temporary_folder, temporary_place
from laminar.support.threads import check_cancelled

BATCH_BYTES: Final = 4 << 20
FILE_BYTES_MIN: Final = 16 << 20
"""Small enough that all workers have something to read, even of a small stream."""

FILES_MAX: Final = 256
"""Keeps the file count low: files grow to ``1 / FILES_MAX`` of the data written so far."""


def open_stream(data: Any) -> pa.RecordBatchReader:
    """A reader of anything with ``__arrow_c_stream__``; a named pandas index becomes a column."""
    if isinstance(data, pa.RecordBatchReader):
        return tracked_input(data)
    check_no_objects(data)
    reader = pa.RecordBatchReader.from_stream(with_named_index(data))
    index = range_index(reader.schema)
    if index is None or not isinstance(data, Sized) or len(data) != len(index.values):
        return reader
    return pa.RecordBatchReader.from_batches(
        index.in_schema(reader.schema), index.in_batches(reader, 0)
    )


@contextmanager
def stream_files(reader: pa.RecordBatchReader) -> Iterator[Path]:
    """Write a stream to a temporary folder, which is deleted on exit.

    The folder is in ``TMPDIR`` or ``/var/tmp``. Only a few megabytes are in memory at a time, apart
    from the stream's own buffers. String views become plain strings.
    """
    place = temporary_place()
    with ExitStack() as stack:
        try:
            folder = stack.enter_context(temporary_folder())
            _write(reader, folder)
        except OSError as error:
            raise OutputError(f"cannot buffer the stream in {place}: {reason(error)}") from error
        yield folder


def _read(reader: pa.RecordBatchReader) -> Iterator[pa.RecordBatch]:
    try:
        for batch in reader:
            check_cancelled()
            yield batch
    except OSError as error:  # of the stream's source, not of the temporary folder
        raise InputError(f"cannot read the input stream: {reason(error)}") from error


def _write(reader: pa.RecordBatchReader, folder: Path) -> None:
    schema = physical_schema(reader.schema, ()).with_metadata(reader.schema.metadata)
    batches = (part for batch in _read(reader) for part in bounded_slices(batch, BATCH_BYTES))
    written = 0
    for number in count():
        file_end = written + max(FILE_BYTES_MIN, written // FILES_MAX)
        with pa.ipc.new_stream(str(folder / f"{number:06}.arrow"), schema) as writer:
            while written < file_end:
                batch = next(batches, None)
                if batch is None:
                    return
                writer.write_batch(conform(batch, schema))
                written += batch.nbytes
