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
from laminar.flow.operators.times import BEGIN_OF_TIME
from laminar.flow.runtime.final_watermark import decode_watermark
from laminar.flow.runtime.stage_core import Emitted, StageCore
from laminar.flow.runtime.stage_output import ToSink
from laminar.flow.runtime.staged_output import ToStagedSink
from laminar.flow.runtime.step_meter import StepMeter, step_key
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
        meters: Mapping[str, StepMeter],
    ) -> None:
        self.stage = stage = core.stage
        self._core = core
        self._epoch = epoch
        self._links = links
        self._ended = 0
        self._sent_watermark: int | None = None
        self._turn = anyio.Lock(fast_acquire=True)
        self._at_barrier = 0
        """The number of inputs that wait for the others to reach a barrier."""
        self._aligned = anyio.Event()
        self._meter = meters[step_key("stage", stage.name)]
        self._sink_meters: dict[str, StepMeter] = {}
        self._outputs = [links[name] for name in stage.output_links]
        self.sinks: dict[str, ToSink | ToStagedSink] = {}
        # Late rows do not count as written.
        for branches, counter in ((stage.outputs, counts), (stage.late.values(), Counter())):
            for branch in branches:
                if branch.sink is None:
                    continue
                name, sink = branch.name, branch.sink
                self._sink_meters[name] = meter = meters[step_key("sink", name)]
                if isinstance(sink, StagedSink):
                    self.sinks[name] = ToStagedSink(name, sink, epoch, counter, meter.working)
                else:
                    self.sinks[name] = ToSink(name, sink, epoch, counter, meter.working)
        self._show_watermarks(BEGIN_OF_TIME, BEGIN_OF_TIME)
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
                    self._meter.rows_in += batch.num_rows
                    await self._deliver(self._core.process(link, batch))
            elif isinstance(message, Watermark):
                async with self._turn:
                    if self._core.advance(link, message.timestamp):
                        await self._fire()
            elif isinstance(message, Barrier):
                await self._align(message)
        self._ended += 1
        if self._ended == len(self.stage.inputs):
            for output in self._outputs:
                await output.end()

    async def _align(self, barrier: Barrier) -> None:
        """Hold each input at a barrier, until the last one has reached it and saved the state."""
        self._at_barrier += 1
        if self._at_barrier < len(self.stage.inputs):
            await self._aligned.wait()
            return
        async with self._turn:
            await self._checkpoint(barrier)
        self._aligned.set()
        self._at_barrier, self._aligned = 0, anyio.Event()

    async def _fire(self) -> None:
        await self._deliver(self._core.fire())
        if (watermark := self._core.output_watermark) != self._sent_watermark:
            self._sent_watermark = watermark
            for output in self._outputs:
                await self._meter.sending(output.watermark(watermark))
        self._show_watermarks(self._core.operator.watermark, decode_watermark(watermark)[0])

    def _show_watermarks(self, of_input: int, of_output: int) -> None:
        self._meter.watermark = of_input
        for meter in self._sink_meters.values():
            meter.watermark = of_output

    async def _deliver(self, emitted: Emitted) -> None:
        done = False
        while not done:
            with self._meter.working:
                outgoing, done = await anyio.to_thread.run_sync(self._compute, emitted)
            for name, batch in outgoing:
                await self._meter.sending(self._links[name].send(batch))
            for sink in self.staged:
                await self._meter.sending(sink.make_room())

    def _compute(self, emitted: Emitted) -> tuple[list[tuple[str, pa.RecordBatch]], bool]:
        """Write to sinks and collect rows to send; returns them, and whether ``emitted`` ended."""
        outgoing: list[tuple[str, pa.RecordBatch]] = []
        rows = size = 0
        for branch, batch in emitted:
            self._meter.rows_out += batch.num_rows
            if branch.sink is not None:
                meter = self._sink_meters[branch.name]
                meter.rows_in += batch.num_rows
                with self._meter.blocked, meter.working:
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
        with self._meter.working:
            if self._core.states:
                await anyio.to_thread.run_sync(self._core.operator.flush)
            for name, state in self._core.states.items():
                self._epoch.save(barrier, name, state)
        for output in self._outputs:
            await self._meter.sending(output.barrier(barrier))
        for sink in self.sinks.values():
            await sink.barrier(barrier)
