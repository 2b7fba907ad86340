"""In-flight rows of unaligned checkpoints: operator input that a barrier has overtaken.

They are stored like operator state: written by the receiving node, and restored by vnode. They are
not compressed, because compression takes longer than the write and they are short-lived.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final
from weakref import ref

import pyarrow as pa

from laminar.arrow.codec import has_dictionaries, size_of
from laminar.arrow.unifying import concat
from laminar.state.chunks import HIGHEST, Block, read_chunks, write_blocks
from laminar.state.snapshot import ChunkRef, StateParts
from laminar.storage.store import Store

_PREFIX: Final = "in-flight/"

RUN_BYTES: Final = 1 << 20


def in_flight_into(exchange: str) -> str:
    """The operator name under which checkpoints store the in-flight rows of ``exchange``."""
    return _PREFIX + exchange


def exchanges_in(operators: Iterable[str]) -> set[str]:
    """The exchanges among ``operators`` of a checkpoint: those with rows in flight."""
    return {
        operator.removeprefix(_PREFIX) for operator in operators if operator.startswith(_PREFIX)
    }


class RowsInFlight:
    """Rows that were sent before a barrier, but that the exchange delivers after it.

    ``stored`` holds the runs of the previous checkpoint. Rows that both barriers overtook are not
    written again, so the slower the operator, the cheaper the checkpoint.
    """

    def __init__(self, batches: Iterable[pa.RecordBatch], stored: list[Run]) -> None:
        self._batches = [batch for batch in batches if batch.num_rows]
        self._stored = stored

    def write(self, store: Store, prefix: str) -> Sequence[ChunkRef]:
        """See :class:`~laminar.state.snapshot.Captured`; calls must not overlap."""
        runs = self._runs()
        new = [run for run in runs if run.chunk is None]
        chunks = write_blocks(store, prefix, (Block(run.rows(), 0, HIGHEST) for run in new))
        for run, chunk in zip(new, chunks, strict=True):
            run.chunk = chunk
        self._stored[:] = runs
        return [run.chunk for run in runs if run.chunk is not None]

    def _runs(self) -> list[Run]:
        """Group the batches into runs, in order, reusing stored runs that are fully unconsumed."""
        waiting = {id(batch) for batch in self._batches}
        known: dict[int, Run | None] = {}
        for run in self._stored:
            ids = [id(batch()) for batch in run.batches]
            if waiting.issuperset(ids):
                known |= dict.fromkeys(ids)
                known[ids[0]] = run
        runs: list[Run] = []
        growing = False
        for batch in self._batches:
            if id(batch) in known:
                growing = False  # a run holds only adjacent batches, which preserves order
                begins = known[id(batch)]
                if begins is not None:
                    runs.append(begins)
            elif not (growing and runs[-1].join(batch)):
                runs.append(Run(batch))
                growing = True
        return runs


class Run:
    """Batches that are stored as one chunk, because many small chunks slow a checkpoint down."""

    def __init__(self, batch: pa.RecordBatch) -> None:
        self.batches = [ref(batch)]
        """Weak references: the writer keeps the batches alive."""
        self.chunk: ChunkRef | None = None
        """The chunk, once it is stored."""
        self._schema = batch.schema
        self._bytes = RUN_BYTES if has_dictionaries(batch.schema) else size_of(batch)

    def join(self, batch: pa.RecordBatch) -> bool:
        """Add ``batch``, if it fits."""
        size = self._bytes + size_of(batch)
        if size > RUN_BYTES or not batch.schema.equals(self._schema, check_metadata=True):
            return False
        self.batches.append(ref(batch))
        self._bytes = size
        return True

    def rows(self) -> pa.RecordBatch:
        """All batches as one."""
        batches = [found for batch in self.batches if (found := batch()) is not None]
        return batches[0] if len(batches) == 1 else concat(batches)


def read_rows(store: Store, parts: StateParts, by: Sequence[str]) -> list[pa.RecordBatch]:
    """Read the rows of these vnodes, partitioned by the columns ``by``, in order.

    Raises :class:`~laminar.errors.CorruptObjectError` if a chunk is corrupt.
    """
    return [
        batch
        for chunks, vnodes, vnode_count in parts
        for batch, _ in read_chunks(store, chunks, by, vnodes, vnode_count)
        if batch.num_rows
    ]
