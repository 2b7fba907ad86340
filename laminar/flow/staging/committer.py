"""Applies the backlog of a sink, one commit at a time.

Invariant: the commits that reach a target are the backlog's, in order. A committer of an earlier
epoch can only finish the commit that it has begun. Its successor tries the same commit, and the
target takes one of the two.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import pyarrow as pa

from laminar.checkpoint.history import is_superseded
from laminar.checkpoint.log import JobLog
from laminar.errors import NotFoundError, OutputError
from laminar.flow.operators.grouping import concatenated
from laminar.flow.staging.backlog import COMMIT_BYTES_MAX, Backlog
from laminar.flow.staging.sink import Commit, StagedSink, writer_name
from laminar.flow.staging.stored_parts import Part
from laminar.model import Epoch
from laminar.storage.cloud.request_threads import side_by_side

CHUNK_BYTES: Final = COMMIT_BYTES_MAX
"""A sink gets a larger commit in several batches."""


@dataclass(frozen=True, slots=True)
class Committer:
    """The committer of ``sink`` during one epoch."""

    sink: StagedSink
    backlog: Backlog
    log: JobLog
    epoch: Epoch
    identity: str
    counts: Counter[str] = field(default_factory=Counter)
    """The rows that the target has committed are added to ``written``."""

    def step(self) -> bool:
        """Apply the next commit; False if the backlog is empty. Blocks."""
        applied = self.backlog.applied()
        try:
            staged = self.backlog.next_commit(applied.id, self.epoch)
            if staged is None:
                return False
            if self.backlog.applied() != applied:  # no successor would find this commit
                return True
            # After the commit is fixed in the store, where a successor will find it.
            if is_superseded(self.log, self.epoch):
                raise OutputError(f"a later epoch has taken over the commits to {self.sink}")
            chunks = partial(self._chunks, staged.parts)
            writer = writer_name(self.identity)
            written = self.sink.apply(
                Commit(staged.id, applied.recorded, writer, self.epoch, chunks)
            )
        except NotFoundError as error:
            if self.backlog.applied().id > applied.id:  # a predecessor has finished this commit
                return True
            raise OutputError(
                f"rows of a completed checkpoint for {self.sink} are lost ({error}): restore "
                "them in the job's store"
            ) from error
        self.counts["written"] += written
        self.backlog.mark_applied(staged.id)
        return True

    def _chunks(self, parts: Sequence[Part]) -> Iterator[pa.RecordBatch]:
        held: list[pa.RecordBatch] = []
        held_bytes = 0
        with closing(side_by_side(lambda part: part.read(self.backlog.store), parts)) as tables:
            for part, table in zip(parts, tables, strict=True):
                self._check_columns(table.schema)
                if held and (held_bytes >= CHUNK_BYTES or table.schema != held[0].schema):
                    yield from _drained(held)
                    held_bytes = 0
                held += table.to_batches()
                held_bytes += part.size_bytes
        yield from _drained(held)

    def _check_columns(self, schema: pa.Schema) -> None:
        for name in self.sink.changes.names if self.sink.changes else ():
            if name not in schema.names:
                raise OutputError(
                    f"rows of an earlier run for {self.sink} lack the column {name!r}: run the job "
                    "with the sink's earlier arguments until it has applied them"
                )


def _drained(held: list[pa.RecordBatch]) -> list[pa.RecordBatch]:
    """The rows in one batch. The list is emptied, so that they are not in memory twice."""
    chunks = concatenated(held)
    held.clear()
    return chunks
