"""Job exchange: an ``Exchange`` whose barriers belong to checkpoints.

Invariant: a barrier is injected between two calls of ``send``, with the source positions reported
so far. The rows before the barrier are therefore the rows before those positions.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from types import TracebackType
from typing import Final, Self

import anyio
import pyarrow as pa
from anyio.lowlevel import checkpoint

from laminar.arrow.codec import ArrowData, size_of
from laminar.arrow.unifying import concat
from laminar.checkpoint.in_flight import RowsInFlight, Run
from laminar.checkpoint.participant_driver import ParticipantDriver
from laminar.checkpoint.trailing_rows import REMEDY
from laminar.errors import ChannelEndedError, ClosedError, ConfigError
from laminar.model import BarrierFlags, CheckpointBarrier, CheckpointId
from laminar.shuffle.aligner import Aligned
from laminar.shuffle.exchange.exchange import Exchange
from laminar.state.snapshot import Captured, Json
from laminar.support.async_only import AsyncOnly
from laminar.wire.messages import Barrier, Data, Watermark

COALESCED_BYTES: Final = 16 << 20
"""A batch of this size is not extended, however few its rows are."""


class JobExchange(AsyncOnly):
    """One operator's exchange in one epoch; created by :meth:`JobEpoch.exchange`.

    Iterate over it as over an :class:`~laminar.Exchange`. Save the state at each barrier before
    requesting the next message, which acknowledges the barrier.
    """

    def __init__(
        self,
        participant: ParticipantDriver,
        exchange: Exchange,
        *,
        sends: bool,
        receives: bool,
        forwards: bool,
        restore: Callable[[], Iterable[pa.RecordBatch]] | None,
        save: Callable[[CheckpointId, Captured], None] | None,
    ) -> None:
        """``restore`` and ``save`` read and store the in-flight rows of unaligned checkpoints."""
        self.name = exchange.name
        self._restore, self._save = restore, save
        self._participant = participant
        self._exchange = exchange
        self._sends, self._receives, self._forwards = sends, receives, forwards
        self._upstream: JobExchange | None = None
        """The exchange whose :meth:`forward` feeds this one."""
        self._barrier_due: Barrier | None = None
        """A barrier that :meth:`forward` has begun to send. No later row may precede it."""
        self._ended = False
        self._in_flight: deque[pa.RecordBatch] = deque()
        """The in-flight rows of the restored checkpoint."""
        self._next_barrier = CheckpointId(0)
        """The newest barrier that must be delivered before those rows."""
        self._stored: list[Run] = []
        self._sent, self._handled = f"sent on {self.name}", f"handled from {self.name}"
        self._passing: CheckpointId | None = None
        """The barrier that the operator is handling."""
        self._is_past_last = False
        """Whether the last barrier of the job has been delivered."""
        self._next: Aligned | None = None
        """The message that :meth:`more_rows` has read ahead."""
        if sends:
            participant.part.expect(self._sent)
        if receives:
            participant.part.expect(self._handled)
        if receives and save is not None:
            participant.overtakers.append(self._overtake)
        if sends and not forwards:
            participant.expect_source(self.name)

    async def __aenter__(self) -> Self:
        if self._restore is not None:
            try:
                self._in_flight += await anyio.to_thread.run_sync(self._restore)
            except BaseException:
                self._exchange._close(None)  # __aexit__ will not run, and the next epoch reopens it
                raise
        await self._exchange.__aenter__()
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            if exc_type is None and self._passing is not None:
                raise ConfigError(
                    f"the loop over {self.name} has ended at a barrier, whose checkpoint then "
                    "never completes: iterate until the exchange ends"
                )
            if exc_type is None and self._ended:
                # A loss after the exchange has closed would leave the peer waiting indefinitely.
                await self._exchange._wait_consumed()
        finally:
            await self._exchange.__aexit__(exc_type, exc, traceback)

    # -- sending -------------------------------------------------------------------------------

    def source(self, *others: JobExchange) -> Source:
        """Read a source into this exchange, in an ``async with`` block.

        Every node that sends on the exchange does this once, even if it has nothing to read.
        ``others`` are forwarding exchanges fed by the same source, which get its barriers too; send
        to them within :meth:`Source.atomic`. Each has its own watermark and idleness.
        """
        if self._forwards:
            raise ConfigError(f"{self.name} forwards barriers of other exchanges: use send")
        return Source(self._participant, self, *others)

    async def send(self, data: ArrowData) -> None:
        """Forward rows from an upstream exchange; see :meth:`laminar.Exchange.send`."""
        if self._ended and self._upstream is not None:
            raise ChannelEndedError(f"the loop that forwards to {self.name} has ended it: {REMEDY}")
        if self._barrier_due is not None:  # after a cancellation; inputs drop a second copy
            await self.barrier(self._barrier_due)
        await self._exchange.send(data)

    async def watermark(self, timestamp: int) -> None:
        """See :meth:`laminar.Exchange.watermark`."""
        await self._exchange.watermark(timestamp)

    async def idle(self) -> None:
        """See :meth:`laminar.Exchange.idle`."""
        await self._exchange.idle()

    async def barrier(self, message: Barrier) -> None:
        """Forward a barrier from an upstream exchange, after all rows sent so far."""
        await self._exchange.barrier(message.barrier)
        self._barrier_due = None
        self._participant.mark(self._sent, message.barrier.checkpoint_id)

    async def end(self) -> None:
        """Send end-of-stream to every node."""
        await self._exchange.end()
        self._ended = True

    # -- receiving -----------------------------------------------------------------------------

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Aligned:
        """The next message; see :meth:`laminar.Exchange.__anext__`."""
        self._participant.use()
        if self._passing is not None:
            self._participant.mark(self._handled, self._passing)
            self._passing = None
        if self._in_flight and not self._next_barrier:
            await checkpoint()  # yield to other tasks
            return self._participant.node, Data(self._in_flight.popleft(), self._exchange.channel)
        received, self._next = self._next, None
        peer, message = await anext(self._exchange) if received is None else received
        if isinstance(message, Barrier):
            self._passing = message.barrier.checkpoint_id
            if self._passing >= self._next_barrier:
                self._next_barrier = CheckpointId(0)
            if message.is_last:
                self._is_past_last = True
                self._exchange._aligner.ends_advance = self._participant.ends_release_watermarks
        elif self._is_past_last:
            self._participant.trailing.delivered(message)
        return peer, message

    def forward(self, *downstream: JobExchange) -> AsyncIterator[Aligned]:
        """Iterate over this exchange, and forward its barriers, watermarks and end.

        A barrier or watermark goes to each ``downstream`` exchange when the next message is
        requested, so it follows the rows that the loop has sent for it. The loop must run to its
        end, which ends those exchanges. Send final rows at the barrier whose ``is_last`` is true.

        Raises :class:`~laminar.errors.ConfigError` if a ``downstream`` exchange lacks
        ``forwards=True``, is fed by another call, or has an input that does not consume this
        exchange. The iterator raises that error if rows follow the last barrier.
        """
        for exchange in downstream:
            if not exchange._forwards:
                raise ConfigError(
                    f"{self.name} cannot forward to {exchange.name}, which has a source: open "
                    "that exchange with forwards=True"
                )
            if exchange._upstream is not None:
                raise ConfigError(
                    f"{exchange._upstream.name} already forwards to {exchange.name}: an operator "
                    "with several inputs must align their barriers, and call barrier() itself"
                )
            if exchange._sends and not self._receives:
                raise ConfigError(
                    f"this node gets no barriers of {self.name} to forward to {exchange.name}: "
                    f"list only the consumers of {self.name} in the inputs of {exchange.name}"
                )
            exchange._upstream = self
        return _Forwarder(self, [exchange for exchange in downstream if exchange._sends])

    def more_rows(self, rows: pa.RecordBatch, most: int) -> pa.RecordBatch:
        """Extend ``rows``, the last batch emitted, with the buffered ones after it, up to ``most``.

        Coalescing amortizes the per-batch overhead.
        """
        if self._is_past_last:
            return rows  # iteration counts the trailing rows
        batches, count, size = [rows], rows.num_rows, size_of(rows)
        while (
            count < most and size < COALESCED_BYTES and self._next is None and not self._in_flight
        ):
            self._next = self._exchange.next_here()
            if self._next is None:
                break
            message = self._next[1]
            if isinstance(message, Data) and message.batch.schema == rows.schema:
                batches.append(message.batch)
                count += message.batch.num_rows
                size += size_of(message.batch)
                self._next = None
        return rows if len(batches) == 1 else concat(batches)

    async def _overtake(self, checkpoint: CheckpointId) -> None:
        """Deliver the barrier of ``checkpoint`` next, and store the rows that it overtakes."""
        overtaken = await self._exchange.overtake(checkpoint)
        if overtaken is None or self._save is None:
            return
        self._next_barrier = checkpoint  # nothing was awaited since it became the next one
        batches = [*self._in_flight, *overtaken]
        if batches:
            self._save(checkpoint, RowsInFlight(batches, self._stored))


class _Forwarder:
    """The iterator of :meth:`JobExchange.forward`."""

    def __init__(self, upstream: JobExchange, outputs: Sequence[JobExchange]) -> None:
        self._upstream, self._outputs = upstream, outputs
        self._pending: Barrier | Watermark | None = None
        """The message that the operator is handling, which is yet to be forwarded."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Aligned:
        if self._pending is not None:
            await self._forward(self._pending)
            self._pending = None
        received = await anext(self._upstream, None)
        if received is None:
            for output in self._outputs:
                if not output._ended:
                    await output.end()
            raise StopAsyncIteration
        _, message = received
        if isinstance(message, Barrier | Watermark):
            self._pending = message
        elif self._upstream._is_past_last and isinstance(message, Data) and len(message.batch):
            # The operator has already sent its final rows, without these.
            raise ConfigError(
                f"rows followed the last barrier of the exchange {self._upstream.name!r}: "
                f"in the stage before it, {REMEDY}"
            )
        return received

    async def _forward(self, message: Barrier | Watermark) -> None:
        if isinstance(message, Barrier):
            for output in self._outputs:
                output._barrier_due = message
            for output in self._outputs:
                await output.barrier(message)
        else:
            for output in self._outputs:
                await output.watermark(message.timestamp)


class Source:
    """One node's input to an exchange; created by :meth:`JobExchange.source`.

    Barriers are injected between calls of :meth:`send`, and while the source is idle. Leaving the
    block makes the source idle on all its exchanges. It then waits until all sources of the job
    have been read, and for the last checkpoint's barrier, after which the exchange ends.
    """

    def __init__(
        self, participant: ParticipantDriver, exchange: JobExchange, *others: JobExchange
    ) -> None:
        self._participant = participant
        self._all = (exchange, *others)
        self._exchange = exchange
        self._positions: dict[str, Json] = {}
        self._turn = anyio.Lock(fast_acquire=True)
        """Serializes sends, so that a barrier never splits a batch."""
        self._torn = False
        """Whether a batch has been sent to only some of its nodes."""
        self._ended = anyio.Event()

    async def __aenter__(self) -> Self:
        self._participant.open_source(self._exchange.name, self._inject)
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if exc_type is None:
            if self._participant.ends_release_watermarks:
                async with self._turn:
                    for exchange in self._all:
                        await exchange._exchange._release_watermark()
            self._participant.close_source(self._exchange.name)
            await self._ended.wait()

    async def send(self, data: ArrowData | None, positions: Mapping[str, Json]) -> None:
        """Send ``data``, if any, and record the read position of each split in ``positions``.

        A position is any JSON value. After a recovery, :attr:`JobEpoch.positions` has those of all
        nodes. ``None`` removes a split. Raises as :meth:`laminar.Exchange.send`.
        """
        async with self._turn:
            self._check_whole()
            if data is not None:
                self._torn = True
                await self._exchange.send(data)
                self._torn = False
            self._positions |= positions

    @asynccontextmanager
    async def atomic(self, positions: Mapping[str, Json]) -> AsyncIterator[None]:
        """Hold back barriers while the block sends rows and watermarks on the exchanges.

        Everything the block sends is in the same checkpoint as ``positions``.
        """
        async with self._turn:
            self._check_whole()
            self._torn = True
            yield
            self._torn = False
            self._positions |= positions

    async def watermark(self, timestamp: int) -> None:
        """See :meth:`laminar.Exchange.watermark`."""
        async with self._turn:
            await self._exchange.watermark(timestamp)

    async def idle(self) -> None:
        """See :meth:`laminar.Exchange.idle`."""
        async with self._turn:
            await self._exchange.idle()

    def _check_whole(self) -> None:
        if self._torn:
            raise ClosedError(
                f"a send into {self._exchange.name} was cancelled half-way, so its rows cannot be "
                "assigned to a checkpoint: let sends finish, or leave the epoch"
            )

    async def _inject(self) -> None:
        """Inject the barrier of each triggered checkpoint."""
        newest, last = CheckpointId(0), False
        while not last:
            newest, last = await self._participant.next_checkpoint(newest)
            flags = BarrierFlags.STOP if last else BarrierFlags.NONE
            barrier = CheckpointBarrier(newest, self._participant.epoch, flags)
            async with self._turn:
                self._check_whole()
                self._participant.part.read(newest, self._positions)
                for exchange in self._all:
                    await exchange.barrier(Barrier(barrier))
        for exchange in self._all:
            await exchange.end()
        self._ended.set()
