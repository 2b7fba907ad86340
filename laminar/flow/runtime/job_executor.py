"""The runtime of a job on one worker: all stages of its plan, as tasks of each epoch."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import anyio
import anyio.to_thread

from laminar.checkpoint.epoch import JobEpoch
from laminar.checkpoint.exchange import JobExchange
from laminar.flow.connectors.source_context import SourceContext
from laminar.flow.execution_plan import Link, Plan, Stage
from laminar.flow.operators.evolution import EvolvingState
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME
from laminar.flow.runtime.source_executor import SourceRun, receive_reports, send_reports
from laminar.flow.runtime.source_positions import SavedPositions
from laminar.flow.runtime.source_reader import SourceReader, initial_reports
from laminar.flow.runtime.stage_core import StageCore, restore_stages
from laminar.flow.runtime.stage_executor import StageRun
from laminar.flow.runtime.stage_output import abandon_uncommitted, open_removed_sinks
from laminar.flow.runtime.stage_states import AnyState, State
from laminar.flow.runtime.step_meter import StepMeter, step_key
from laminar.partition.keyless_partitioners import BroadcastPartitioner, SinglePartitioner
from laminar.state.memory_guard import MemoryGuard


class Runtime:
    """Runs all stages of a plan in each epoch."""

    def __init__(self, plan: Plan, node: str, *, is_watched: bool) -> None:
        self.is_watched = is_watched
        self._plan = plan
        self._node = node
        self._readers: list[SourceReader] = []
        self._kept: dict[str, Any] = {}
        """The state of the previous epoch, which can be rolled back without reading it."""
        self._states: dict[str, State] = {}
        self._guard = MemoryGuard(1, self._sizes)
        self.counts: Counter[str] = Counter()
        """Rows ``read``, ``written`` and ``late`` on this worker, including replayed ones."""
        self.meters: defaultdict[str, StepMeter] = defaultdict(StepMeter)
        for sender in plan.senders if is_watched else ():
            key = step_key("stage" if isinstance(sender, Stage) else "source", sender.name)
            sender.outputs = self.meters[key].with_timed_functions(sender.outputs)

    @property
    def watermark(self) -> int | None:
        """The event time up to which this worker has read, if any."""
        watermark = min((reader.watermark for reader in self._readers), default=BEGIN_OF_TIME)
        return None if watermark in (BEGIN_OF_TIME, END_OF_TIME) else watermark

    async def work(self, epoch: JobEpoch, neighbours: int) -> None:
        """Take part in an epoch until the input ends. Cancelled if the epoch ends first.

        ``neighbours`` is the number of workers on this machine, including this one.
        """
        # Each source sends a final watermark, and the stages need the minimum of those.
        epoch._participant.ends_release_watermarks = False
        self._guard = MemoryGuard(neighbours, self._sizes)
        self._states = dict(self._kept)
        plan, nodes = self._plan, sorted(epoch.nodes)
        worker, saved = nodes.index(epoch.node), SavedPositions(plan, epoch.positions)
        reports = initial_reports(plan, len(nodes))
        self._readers = [
            SourceReader(plan, stage, saved, reports, worker, len(nodes)) for stage in plan.sources
        ]
        async with AsyncExitStack() as stack:
            links = {}
            for link in plan.links:
                links[link.name] = await stack.enter_async_context(self._exchange(epoch, link))
            progress = None
            if reports and len(nodes) > 1:
                progress = epoch.exchange("progress", BroadcastPartitioner(nodes))
                await stack.enter_async_context(progress)
            restore = partial(self._restore, epoch)
            cores = await anyio.to_thread.run_sync(
                restore_stages, plan, saved, restore, self.counts
            )
            self._keep_states(cores)
            runs = [StageRun(core, epoch, links, self.counts, self.meters) for core in cores]
            sinks = {name: sink for run in runs for name, sink in run.sinks.items()}
            open_removed_sinks(epoch, sinks, is_committed=plan.is_committed)
            await anyio.to_thread.run_sync(abandon_uncommitted, epoch, sinks)
            async with anyio.create_task_group() as tasks:
                for run in runs:
                    for staged in run.staged:
                        tasks.start_soon(staged.commit_backlog)
                    for number in range(len(run.stage.inputs)):
                        tasks.start_soon(run.receive, number)
                sources = []
                for reader in self._readers:
                    name, splits = reader.stage.name, saved.splits(reader.stage)
                    meter = self.meters[step_key("source", name)]
                    sources.append(SourceRun(reader, links, self.counts, meter))
                    context = SourceContext(
                        epoch.store, epoch.job, name, splits, reader.event_times
                    )
                    tasks.start_soon(sources[-1].run, context)
                if progress is not None:
                    tasks.start_soon(send_reports, progress, reports, worker, sources)
                    tasks.start_soon(receive_reports, progress, reports, worker, nodes)

    def _keep_states(self, cores: Sequence[StageCore]) -> None:
        """Track the states that the stages use, and keep the keyed ones for the next epoch."""
        self._states = {name: state for core in cores for name, state in core.states.items()}
        states = self._states.items()
        self._kept = {name: state for name, state in states if isinstance(state, EvolvingState)}

    def _restore(self, epoch: JobEpoch, name: str, empty: AnyState) -> AnyState:
        state: AnyState = self._kept.get(name, empty)
        self._states[name], state.reserve = state, self._guard.check
        state.restore(epoch.state(name), epoch.store)
        return state

    def _sizes(self) -> Iterator[tuple[str, int]]:
        states = list(self._states.items())
        for stage in self._plan.stages:
            if stage.operator is not None:
                own = (state for name, state in states if name.startswith(f"{stage.name}-"))
                yield stage.description, sum(state.nbytes for state in own)

    def _exchange(self, epoch: JobEpoch, link: Link) -> JobExchange:
        by = link.columns or SinglePartitioner(self._node)
        forwards = all(source.outputs[0].name != link.name for source in self._plan.sources)
        # Restored watermarks are those of the sources: rows that a barrier overtook would be late.
        timed = any(branch.event_time for branch in self._plan.source_branches)
        return epoch.exchange(link.name, by, forwards=forwards, aligned=timed)
