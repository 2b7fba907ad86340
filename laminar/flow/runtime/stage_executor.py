"""Drives one stage on one worker in one epoch. Operators and user functions run in threads.

Invariant: only one thread runs for a stage at a time, and none while its state is captured.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

import anyio
import anyio.to_thread
import pyarrow as pa

from laminar.arrow.codec import size_of
from laminar.checkpoint.epoch import JobEpoch
from laminar.checkpoint.exchange import JobExchange
from laminar.flow.operators.grouping import BATCH_BYTES_MAX
from laminar.flow.runtime.input_alignment import Gate
from laminar.flow.runtime.stage_core import Emitted, StageCore
from laminar.flow.runtime.stage_output import ToSink
from laminar.flow.runtime.staged_output import ToStagedSink
from laminar.flow.staging.sink import StagedSink
from laminar.wire.messages import Barrier, Data, Watermark

ROWS_MAX: Final = 65_536
"""Small input batches are concatenated, and output is collected, up to this many rows."""

ORDERED_ROWS_MAX: Final = 8192
"""The batches of several senders, once concatenated, would have to be sorted."""


class StageRun:
    """Connects a stage to its exchanges and sinks."""

    def __init__(
        self,
        core: StageCore,
        epoch: JobEpoch,
        links: Mapping[str, JobExchange],
        counts: Counter[str],
    ) -> None:
        self.stage = stage = core.stage
        self._core = core
        self._epoch = epoch
        self._links = links
        self._ended = 0
        self._sent_watermark: int | None = None
        self._turn = anyio.Lock(fast_acquire=True)
        self._gate = Gate(len(stage.inputs))
        self._outputs = [links[name] for name in stage.output_links]
        self.sinks: dict[str, ToSink | ToStagedSink] = {}
        # Late rows do not count as written.
        for branches, counter in ((stage.outputs, counts), (stage.late.values(), Counter())):
            for branch in branches:
                if isinstance(branch.sink, StagedSink):
                    self.sinks[branch.name] = ToStagedSink(branch.name, branch.sink, epoch, counter)
                elif branch.sink is not None:
                    self.sinks[branch.name] = ToSink(branch.name, branch.sink, epoch, counter)
        self.staged = [sink for sink in self.sinks.values() if isinstance(sink, ToStagedSink)]

    async def receive(self, number: int) -> None:
        """Process one input until it ends."""
        link = self.stage.inputs[number]
        rows = self._links[link.name]
        if number == 0:
            async with self._turn:
                await self._deliver(self._core.start())
        async for _, message in rows:
            if isinstance(message, Data):
                async with self._turn:
                    most = ORDERED_ROWS_MAX if self.stage.sorts_rows else ROWS_MAX
                    batch = rows.more_rows(message.batch, most)
                    await self._deliver(self._core.process(link, batch))
            elif isinstance(message, Watermark):
                async with self._turn:
                    if self._core.advance(link, message.timestamp):
                        await self._fire()
            elif isinstance(message, Barrier) and await self._gate.arrive(number):
                async with self._turn:
                    await self._checkpoint(message)
                self._gate.open()
        self._ended += 1
        if self._ended == len(self.stage.inputs):
            for output in self._outputs:
                await output.end()

    async def _fire(self) -> None:
        await self._deliver(self._core.fire())
        if (watermark := self._core.output_watermark) != self._sent_watermark:
            self._sent_watermark = watermark
            for output in self._outputs:
                await output.watermark(watermark)

    async def _deliver(self, emitted: Emitted) -> None:
        done = False
        while not done:
            outgoing, done = await anyio.to_thread.run_sync(self._compute, emitted)
            for name, batch in outgoing:
                await self._links[name].send(batch)
            for sink in self.staged:
                await sink.make_room()

    def _compute(self, emitted: Emitted) -> tuple[list[tuple[str, pa.RecordBatch]], bool]:
        """Write to sinks and collect rows to send; returns them, and whether ``emitted`` ended."""
        outgoing: list[tuple[str, pa.RecordBatch]] = []
        rows = size = 0
        for branch, batch in emitted:
            if branch.sink is not None:
                self.sinks[branch.name].write(batch)
                if any(sink.is_full for sink in self.staged):
                    return outgoing, False
                continue
            outgoing.append((branch.name, batch))
            rows += batch.num_rows
            size += size_of(batch)
            if rows >= ROWS_MAX or size >= BATCH_BYTES_MAX:
                return outgoing, False
        return outgoing, True

    async def _checkpoint(self, barrier: Barrier) -> None:
        if self._core.states:
            await anyio.to_thread.run_sync(self._core.operator.flush)
        for name, state in self._core.states.items():
            self._epoch.save(barrier, name, state)
        for output in self._outputs:
            await output.barrier(barrier)
        for sink in self.sinks.values():
            await sink.barrier(barrier)
