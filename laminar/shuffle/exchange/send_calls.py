"""A ``send`` of an exchange, batch by batch: it tries all nodes before it raises a failure.

The blocking API uses the single operations, so that it reads its input off the event loop.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import pyarrow as pa

from laminar.arrow.codec import ArrowData
from laminar.errors import PartitionerMismatchError
from laminar.partition.partitioner import Parts
from laminar.shuffle.exchange.input_monitor import InputMonitor
from laminar.shuffle.exchange.output import ExchangeOutput
from laminar.shuffle.exchange.pending_rows import Call, SmallBatch
from laminar.shuffle.exchange.steps import Steps
from laminar.shuffle.outbound.unsent_parts import UnsentParts


@dataclass(eq=False)
class SendCalls:
    """Runs the calls of one exchange."""

    _steps: Steps
    _output: ExchangeOutput
    _monitor: InputMonitor
    _check_open: Callable[[], None]
    """Raises if the exchange is closed or has failed."""

    async def send(self, data: ArrowData, small: SmallBatch | None) -> None:
        """A whole call. ``small`` is ``data`` as the steps have prepared it, if they have."""
        batches, is_single = self._steps.batches_of(data)
        unsent = self.begin()
        try:
            for batch in batches:
                await self.send_batch(batch, small, unsent, None if is_single else unsent)
                if self._output.stopped and not self._output.needs_rows:
                    break
        finally:
            self._steps.pending.end_call(unsent)
        self.finish(unsent)

    async def send_parts(self, batch: pa.RecordBatch, parts: Parts) -> None:
        """A whole call, for a caller that collects and splits its own steps."""
        self._check_open()
        unsent = self.begin()
        await self._sending(self._steps.send_parts(batch, parts, unsent), unsent)
        self.finish(unsent)

    def begin(self) -> UnsentParts:
        """The state of a new call."""
        return UnsentParts(self._output.lanes.progress)

    async def send_batch(
        self, batch: pa.RecordBatch, small: SmallBatch | None, unsent: UnsentParts, call: Call
    ) -> None:
        """Send one batch, and record the nodes that fail in ``unsent``."""
        self._check_open()
        await self._sending(self._steps.send(batch, small, unsent, call), unsent)

    def finish(self, unsent: UnsentParts) -> None:
        unsent.raise_failures(f"exchange {self._output.channel!r}")

    async def _sending(self, send: Awaitable[None], unsent: UnsentParts) -> None:
        try:
            await send
        except PartitionerMismatchError as error:
            self._steps.fail(error)
            raise
        for peer in unsent.failures:
            self._monitor.postpone(peer)
