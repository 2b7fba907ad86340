"""Drives the sources of one worker in one epoch, and shares their progress with other workers."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import closing
from functools import partial
from typing import Final

import anyio
import anyio.to_thread

from laminar.checkpoint.exchange import JobExchange, Source
from laminar.flow.connectors.source_context import READING, SourceContext
from laminar.flow.connectors.sources import Item
from laminar.flow.execution_plan import DEAD_LETTERS
from laminar.flow.operators.times import END_OF_TIME
from laminar.flow.runtime.read_ahead import ReadAhead
from laminar.flow.runtime.source_reader import SourceReader, Turn
from laminar.flow.runtime.step_meter import StepMeter
from laminar.flow.runtime.watermarks import Reports, decode_reports, encode_reports
from laminar.wire.messages import Data

PAUSE_S: Final = 0.01
REPORT_INTERVAL_S: Final = 0.05

TURN_MAX_S: Final = 0.25
"""One poll counts at most this much towards idleness, so that backpressure makes no split idle."""


class SourceRun:
    """Reads a source into its exchanges."""

    def __init__(
        self,
        reader: SourceReader,
        links: Mapping[str, JobExchange],
        counts: Counter[str],
        meter: StepMeter,
    ) -> None:
        self._reader = reader
        self._links = links
        self._counts, self._meter = counts, meter
        self._polled_at = time.monotonic()
        self.is_done = False
        """Whether the last watermarks of this run are sent."""

    async def run(self, context: SourceContext) -> None:
        """Run until the source has ended and the last barrier is sent, as a task of its own."""
        reader = self._reader
        READING.set(context)
        first, *others = (self._links[branch.name] for branch in reader.stage.outputs)
        read = reader.stage.source.read(dict(reader.positions))
        ordered = reader.stage.source.ordered
        # A poll waits for rows, so many quiet sources would occupy all the shared threads.
        in_own_thread = partial(anyio.to_thread.run_sync, limiter=anyio.CapacityLimiter(1))
        with closing(ReadAhead(read, ordered=ordered, until_idle=reader.stops_early)) as items:
            async with first.source(*others) as source:
                await self._send(source, reader.start())
                while not (reader.ended or reader.is_caught_up):
                    if reader.should_pause():
                        with self._meter.paused:
                            await anyio.sleep(PAUSE_S)
                    else:
                        await self._send(source, await in_own_thread(self._poll, items))
                if reader.is_caught_up:
                    await self._settle(source)
                self.is_done = True

    async def _settle(self, source: Source) -> None:
        """Keep the watermarks moving until all workers have read their shares."""
        while not self._reader.is_settled:
            await self._send(source, self._take(None))
            await anyio.sleep(PAUSE_S)
        await self._send(source, self._take(None))

    def _poll(self, items: ReadAhead) -> Turn:
        try:
            with self._meter.reading:
                item = next(items)
        except StopIteration:
            reader = self._reader
            return reader.catch_up() if reader.stops_early else reader.advance_to(END_OF_TIME)
        return self._take(item)

    def _take(self, item: Item | None) -> Turn:
        before, self._polled_at = self._polled_at, time.monotonic()
        elapsed_s = min(self._polled_at - before, TURN_MAX_S)
        with self._meter.working:
            return self._reader.take(item, time.time_ns() // 1000, round(elapsed_s * 1e6))

    async def _send(self, source: Source, turn: Turn) -> None:
        self._counts["read"] += turn.rows
        letters = (batch for name, batch in turn.batches if name.startswith(DEAD_LETTERS))
        self._counts["dead_letters"] += sum(map(len, letters))
        self._meter.rows_in += turn.rows
        self._meter.rows_out += sum(batch.num_rows for _, batch in turn.batches)
        await self._meter.sending(self._send_atomically(source, turn))
        if turn.watermarks:
            self._meter.watermark = self._reader.watermark

    async def _send_atomically(self, source: Source, turn: Turn) -> None:
        async with source.atomic(turn.positions):
            for name, batch in turn.batches:
                await self._links[name].send(batch)
            for name, watermark in turn.watermarks.items():
                await self._links[name].watermark(watermark)


async def send_reports(
    exchange: JobExchange, reports: Reports, worker: int, sources: Sequence[SourceRun]
) -> None:
    """Broadcast this worker's reports until its sources have ended."""
    sent, ended = None, False
    async with exchange.source() as source:
        while not ended:
            await anyio.sleep(REPORT_INTERVAL_S)
            ended = all(run.is_done for run in sources)
            own = [link_reports[worker] for link_reports in reports.values()]
            if own != sent:
                sent = own
                await source.send(encode_reports(reports, worker), {})


async def receive_reports(
    exchange: JobExchange, reports: Reports, worker: int, nodes: Sequence[str]
) -> None:
    """Keep the reports of the other workers up to date."""
    async for peer, message in exchange:
        if isinstance(message, Data) and peer != nodes[worker]:
            for name, report in decode_reports(message.batch).items():
                reports[name][nodes.index(peer)] = report
