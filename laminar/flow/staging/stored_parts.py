"""Rows that wait in a store for their checkpoint, as Arrow IPC streams of bounded size."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.arrow.compaction import to_ipc_stream, trim
from laminar.arrow.row_sizes import bounded_slices
from laminar.storage.store import Store, checksum, verify

PART_BYTES: Final = 8 << 20
"""Bounds a writer's memory, and the duration of a Kafka transaction after a long outage."""


class Part(NamedTuple):
    """One object, whose rows have one schema."""

    name: str
    size_bytes: int
    checksum: int

    def read(self, store: Store) -> pa.Table:
        """Raises :class:`~laminar.errors.StoreError` if the object is missing or corrupt."""
        data = store.read(self.name)
        verify(self.name, data, self.checksum)
        return pa.ipc.open_stream(data).read_all()


class PartWriter:
    """Stores rows in order. ``name_of`` gives the object name for the number of a part."""

    def __init__(self, store: Store, name_of: Callable[[int], str]) -> None:
        self.size_bytes = 0
        """Of all rows so far."""
        self._store, self._name_of = store, name_of
        self._parts: list[Part] = []
        self._held: list[pa.RecordBatch] = []
        self._held_bytes = 0

    def write(self, batch: pa.RecordBatch) -> None:
        """Add rows. Blocks."""
        if self._held and not batch.schema.equals(self._held[0].schema):
            self._flush()
        for rows in map(trim, bounded_slices(batch, PART_BYTES)):
            size = pa.ipc.get_record_batch_size(rows)
            self._held.append(rows)
            self._held_bytes += size
            self.size_bytes += size
            if self._held_bytes >= PART_BYTES:
                self._flush()

    def finish(self) -> list[Part]:
        """Make all rows durable. Blocks."""
        if self._held:
            self._flush()
        return self._parts

    def _flush(self) -> None:
        name, data = self._name_of(len(self._parts)), to_ipc_stream(self._held)
        self._store.create(name, data)
        self._parts.append(Part(name, data.size, checksum(data)))
        self._held, self._held_bytes = [], 0
