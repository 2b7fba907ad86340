"""Remembers the Arrow readers that have given rows. Each would be short or empty a second time.

A reader is refused as an input if it has given rows, to anyone, or failed.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from threading import Lock
from typing import Final

import pyarrow as pa

from laminar.arrow.readers import shared_reader
from laminar.errors import InputError


@dataclass(slots=True)
class _Usage:
    rows: int = 0
    """The rows that have been taken."""
    has_failed: bool = False
    """Whether it has raised an error, after which a generator seems to have no more rows."""
    reading: Lock = field(default_factory=Lock)
    """Held by the call that reads it. Two calls at once would each get a part of the rows."""


_usages: Final[weakref.WeakKeyDictionary[pa.RecordBatchReader, _Usage]] = (
    weakref.WeakKeyDictionary()
)


def tracked_reader(schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> pa.RecordBatchReader:
    """A reader of ``batches`` for the caller, who may later pass it to :func:`tracked_input`."""
    usage = _Usage()
    reader = shared_reader(schema, _counted(batches, usage))
    _usages[reader] = usage
    return reader


def tracked_input(reader: pa.RecordBatchReader) -> pa.RecordBatchReader:
    """All rows of ``reader``. Raises ``InputError`` if it was used, or is in use."""
    usage = _usages.setdefault(reader, _Usage())
    _check_unused(usage)
    # The C interface would turn an interrupt in the caller's generator into ArrowInvalid.
    is_plain = type(reader) is pa.RecordBatchReader
    stream = reader if is_plain else pa.RecordBatchReader.from_stream(reader)

    def batches() -> Iterator[pa.RecordBatch]:
        if not usage.reading.acquire(blocking=False):
            raise _used_error("another call is reading")
        try:
            _check_unused(usage)  # another thread's call may have read it since
            yield from _counted(stream, usage)
        finally:
            usage.reading.release()

    return pa.RecordBatchReader.from_batches(stream.schema, batches())


def _check_unused(usage: _Usage) -> None:
    if usage.has_failed:
        raise InputError("an input is a reader that failed in an earlier call: pass a new one")
    if usage.rows:
        raise _used_error("was already read, wholly or in part")


def _used_error(state: str) -> InputError:
    return InputError(
        f"an input is a result or other reader that {state}: to use its rows again, keep them "
        "with CREATE TABLE … AS, context.register or read_all()"
    )


def _counted(batches: Iterable[pa.RecordBatch], usage: _Usage) -> Iterator[pa.RecordBatch]:
    try:
        for batch in batches:
            usage.rows += batch.num_rows
            yield batch
    except GeneratorExit:
        raise
    except BaseException:
        usage.has_failed = True
        raise
