"""Stages the output of a stage for one committer, and runs that committer on the first worker.

Invariant: a completed checkpoint is in the backlog before the next one completes, and the job ends
only when the backlog is empty.

A worker asks for an early checkpoint when its rows have reached their share of
:data:`CHECKPOINT_BYTES`. It takes no more rows while too many wait for the committer. It only ever
waits for checkpoints whose barriers have passed it, which complete without it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Final

import anyio
import anyio.from_thread
import anyio.to_thread
import msgspec
import pyarrow as pa

from laminar.checkpoint.epoch import JobEpoch
from laminar.checkpoint.log import StoreLog
from laminar.checkpoint.records import Checkpoint
from laminar.errors import CorruptObjectError
from laminar.flow.connectors.sink_context import SinkContext, sink_prefix
from laminar.flow.operators.grouping import plain
from laminar.flow.runtime.step_meter import Stopwatch
from laminar.flow.staging.backlog import Backlog, Staged
from laminar.flow.staging.committer import Committer
from laminar.flow.staging.sink import StagedSink
from laminar.flow.staging.stored_parts import PART_BYTES, PartWriter
from laminar.model import BarrierFlags, CheckpointId
from laminar.state.snapshot import Json
from laminar.wire.messages import Barrier

CHECKPOINT_BYTES: Final = 32 << 20
"""For all workers together. It bounds the memory of a target that holds a whole commit."""
WAITING_SHARES_MAX: Final = 8
WAITING_CHECKPOINTS_MAX: Final = 1000
POLL_INTERVAL_S: Final = 0.05


class ToStagedSink:
    """One worker's part of a :class:`.StagedSink` during one epoch."""

    def __init__(
        self, name: str, sink: StagedSink, epoch: JobEpoch, counts: Counter[str], busy: Stopwatch
    ) -> None:
        self._busy = busy
        self._name, self._sink, self._epoch, self._counts = name, sink, epoch, counts
        self._prefix = sink_prefix(epoch.job, name)
        self._backlog = Backlog(epoch.store, self._prefix)
        self._log = StoreLog(epoch.store, epoch.job)
        self._is_committer = epoch.node == min(epoch.nodes)
        self._share_bytes = max(PART_BYTES, CHECKPOINT_BYTES // len(epoch.nodes))
        self._accepted: list[pa.Schema] = []
        self._id = epoch.number + 1
        """Each checkpoint has one record in the log, after that of the epoch."""
        self._rows = self._backlog.writer(epoch.number, self._id)
        self._checkpoint = CheckpointId(0)
        """That of the latest barrier."""
        self._waiting: dict[int, int] = {}
        """The bytes of this worker's rows in earlier checkpoints that may not be applied yet."""
        self._completed = 0
        self._last_id: int | None = None
        self._changed = anyio.Event()
        self._transactions = epoch.sink(name, self._complete)

    def write(self, batch: pa.RecordBatch) -> None:
        """Add rows to the current checkpoint. Blocks."""
        batch = plain(batch)
        if batch.schema not in self._accepted:
            if self._sink.changes is not None:
                self._sink.changes.check(batch.schema, self._sink)
            self._sink.accept(batch.schema, self._accepted)
            self._accepted = [batch.schema, *self._accepted[:15]]
        self._rows.write(batch)

    @property
    def is_full(self) -> bool:
        """Whether to call :meth:`make_room` before more rows are written."""
        return self._rows.size_bytes >= self._share_bytes or self._has_long_backlog

    async def make_room(self) -> None:
        """Bound the current checkpoint, and wait until the backlog is within its limits."""
        if self._rows.size_bytes >= self._share_bytes:
            self._epoch._participant.request_checkpoint(after=self._checkpoint)
        while self._has_long_backlog:
            applied = await anyio.to_thread.run_sync(self._backlog.applied)
            self._waiting = {id_: size for id_, size in self._waiting.items() if id_ > applied.id}
            if self._has_long_backlog:
                await anyio.sleep(POLL_INTERVAL_S)

    async def barrier(self, barrier: Barrier) -> None:
        """Prepare the rows for this checkpoint, and begin those of the next."""
        rows, id_ = self._rows, self._id
        self._id, self._checkpoint = id_ + 1, barrier.barrier.checkpoint_id
        self._rows = self._backlog.writer(self._epoch.number, self._id)
        self._waiting[id_] = rows.size_bytes
        if BarrierFlags.STOP in barrier.barrier.flags:
            self._last_id = id_
        self._transactions.prepare(barrier, partial(_prepare, id_, rows))

    def recover(self) -> None:
        """On the first worker, before the epoch's first checkpoint. Blocks."""
        self._backlog.recover(self._epoch.number, self._epoch.transactions.get(self._name, ()))

    async def commit_backlog(self) -> None:
        """On the first worker, apply the completed checkpoints until the last one is applied."""
        if not self._is_committer:
            return
        epoch = self._epoch
        context = SinkContext(epoch.store, self._prefix, 0, len(epoch.nodes), epoch.number)
        identity = await anyio.to_thread.run_sync(context.identity)
        committer = Committer(
            self._sink, self._backlog, self._log, epoch.number, identity, self._counts
        )
        while True:
            is_last, self._changed = self._completed == self._last_id, anyio.Event()
            with self._busy:
                while await anyio.to_thread.run_sync(committer.step):
                    pass
            if is_last:
                return
            await self._changed.wait()

    @property
    def _has_long_backlog(self) -> bool:
        waiting = self._waiting
        size_bytes = self._rows.size_bytes + sum(waiting.values())
        is_large = size_bytes > WAITING_SHARES_MAX * self._share_bytes
        return len(waiting) > (0 if is_large else WAITING_CHECKPOINTS_MAX)

    def _complete(self, prepared: Sequence[Json]) -> None:
        for id_ in (Staged.of(transaction).id for transaction in prepared):
            if id_ > self._epoch.number:  # recover() adds a restored checkpoint
                has_rows = self._is_committer and self._backlog.add(self._transactions_of(id_))
                anyio.from_thread.run_sync(self._note_completed, id_, has_rows)

    def _note_completed(self, id_: int, has_rows: bool) -> None:
        self._completed = id_
        if self._waiting.get(id_) == 0:
            del self._waiting[id_]
        if has_rows or id_ == self._last_id:
            self._changed.set()

    def _transactions_of(self, id_: int) -> Sequence[Json]:
        """All workers' transactions of a checkpoint, whose record stays until this call ends."""
        record = self._log.read(id_)
        shares = record.transactions.get(self._name, ()) if isinstance(record, Checkpoint) else ()
        if [Staged.of(share).id for share in shares] != [id_] * len(self._epoch.nodes):
            raise CorruptObjectError(f"{self._log.name(id_)} is not the expected checkpoint")
        return shares


def _prepare(id_: int, rows: PartWriter) -> Json:
    return msgspec.to_builtins(Staged(id_, rows.finish()))
