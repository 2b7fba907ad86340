"""Writes the output of a stage to a sink, in transactions."""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Sequence

import pyarrow as pa

from laminar.checkpoint.epoch import JobEpoch
from laminar.flow.connectors.sink_context import AttachableSink, SinkContext
from laminar.flow.connectors.sinks import Sink, Transaction
from laminar.model import BarrierFlags
from laminar.state.snapshot import Json
from laminar.wire.messages import Barrier


class ToSink:
    """Writes rows, one transaction for each checkpoint."""

    def __init__(
        self, name: str, sink: Sink, epoch: JobEpoch, node: str, counts: Counter[str]
    ) -> None:
        if isinstance(sink, AttachableSink):
            prefix, worker = f"{epoch.job}/sinks/{name}/", epoch.nodes.index(epoch.node)
            context = SinkContext(epoch.store, prefix, worker, len(epoch.nodes), epoch.number)
            sink = sink.attached(context)
        self._name = name
        self._sink = sink
        self._epoch = epoch
        self._node = node
        self._counts = counts
        self._writer = f"{node}-{secrets.token_hex(6)}"
        """Workers of other runs and jobs have the same names, and a sink may remember theirs."""
        self._begun = 0
        self._transaction = self._begin()
        self._transactions = epoch.sink(name, self._commit)

    def write(self, batch: pa.RecordBatch) -> None:
        """Add rows to the current transaction. Blocks."""
        self._transaction.write(batch)
        self._counts["written"] += batch.num_rows

    async def barrier(self, barrier: Barrier) -> None:
        """Prepare the current transaction for this checkpoint, and begin the next."""
        done, self._transaction = self._transaction, self._begin()
        prepare = done.prepare
        if BarrierFlags.STOP in barrier.barrier.flags:
            prepare = getattr(done, "finish", prepare)
        self._transactions.prepare(barrier, prepare)

    def _begin(self) -> Transaction:
        self._begun += 1
        return self._sink.begin(self._epoch.number, f"{self._writer}-{self._begun:06}")

    def clean(self) -> None:
        """Remove what earlier epochs have left and nobody will commit. Blocks."""
        if self._node == min(self._epoch.nodes):
            left = self._epoch.transactions.get(self._name, ())
            self._sink.abandon(self._epoch.number, _written(left))

    def _commit(self, prepared: Sequence[Json]) -> None:
        if written := _written(prepared):
            self._sink.commit(written)


def _written(prepared: Sequence[Json]) -> list[Json]:
    """The transactions that have rows."""
    return [each for each in prepared if each is not None]
