"""The runtime of a job on one worker: all stages of its plan, as tasks of each epoch."""

from __future__ import annotations

from collections import Counter
from contextlib import AsyncExitStack, closing

import anyio
import anyio.to_thread

from laminar.checkpoint.epoch import JobEpoch
from laminar.checkpoint.exchange import JobExchange
from laminar.flow.execution_plan import Link, Plan, SourceStage
from laminar.flow.operators.watermarks import BEGIN_OF_TIME, END_OF_TIME
from laminar.flow.runtime.source_reader import SourceReader, restored_watermark, share
from laminar.flow.runtime.stage_executor import StageRun
from laminar.partition.keyless_partitioners import SinglePartitioner
from laminar.state.keyed_state import KeyedState


class Runtime:
    """Runs all stages of a plan in each epoch."""

    def __init__(self, plan: Plan, node: str) -> None:
        self._plan = plan
        self._node = node
        self._watermarks: dict[str, int] = {}
        """By source."""
        self._kept: dict[str, KeyedState] = {}
        self.counts: Counter[str] = Counter()
        """Rows ``read``, ``written`` and ``late`` by this worker, repeated ones included."""

    @property
    def watermark(self) -> int | None:
        """The event time up to which this worker has read, while that means anything."""
        watermark = min(self._watermarks.values(), default=BEGIN_OF_TIME)
        return None if watermark in (BEGIN_OF_TIME, END_OF_TIME) else watermark

    async def work(self, epoch: JobEpoch) -> None:
        """Take part in an epoch until the input ends. Cancelled when the epoch is over before."""
        plan = self._plan
        async with AsyncExitStack() as stack:
            links = {
                link.name: await stack.enter_async_context(self._exchange(epoch, link))
                for link in plan.links
            }
            watermarks = {
                stage.output.name: restored_watermark(stage, epoch.positions)
                for stage in plan.sources
            }
            runs = []
            for stage in reversed(plan.stages):  # those first whose rows others get
                watermark = min(watermarks[link.name] for link in stage.inputs)
                run = StageRun(stage, epoch, links, watermark, self.counts, self._kept, self._node)
                await anyio.to_thread.run_sync(run.restore)
                if isinstance(stage.output, Link):
                    watermarks[stage.output.name] = run.output_watermark
                runs.append(run)
            async with anyio.create_task_group() as tasks:
                for run in runs:
                    for side in range(len(run.stage.inputs)):
                        tasks.start_soon(run.receive, side)
                for source in plan.sources:
                    tasks.start_soon(self._read, epoch, source, links[source.output.name])

    def _exchange(self, epoch: JobEpoch, link: Link) -> JobExchange:
        by = link.columns or SinglePartitioner(self._node)
        forwards = all(stage.output != link for stage in self._plan.sources)
        # Restored watermarks are those of the sources: rows that a barrier overtook would be late.
        timed = any(stage.event_time is not None for stage in self._plan.sources)
        return epoch.exchange(link.name, by, forwards=forwards, aligned=timed)

    async def _read(self, epoch: JobEpoch, stage: SourceStage, rows: JobExchange) -> None:
        """Read this worker's share, and send it."""
        splits = share(stage.source.splits(), self._node, epoch.nodes)
        self._watermarks[stage.name] = BEGIN_OF_TIME
        with closing(SourceReader(stage, splits, epoch.positions)) as reader:
            async with rows.source() as source:
                while True:
                    turn = await anyio.to_thread.run_sync(reader.read)
                    self.counts["read"] += turn.rows
                    if turn.positions is not None:
                        await source.send(turn.batch, turn.positions)
                    if turn.watermark > self._watermarks[stage.name]:
                        self._watermarks[stage.name] = turn.watermark
                        await source.watermark(turn.watermark)
                    if turn.ended:
                        return
