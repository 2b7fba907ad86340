"""``BlockingExchange``."""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Self

import pyarrow as pa

from laminar.arrow.codec import ArrowData
from laminar.blocking.portal import AHEAD_MAX, BlockingIterator, blocking, checked_timeout, within
from laminar.errors import ChannelEndedError, ClosedError, RemoteError, UnknownPeerError
from laminar.model import CheckpointBarrier
from laminar.shuffle.aligner import Aligned
from laminar.shuffle.exchange.exchange import Exchange
from laminar.shuffle.exchange.pending_rows import Call as SendCall
from laminar.shuffle.exchange.pending_rows import SmallBatch
from laminar.support.forks import is_inherited
from laminar.support.interrupts import passes_interrupts
from laminar.support.loop_thread import Call, LoopThread, result_of
from laminar.wire.messages import Data

_log = logging.getLogger("laminar.blocking")

AHEAD_BYTES_MAX = 4 << 20
"""Maximum bytes that iteration prefetches."""


def _has_rows(item: object) -> bool:
    """If such an item is left, the caller has stopped early, and needs no error."""
    return isinstance(item, tuple) and isinstance(item[1], Data)


class BlockingExchange(BlockingIterator[Aligned]):
    """An operator's :class:`~laminar.Exchange` for synchronous code.

    Send in one thread and iterate in another: windows are bounded, so a node that does not consume
    blocks its senders. Prefetched messages of a dismissed input may still be delivered.

    A call that has waited its ``timeout_s`` raises :class:`TimeoutError`. Iteration can then
    continue, but a sending call fails the exchange, because some nodes may have got their part.
    """

    def __init__(self, thread: LoopThread, exchange: Exchange, timeout_s: float = math.inf) -> None:
        super().__init__(thread, exchange, timeout_s, f"a message of exchange {exchange.name!r}")
        self._exchange = exchange
        self._consumers = f"the consumers of exchange {exchange.name!r}"

    async def _take_ready(self) -> None:
        exchange, inbox, size = self._exchange, self._exchange._inbox, 0
        while len(self._ahead) < AHEAD_MAX and size < AHEAD_BYTES_MAX:
            if inbox.needs_prefetch() or (event := exchange.next_here()) is None:
                return
            self._ahead.append(event)
            if isinstance(message := event[1], Data):
                size += message.batch.get_total_buffer_size()

    def __enter__(self) -> Self:
        result_of(Call(self._thread, self._exchange.__aenter__, undo=Exchange.aclose))
        return self

    def __exit__(self, *exception: Any) -> None:
        if self._is_node_open():
            inputs = f"the end of the inputs of exchange {self.name!r}"  # after stop_receiving
            self._thread.call(within, self._timeout_s, inputs, self._exchange.__aexit__, *exception)
            if exception[0] is None:
                self._raise_prefetched_error()

    def close(self) -> None:
        """Leave the exchange; see :meth:`Exchange.aclose`."""
        if self._is_node_open():
            self._thread.call(self._exchange.aclose)
            self._raise_prefetched_error()

    def _raise_prefetched_error(self) -> None:
        """Raise an error that closing would report, had prefetching not found it first."""
        ahead = self._ahead.copy()
        error = self._exchange._closing_error
        if error is not None and error in ahead and not any(map(_has_rows, ahead)):
            self._ahead.clear()
            raise error

    def _is_node_open(self) -> bool:
        """If not, the exchange is closed too, or is the parent process's to close."""
        return not is_inherited(self._thread) and self._thread.is_open

    @property
    def name(self) -> str:
        """The name of the exchange's channel."""
        return self._exchange.name

    @passes_interrupts
    def send(self, data: ArrowData, *, timeout_s: float | None = None) -> None:
        """Partition ``data`` and send each part to its node; see :meth:`Exchange.send`.

        A stream is read in the calling thread. Bad input, such as a missing key column or a reader
        that raises, also fails the exchange, so that no consumer waits for the missing rows.
        ``timeout_s`` applies to a table as a whole, and to each batch of a stream.
        """
        limit_s = checked_timeout(timeout_s, self._timeout_s)
        exchange = self._exchange
        try:
            if isinstance(data, pa.Table) and len(chunks := data.to_batches()) == 1:
                data = chunks[0]
            if isinstance(data, pa.RecordBatch):
                small = self._small(data)
                if small is None or not self._hold(small, None):
                    self._call(limit_s, exchange._calls.send, data, small)
            elif isinstance(data, pa.Table):
                self._call(limit_s, exchange.send, data)
            else:
                self._send_stream(data, limit_s)
        except Exception as error:
            self._on_error(error)
            raise

    def _send_stream(self, data: ArrowData, limit_s: float) -> None:
        exchange = self._exchange
        unsent = exchange._calls.begin()
        try:
            for batch in self._read(data):
                small = None if unsent.failures else self._small(batch)
                if small is None or not self._hold(small, unsent):
                    self._call(limit_s, exchange._calls.send_batch, batch, small, unsent, unsent)
                if exchange._output.stopped and not exchange.needs_rows:
                    break
        finally:
            exchange._steps.pending.end_call(unsent)
        if unsent.failures:
            self._thread.call(exchange._calls.finish, unsent)

    def _small(self, batch: pa.RecordBatch) -> SmallBatch | None:
        return self._exchange._steps.small(batch) if self._may_collect() else None

    def _may_collect(self) -> bool:
        """Otherwise a call crosses to the event loop, which raises the reason."""
        return self._thread.is_open and not self._thread.is_current()

    def _hold(self, batch: SmallBatch, call: SendCall) -> bool:
        """Add ``batch`` to the pending rows, if there is room, without waiting for the loop."""
        steps = self._exchange._steps
        try:
            held_bytes = steps.pending.add(batch, call)
            if held_bytes == batch.size:  # the first rows of a step
                self._thread.post_unless_ended(steps.schedule)
        except BaseException:  # an interrupt must not leave rows without a timer
            self._thread.post_unless_ended(steps.schedule)
            raise
        return held_bytes > 0

    def _call(
        self, limit_s: float, function: Callable[..., Awaitable[None]], *arguments: object
    ) -> None:
        self._thread.call(within, limit_s, self._consumers, function, *arguments)

    @property
    def needs_rows(self) -> bool:
        """See :attr:`Exchange.needs_rows`."""
        return self._exchange.needs_rows

    def stop_receiving(self) -> None:
        """See :meth:`Exchange.stop_receiving`. The exit waits up to the exchange's timeout."""
        self._thread.call(self._stop_receiving)

    def _stop_receiving(self) -> None:
        self._exchange.stop_receiving()
        prefetched = self._ahead.copy()
        self._ahead.clear()
        for item in prefetched:
            if isinstance(item, Exception) and not isinstance(item, StopIteration):
                self._exchange.fail(item)  # as if it had arrived after this call

    def _read(self, data: ArrowData) -> Iterator[pa.RecordBatch]:
        try:
            yield from self._exchange._steps.batches_of(data)[0]
        except Exception as error:  # even a RemoteError, which comes from another exchange
            self.fail(error)
            raise

    def watermark(self, timestamp: int, *, timeout_s: float | None = None) -> None:
        """See :meth:`Exchange.watermark`; an invalid one fails the exchange."""
        limit_s = checked_timeout(timeout_s, self._timeout_s)
        if not (self._may_collect() and self._exchange._steps.pending.add_watermark(timestamp)):
            self._broadcast(limit_s, self._exchange.watermark, timestamp)

    def idle(self, *, timeout_s: float | None = None) -> None:
        """See :meth:`Exchange.idle`."""
        self._broadcast(checked_timeout(timeout_s, self._timeout_s), self._exchange.idle)

    def barrier(self, barrier: CheckpointBarrier, *, timeout_s: float | None = None) -> None:
        """See :meth:`Exchange.barrier`; an invalid one fails the exchange."""
        limit_s = checked_timeout(timeout_s, self._timeout_s)
        self._broadcast(limit_s, self._exchange.barrier, barrier)

    def end(self, *, timeout_s: float | None = None) -> None:
        """Send end-of-stream to every node; see :meth:`Exchange.end`."""
        limit_s = checked_timeout(timeout_s, self._timeout_s)
        try:
            self._call(limit_s, self._exchange.end)
        except TimeoutError as error:
            self.fail(error)
            raise

    @contextmanager
    def sending(self) -> Iterator[Self]:
        """Wrap the sending thread's work: calls :meth:`end`, or :meth:`fail` if it raises."""
        try:
            yield self
            self.end()
        except BaseException as error:
            self.fail(error)
            raise

    def fail(self, error: BaseException) -> None:
        """See :meth:`Exchange.fail`."""
        with suppress(ClosedError):  # the node is closed, and the exchange with it
            self._thread.call(self._exchange.fail, error)

    def _broadcast(self, limit_s: float, send: Callable[..., Awaitable[None]], *what: Any) -> None:
        try:
            self._call(limit_s, send, *what)
        except Exception as error:
            self._on_error(error)
            raise

    def _on_error(self, error: Exception) -> None:
        """Fail the exchange on an error: no task group links the sender to the consumer."""
        if isinstance(error, RemoteError | UnknownPeerError):  # the caller can recover from these
            advice = "consumers wait until this node ends, fails or closes the exchange"
            _log.warning("a send on %r failed (%s): %s", self.name, error, advice)
        elif not isinstance(error, ChannelEndedError):
            self.fail(error)

    abort = blocking(Exchange.abort)
    readmit = blocking(Exchange.readmit)
    dismiss = blocking(Exchange.dismiss)
    statistics = blocking(Exchange.statistics)
