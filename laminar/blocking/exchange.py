"""``BlockingExchange``."""

from __future__ import annotations

import logging
import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Self

import pyarrow as pa

from laminar.arrow.codec import ArrowData, batches_to_send
from laminar.blocking.portal import BlockingIterator, blocking, checked_timeout, within
from laminar.errors import ChannelEndedError, ClosedError, RemoteError, UnknownPeerError
from laminar.model import CheckpointBarrier
from laminar.shuffle.aligner import Aligned
from laminar.shuffle.exchange.exchange import Exchange
from laminar.support.forks import is_inherited
from laminar.support.interrupts import passes_interrupts
from laminar.support.loop_thread import Call, LoopThread, result_of
from laminar.wire.messages import Data

_log = logging.getLogger("laminar.blocking")


def _has_rows(item: object) -> bool:
    """If such an item is left, the caller has stopped early, and needs no error."""
    return isinstance(item, tuple) and isinstance(item[1], Data)


class BlockingExchange(BlockingIterator[Aligned]):
    """An operator's :class:`~laminar.Exchange` for synchronous code.

    Send in one thread and iterate in another: windows are bounded, so a node that does not consume
    blocks its senders. Prefer tables to small batches, since each call switches threads. Prefetched
    messages of a dismissed input may still be delivered.

    A call that has waited its ``timeout_s`` raises :class:`TimeoutError`. Iteration can then
    continue, but a sending call fails the exchange, because some nodes may have got their part.
    """

    def __init__(self, thread: LoopThread, exchange: Exchange, timeout_s: float = math.inf) -> None:
        super().__init__(thread, exchange, timeout_s, f"a message of exchange {exchange.name!r}")
        self._exchange = exchange
        self._consumers = f"the consumers of exchange {exchange.name!r}"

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
        call, exchange = self._thread.call, self._exchange
        limit_s = checked_timeout(timeout_s, self._timeout_s)
        with self._failing():
            if isinstance(data, pa.RecordBatch | pa.Table):
                call(within, limit_s, self._consumers, exchange.send, data)
                return
            unsent = call(exchange._begin_send)
            for batch in self._read(data):
                call(within, limit_s, self._consumers, exchange._send_batch, batch, unsent)
                if exchange._output.stopped and not exchange.needs_rows:
                    break
            if unsent.failures:
                call(exchange._finish_send, unsent)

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
            yield from batches_to_send(data)
        except Exception as error:  # even a RemoteError, which comes from another exchange
            self.fail(error)
            raise

    def watermark(self, timestamp: int, *, timeout_s: float | None = None) -> None:
        """See :meth:`Exchange.watermark`; an invalid one fails the exchange."""
        limit_s = checked_timeout(timeout_s, self._timeout_s)
        with self._failing():
            self._thread.call(within, limit_s, self._consumers, self._exchange.watermark, timestamp)

    def idle(self, *, timeout_s: float | None = None) -> None:
        """See :meth:`Exchange.idle`."""
        limit_s = checked_timeout(timeout_s, self._timeout_s)
        with self._failing():
            self._thread.call(within, limit_s, self._consumers, self._exchange.idle)

    def barrier(self, barrier: CheckpointBarrier, *, timeout_s: float | None = None) -> None:
        """See :meth:`Exchange.barrier`; an invalid one fails the exchange."""
        limit_s = checked_timeout(timeout_s, self._timeout_s)
        with self._failing():
            self._thread.call(within, limit_s, self._consumers, self._exchange.barrier, barrier)

    def end(self, *, timeout_s: float | None = None) -> None:
        """Send end-of-stream to every node; see :meth:`Exchange.end`."""
        limit_s = checked_timeout(timeout_s, self._timeout_s)
        try:
            self._thread.call(within, limit_s, self._consumers, self._exchange.end)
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

    @contextmanager
    def _failing(self) -> Iterator[None]:
        """Fail the exchange on an error: no task group links the sender to the consumer."""
        try:
            yield
        except ChannelEndedError:
            raise
        except (RemoteError, UnknownPeerError) as error:  # the caller can recover from these
            advice = "consumers wait until this node ends, fails or closes the exchange"
            _log.warning("a send on %r failed (%s): %s", self.name, error, advice)
            raise
        except Exception as error:
            self.fail(error)
            raise

    abort = blocking(Exchange.abort)
    readmit = blocking(Exchange.readmit)
    dismiss = blocking(Exchange.dismiss)
    statistics = blocking(Exchange.statistics)
