"""Rows in flight: what the barrier of a checkpoint has overtaken on its way into an operator.

They are stored like the state of an operator: by the node that they are for, and restored by vnode.
Not compressed, as that takes longer than to write them, and they are soon deleted.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final
from weakref import ref

import pyarrow as pa

from laminar.shuffle.arrow.codec import concat, has_dictionaries, size_of
from laminar.state.chunks import HIGHEST, Block, read_chunks, write_blocks
from laminar.state.snapshot import ChunkRef, StateParts
from laminar.storage.store import Store

_PREFIX: Final = "in-flight/"

RUN_BYTES: Final = 1 << 20


def in_flight_into(exchange: str) -> str:
    """What stands for ``exchange`` where checkpoints have the names of operators."""
    return _PREFIX + exchange


def exchanges_in(operators: Iterable[str]) -> set[str]:
    """The exchanges among ``operators`` of a checkpoint: those with rows in flight."""
    return {each.removeprefix(_PREFIX) for each in operators if each.startswith(_PREFIX)}


class RowsInFlight:
    """Rows that came out of an exchange behind the barrier which they were sent before.

    ``stored`` is where those are that the barrier before it had overtaken as well. They are not
    stored again, so a checkpoint costs the less the slower the operator is.
    """

    def __init__(self, batches: Iterable[pa.RecordBatch], stored: list[Run]) -> None:
        self._batches = [batch for batch in batches if batch.num_rows]
        self._stored = stored

    def write(self, store: Store, prefix: str) -> Sequence[ChunkRef]:
        """See :class:`~laminar.state.snapshot.Captured`; one call after the other."""
        runs = self._runs()
        new = [run for run in runs if run.chunk is None]
        chunks = write_blocks(store, prefix, (Block(run.rows(), 0, HIGHEST) for run in new))
        for run, chunk in zip(new, chunks, strict=True):
            run.chunk = chunk
        self._stored[:] = runs
        return [run.chunk for run in runs if run.chunk is not None]

    def _runs(self) -> list[Run]:
        """All batches in order, in those runs that are stored as far as nothing of them is gone."""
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
                growing = False  # whatever joins a run stood right behind it: so order is kept
                begins = known[id(batch)]
                if begins is not None:
                    runs.append(begins)
            elif not (growing and runs[-1].join(batch)):
                runs.append(Run(batch))
                growing = True
        return runs


class Run:
    """Batches that are stored together, as many small ones would make a checkpoint slow."""

    def __init__(self, batch: pa.RecordBatch) -> None:
        self.batches = [ref(batch)]
        """Whoever stores them has them still."""
        self.chunk: ChunkRef | None = None
        """Where they are stored."""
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
    """The rows of these vnodes, placed by the columns ``by``, in order.

    Raises :class:`~laminar.errors.CorruptObjectError` when they are not what was written.
    """
    return [
        batch
        for chunks, vnodes, vnode_count in parts
        for batch, _ in read_chunks(store, chunks, by, vnodes, vnode_count)
        if batch.num_rows
    ]
