"""``BlockingExchange``."""

from __future__ import annotations

import logging
from collections.abc import (
    Iterator,
)
from contextlib import contextmanager, suppress
from typing import Any, Self

import pyarrow as pa

from laminar.arrow.codec import ArrowData, batches_to_send
from laminar.blocking.portal import BlockingIterator, LoopThread, blocking
from laminar.errors import ChannelEndedError, ClosedError, RemoteError, UnknownPeerError
from laminar.model import CheckpointBarrier
from laminar.shuffle.aligner import Aligned
from laminar.shuffle.exchange.exchange import Exchange

_log = logging.getLogger("laminar.blocking")


class BlockingExchange(BlockingIterator[Aligned]):
    """An operator's :class:`~laminar.Exchange` for synchronous code.

    Send in one thread and iterate in another: windows are bounded, so a node that does not consume
    blocks its senders. Prefer tables to small batches, since each call switches threads. Prefetched
    messages of a dismissed input may still be delivered.
    """

    def __init__(self, thread: LoopThread, exchange: Exchange) -> None:
        super().__init__(thread, exchange)
        self._exchange = exchange

    def __enter__(self) -> Self:
        self._thread.call(self._exchange.__aenter__)
        return self

    def __exit__(self, *exception: Any) -> None:
        self._thread.call(self._exchange.__aexit__, *exception)

    def close(self) -> None:
        """Leave the exchange; see :meth:`Exchange.aclose`."""
        self._thread.call(self._exchange.aclose)

    @property
    def name(self) -> str:
        """The name of the exchange's channel."""
        return self._exchange.name

    def send(self, data: ArrowData) -> None:
        """Partition ``data`` and send each part to its node; see :meth:`Exchange.send`.

        A stream is read in the calling thread. Bad input, such as a missing key column or a reader
        that raises, also fails the exchange, so that no consumer waits for the missing rows.
        """
        call, exchange = self._thread.call, self._exchange
        with self._failing():
            if isinstance(data, pa.RecordBatch | pa.Table):
                call(exchange.send, data)
                return
            unsent = call(exchange._begin_send)
            for batch in self._read(data):
                call(exchange._send_batch, batch, unsent)
            if unsent.failures:
                call(exchange._finish_send, unsent)

    def _read(self, data: ArrowData) -> Iterator[pa.RecordBatch]:
        try:
            yield from batches_to_send(data)
        except Exception as error:  # even a RemoteError, which comes from another exchange
            self.fail(error)
            raise

    def watermark(self, timestamp: int) -> None:
        """See :meth:`Exchange.watermark`; an invalid one fails the exchange."""
        with self._failing():
            self._thread.call(self._exchange.watermark, timestamp)

    def barrier(self, barrier: CheckpointBarrier) -> None:
        """See :meth:`Exchange.barrier`; an invalid one fails the exchange."""
        with self._failing():
            self._thread.call(self._exchange.barrier, barrier)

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

    end = blocking(Exchange.end)
    abort = blocking(Exchange.abort)
    readmit = blocking(Exchange.readmit)
    dismiss = blocking(Exchange.dismiss)
    statistics = blocking(Exchange.statistics)
