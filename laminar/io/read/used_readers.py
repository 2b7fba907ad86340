"""Remembers the Arrow readers that have given rows. Each would be short or empty a second time."""

from __future__ import annotations

import weakref
from collections.abc import Iterable, Iterator
from typing import Final

import pyarrow as pa

from laminar.errors import InputError

_used: Final[weakref.WeakSet[pa.RecordBatchReader]] = weakref.WeakSet()


def tracked_reader(
    schema: pa.Schema, batches: Iterable[pa.RecordBatch], source: pa.RecordBatchReader | None = None
) -> pa.RecordBatchReader:
    """A reader of ``batches``. Its first row marks ``source`` as used, or else itself."""

    def marking() -> Iterator[pa.RecordBatch]:
        for batch in batches:
            if batch.num_rows:
                _used.update(marked)
            yield batch

    reader = pa.RecordBatchReader.from_batches(schema, marking())
    marked = weakref.WeakSet([reader if source is None else source])
    return reader


def check_unused(reader: pa.RecordBatchReader) -> None:
    """Raise :class:`~laminar.errors.InputError` if rows were already taken from ``reader``."""
    if reader in _used:
        raise InputError(
            "an input is a result or other reader that was already read: to use its rows again, "
            "keep them with CREATE TABLE … AS, context.register or read_all()"
        )
