"""Writes the output of a stage to a sink, in transactions."""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import anyio.from_thread
import msgspec
import pyarrow as pa

from laminar.checkpoint.epoch import JobEpoch
from laminar.errors import ConfigError
from laminar.flow.connectors.output_check import Receipt, is_checked, receipt_prefix
from laminar.flow.connectors.parquet_sink import ParquetFolder
from laminar.flow.connectors.sink_context import AttachableSink, SinkContext, sink_prefix
from laminar.flow.connectors.sinks import Sink, Transaction
from laminar.flow.runtime.staged_output import ToStagedSink
from laminar.flow.runtime.step_meter import Stopwatch
from laminar.flow.staging.backlog import Backlog, is_staged
from laminar.model import BarrierFlags
from laminar.state.snapshot import Json
from laminar.wire.messages import Barrier


class ToSink:
    """Writes rows, one transaction for each checkpoint."""

    def __init__(
        self, name: str, sink: Sink, epoch: JobEpoch, counts: Counter[str], busy: Stopwatch
    ) -> None:
        prefix, worker = sink_prefix(epoch.job, name), epoch.nodes.index(epoch.node)
        if isinstance(sink, AttachableSink):
            context = SinkContext(epoch.store, prefix, worker, len(epoch.nodes), epoch.number)
            sink = sink.attached(context)
        self.sink = sink
        self._epoch = epoch
        self._counts, self._busy = counts, busy
        self._writer = f"{epoch.node}-{secrets.token_hex(6)}"
        """Workers of other runs and jobs have the same names, and a sink may remember theirs."""
        self._begun = 0
        self._transaction = self._begin()
        self._transactions = epoch.sink(name, self._commit)
        self._receipt_key = f"{receipt_prefix(name)}{worker}"
        self._receipt = msgspec.convert(epoch.positions.get(self._receipt_key), Receipt | None)
        # One worker suffices to list the writers of the restored checkpoint.
        restored = epoch.transactions.get(name, ()) if worker == 0 else ()
        self._update_receipt(restored, is_restored=True)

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
        self._transactions.prepare(barrier, partial(self._prepare, barrier, prepare))

    def _prepare(self, barrier: Barrier, prepare: Callable[[], Json]) -> Json:
        # Not at the barrier, which may arrive while the previous transaction is being prepared.
        if self._receipt is not None:  # earlier transactions are committed before this checkpoint
            receipts = {self._receipt_key: self._receipt}
            anyio.from_thread.run_sync(self._transactions.remember, barrier, receipts)
        with self._busy:
            prepared = prepare()
        self._update_receipt([prepared])
        return prepared

    def _update_receipt(self, prepared: Sequence[Json], *, is_restored: bool = False) -> None:
        if is_checked(self.sink):
            receipt = self.sink.receipt_for(_written(prepared), is_restored=is_restored)
            self._receipt = receipt.merged([self._receipt] if self._receipt else [])

    def _begin(self) -> Transaction:
        self._begun += 1
        return self.sink.begin(self._epoch.number, f"{self._writer}-{self._begun:06}")

    def _commit(self, prepared: Sequence[Json]) -> None:
        if written := _written(prepared):
            with self._busy:
                self.sink.commit(written)


def open_removed_sinks(
    epoch: JobEpoch, sinks: Mapping[str, object], *, is_committed: bool = False
) -> None:
    """Settle the transactions of late and dead-letter sinks that the job no longer has."""
    for name in epoch.transactions.keys() - sinks.keys():
        epoch.sink(name, partial(_refuse_rows, name, is_committed))


def abandon_uncommitted(epoch: JobEpoch, writers: Mapping[str, ToSink | ToStagedSink]) -> None:
    """Remove the output of earlier epochs that will never be committed. Blocks."""
    if epoch.node != min(epoch.nodes):
        return
    for name, restored in epoch.transactions.items():
        is_removed = name not in writers and any(map(is_staged, restored))
        if is_removed and Backlog(epoch.store, sink_prefix(epoch.job, name)).has_rows(restored):
            raise ConfigError(
                f"the removed sink {name!r} has rows that it has not applied: restore the sink "
                f"until it has, or discard them by deleting {sink_prefix(epoch.job, name)}rows in "
                "the store"
            )
    sinks = {}
    for name, writer in writers.items():
        if isinstance(writer, ToStagedSink):
            writer.recover()
        else:
            sinks[name] = writer
    # Sinks that share an output are cleaned up together, or each would delete the other's rows.
    outputs = {name: _output_of(writer.sink) for name, writer in sinks.items()}
    for name, output in outputs.items():
        sharing = [peer for peer in outputs if peer == name or outputs[peer] == output]
        if name == sharing[0]:
            prepared = [share for peer in sharing for share in epoch.transactions.get(peer, ())]
            sinks[name].sink.abandon(epoch.number, _written(prepared))


def _output_of(sink: Sink) -> object:
    """Equal for sinks that stage rows in one place. A table sink has a folder of its own."""
    return sink.path.rstrip("/") if type(sink) is ParquetFolder else sink


def _refuse_rows(name: str, is_committed: bool, prepared: Sequence[Json]) -> None:
    if not (is_committed or all(map(is_staged, _written(prepared)))):
        raise ConfigError(
            f"the last checkpoint has rows for the removed sink {name!r}: restore the sink, and "
            "remove it after a checkpoint that has no rows for it"
        )


def _written(prepared: Sequence[Json]) -> list[Json]:
    """The transactions that have rows."""
    return [transaction for transaction in prepared if transaction is not None]
