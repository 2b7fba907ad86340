"""The send path of an exchange: collects small batches into steps before they are partitioned.

A batch takes one of three ways:

* It is **sent alone**, and its call waits for credit: if the exchange is quiet, if the batch is
  large or the first of its schema, or if no rows can be held.
* It is **held** with the pending rows, and its call returns at once.
* It **completes a step**, which has reached its size or has waited ``LINGER_S``.

Invariant: sending the pending rows never waits. They are held only while the windows together have
room for them, and are then queued even if one node's part exceeds its window. So whatever must
follow them, such as a barrier, a dismissal or a loss, first sends them without an ``await``, and a
cancelled call cannot lose the rows of earlier calls. See "Steps" in ``docs/design/window.md``.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from math import inf
from threading import RLock
from typing import Final

import anyio
import pyarrow as pa

from laminar.arrow.codec import (
    ArrowData,
    batches_to_send,
    empty_batch,
    overhead_bytes,
    size_of,
    split_rows,
)
from laminar.arrow.collector import Collector, wanted_step_bytes
from laminar.arrow.concatenation import Concatenator
from laminar.arrow.ipc_limits import is_carried
from laminar.arrow.known_schema import KnownSchema
from laminar.model import NodeId
from laminar.partition.fingerprint import Agreement
from laminar.partition.partitioner import Partitioner, Parts
from laminar.partition.step_splitter import StepSplitter
from laminar.shuffle.exchange.output import ExchangeOutput
from laminar.shuffle.exchange.pending_rows import Call, Layout, PendingRows, SmallBatch
from laminar.shuffle.outbound.unsent_parts import UnsentParts
from laminar.shuffle.sender import ShuffleSender
from laminar.support.time_slice import TimeSlice
from laminar.wire.messages import Barrier, Watermark

LINGER_S: Final = 0.003
"""How long a row waits for others at most."""

PART_S: Final = 0.0001
"""About how long the event loop takes to write one part. A caller that waits for that has not
paused by itself."""

PEERS_PER_WINDOW: Final = 32
"""A step has at most one window, or one for every so many peers."""

_new_small = tuple.__new__
"""Constructs a named tuple in half the time of calling its class."""


class Steps:
    """Decides when the rows of ``output`` leave. ``fail`` gets an error that no call can raise."""

    def __init__(
        self,
        output: ExchangeOutput,
        sender: ShuffleSender,
        partitioner: Partitioner,
        agreement: Agreement,
        fail: Callable[[Exception], None],
    ) -> None:
        self.pending = PendingRows(sender._budget, sender._collecting)
        self.has_ended = False
        self._output, self._sender, self._agreement, self.fail = output, sender, agreement, fail
        self._splitter = splitter = StepSplitter(partitioner)
        self._nodes = len(partitioner.nodes)
        self._choosing: AbstractContextManager[object] = nullcontext()
        """Keeps two threads out of a partitioner that has a state."""
        if splitter.has_steps and not splitter.is_stateless:
            self._choosing = RLock()
        self._slice = TimeSlice()
        self._layout: Layout | None = None
        """That of the latest batch that was looked at."""
        self._checked: Layout | None = None
        """That of the latest batch that was sent alone, and has thereby passed all checks."""
        self._sends = self._broadcasts = 0
        """The calls in progress that may wait for credit."""
        self._last_nodes: Sequence[NodeId] = ()
        self._was_shared = False
        """Whether the last step had more than one batch."""
        self._quiet_at = -inf
        self._due_at = inf
        self._has_timer = False

    # -- any thread ----------------------------------------------------------------------

    def batches_of(self, data: ArrowData) -> tuple[Iterable[pa.RecordBatch], bool]:
        """The batches to send for ``data``, and whether it is known to be only one."""
        if isinstance(data, pa.RecordBatch):
            batches = self._cut(data)
            return batches, len(batches) == 1
        if isinstance(data, pa.Table) and self._splitter.is_stateless and data.num_columns:
            chunks = list(batches_to_send(data))
            if len(chunks) == 1:
                return self.batches_of(chunks[0])
            shared = self._layout_of(chunks[0]).collector
            return self._cut_all(
                Collector(shared.concatenator, shared.step_bytes).steps(chunks)
            ), False
        return self._cut_all(batches_to_send(data)), False

    def _cut_all(self, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        return (piece for batch in batches for piece in self._cut(batch))

    def _cut(self, batch: pa.RecordBatch) -> list[pa.RecordBatch]:
        """Partitioning a large batch at once would copy it into fresh memory."""
        if not self._splitter.is_by_key or self._nodes == 1:
            return [batch]
        step_bytes = self._layout_of(batch).collector.step_bytes
        if size_of(batch) <= 2 * step_bytes:
            return [batch]
        return [piece.rows for piece in split_rows(batch, step_bytes, sys.maxsize)]

    def _layout_of(self, batch: pa.RecordBatch) -> Layout:
        layout = self._layout
        if layout is None or not layout.schema.matches(batch.schema):
            config, peers = self._sender.config, self._nodes // self._splitter.copies
            tagged = self._splitter.tag(batch.slice(0, 0))
            # A unified dictionary would go to every node that gets any row of the step.
            concatenator = Concatenator(tagged.schema, unified_bytes_max=0)
            step_bytes = min(
                wanted_step_bytes(concatenator, peers),
                config.window_bytes * max(PEERS_PER_WINDOW, peers) // PEERS_PER_WINDOW,
                config.max_frame_bytes // 2,
                self._sender._budget.shared_bytes // 2,
            )
            batch_bytes_max = min(step_bytes, config.window_bytes) // 2
            schema_bytes = overhead_bytes(empty_batch(batch.schema))
            if not is_carried(batch.schema) or schema_bytes > config.max_frame_bytes // 4:
                batch_bytes_max = -1  # only a call that has rows for another node may fail
            collector = Collector(concatenator, step_bytes)
            layout = self._layout = Layout(KnownSchema(batch.schema), collector, batch_bytes_max)
        return layout

    def small(self, batch: pa.RecordBatch) -> SmallBatch | None:
        """``batch``, if it may be part of the next step. Raises what the partitioner raises."""
        layout = self.pending.layout
        if layout is None or not layout.schema.matches(batch.schema):
            return None
        collector = layout.collector
        size = collector.added_bytes(batch)
        if size > layout.batch_bytes_max or self._agreement.would_learn(batch):
            return None
        if not batch.num_rows and self._output.owes_schema:
            return None
        if collector.concatenator.encoded_columns and self._may_overflow_frame(batch, layout):
            return None
        if not self._splitter.is_stateless:
            with self._choosing:
                batch = self._splitter.tag(batch)
        return _new_small(SmallBatch, (batch, size, layout))

    def _may_overflow_frame(self, batch: pa.RecordBatch, layout: Layout) -> bool:
        """Only encoding shows whether large dictionaries fit, and the caller must see the error."""
        dictionaries = layout.collector.concatenator.dictionary_buffers(batch)
        return sum(dictionaries.values()) > self._sender.config.max_frame_bytes // 4

    # -- the event loop ------------------------------------------------------------------

    def may_wait(self) -> bool:
        """Whether a further batch or watermark may wait for others."""
        if self.pending.size_bytes:
            return self._slice.now() < self._due_at
        return self.pending.layout is not None and not self._is_quiet()

    def _is_quiet(self) -> bool:
        """After a pause; or if the last batch is consumed, as when each one gets an answer."""
        if self._slice.now() >= self._quiet_at:
            return True
        return not self._was_shared and self._output.lanes.is_consumed(self._last_nodes)

    def hold(self, batch: SmallBatch, call: Call) -> bool:
        """Hold ``batch`` until its step is complete or due, if there is room."""
        if not self.pending.add(batch, call):
            return False
        if self._due_at == inf:
            self._start_timer()
        return True

    def schedule(self) -> None:
        """Another thread has added the first pending rows: send them now, or when they are due."""
        if self.pending.size_bytes and self._due_at == inf:
            if self._is_quiet():
                self.flush()
                self._reopen()
            else:
                self._start_timer()

    def _start_timer(self) -> None:
        self._due_at = self._slice.now() + LINGER_S
        if not self._has_timer:
            self._has_timer = True
            self._sender._check_open().start_soon(self._send_when_due)

    async def _send_when_due(self) -> None:
        while (due_at := self._due_at) < inf:
            await anyio.sleep(max(0.0, due_at - self._slice.now()))
            if self._due_at == due_at:
                self.flush()
                self._reopen()
        self._has_timer = False

    async def send(
        self, batch: pa.RecordBatch, small: SmallBatch | None, unsent: UnsentParts, call: Call
    ) -> None:
        """Send one batch of a call. ``small`` is the result of :meth:`small`, if it has one."""
        may_wait = not unsent.failures and self.may_wait()
        if small is None and (may_wait or (self.pending.size_bytes and not unsent.failures)):
            small = self.small(batch)
        if small is not None and may_wait and self.hold(small, call):
            return
        if small is not None and small.layout is self.pending.layout and self.pending.size_bytes:
            await self._complete_step(small, unsent, call)
        else:
            await self._send_alone(batch, small, unsent)
        if small is not None and not unsent.failures:
            await self._wait_for_budget(small.layout.collector.step_bytes)
        self._quiet_at = self._slice.now() + LINGER_S + PART_S * len(self._last_nodes)

    async def _complete_step(self, last: SmallBatch, unsent: UnsentParts, call: Call) -> None:
        self.flush(last, call)
        self._output.check_open()
        if self._output.lanes.is_overdrawn:
            # Like a batch that is sent alone, this one waits only for its own nodes.
            parts = self._output.by_node(self._splitter.split_step(last.rows))
            if call is None:
                unsent.advance(parts)
            unsent.failures |= await self._output.wait_for_windows([node for node, _ in parts])
        self._reopen()
        await self._let_writers_run(unsent)

    async def _wait_for_budget(self, step_bytes: int) -> None:
        """With many peers, wait for room for a full step, which costs no more than a short one.

        If the budget stops draining, give up after about the time that sending a step takes.
        """
        budget, period_s = self._sender._budget, PART_S * len(self._last_nodes)
        if period_s <= LINGER_S:
            return
        least, deadline = inf, inf
        while budget.used_bytes + step_bytes > budget.shared_bytes and not self._output.closed:
            if budget.used_bytes < least:
                least, deadline = budget.used_bytes, self._slice.now() + period_s
            elif self._slice.now() >= deadline:
                return
            await anyio.sleep(LINGER_S)

    async def _let_writers_run(self, unsent: UnsentParts) -> None:
        """Yield after a step, not before it, so that its rows are sent from the CPU's cache."""
        if self._slice.over() and not unsent.failures:  # a cancellation would hide them
            await self._slice.renew()

    async def _send_alone(
        self, batch: pa.RecordBatch, small: SmallBatch | None, unsent: UnsentParts
    ) -> None:
        self.flush()
        self._output.check_open()
        self._output.check_not_idle(batch)
        with self._choosing:
            splitter = self._splitter
            parts = splitter.split(batch) if small is None else splitter.split_step(small.rows)
        await self.send_parts(batch, parts, unsent)
        if splitter.has_steps and batch.num_columns and not unsent.failures:
            self.flush()  # another call may have collected rows meanwhile, with another schema
            self._checked = self._layout_of(batch)
            self._checked.collector.count_dictionaries(batch)
            self._reopen()

    async def send_parts(self, batch: pa.RecordBatch, parts: Parts, unsent: UnsentParts) -> None:
        """Send a batch that is split already, when nothing is pending."""
        self._sends += 1
        try:
            self._last_nodes = await self._output.send(batch, parts, unsent)
        finally:
            self._sends -= 1
        self._was_shared = False
        await self._let_writers_run(unsent)

    async def broadcast(self, message: Barrier | Watermark) -> None:
        """Send ``message`` to all nodes, behind the pending rows."""
        self.flush()
        self._broadcasts += 1  # a step could pass the message on a channel where it has to wait
        try:
            await self._output.broadcast(message)
        finally:
            self._broadcasts -= 1
        self._reopen()

    def flush(self, last: SmallBatch | None = None, call: Call = None) -> None:
        """Queue all that is pending, followed by ``last``. The next batch is sent alone."""
        layout, self._due_at = self.pending.layout, inf
        if layout is None:
            return
        batches, watermark = self.pending.take()
        if last is not None:
            batches.setdefault(call, []).append(last.rows)
        if self._output.closed or (watermark is None and not any(batches.values())):
            return
        self._was_shared = sum(map(len, batches.values())) > 1
        splitter, nodes = self._splitter, []
        try:
            for unsent, collected in batches.items():
                for step in layout.collector.join(collected):
                    parts = splitter.split_step(step)
                    nodes += self._output.push(splitter.untag(step), parts, unsent)
            if watermark is not None:
                self._output.lanes.push_watermark(watermark)
        except Exception as error:  # noqa: BLE001 - the calls that sent the rows have returned
            self.fail(error)
        self._last_nodes = nodes
        self._quiet_at = self._slice.now() + LINGER_S + PART_S * len(nodes)

    def channel_failed(self, node: NodeId) -> None:
        """The pending rows for ``node`` are part of the loss, which the next call must raise."""
        self.flush()
        self._output.lanes.suspect(node)

    def _reopen(self) -> None:
        """Hold rows again, if nothing that is sent next could fail or have to wait."""
        layout, lanes = self._checked, self._output.lanes
        if layout is None or self.has_ended or self._broadcasts or not self._output.accepts_rows:
            return
        copies = self._splitter.copies
        if room_bytes := lanes.room_bytes(layout.collector.step_bytes * copies) // copies:
            holds_watermarks = not self._sends and lanes.has_room_for_watermark()
            self.pending.open(layout, room_bytes, holds_watermarks=holds_watermarks)
