"""The steps before any row moves: planning, and for a random shuffle, counting the rows."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

import anyio.to_thread

from laminar.batch.planner.request import PlanRequest
from laminar.errors import LaminarError
from laminar.hosting.supervisor import Exited, WaitExpired
from laminar.io.read.plan import Layout, Plan, Split
from laminar.repartition.coordinator.loss_summary import Losses
from laminar.repartition.coordinator.worker_slots import Member, ShufflePool, SlotEvent
from laminar.repartition.protocol import (
    Count,
    Counted,
    Failure,
    Notice,
    Planned,
    Ready,
    StartCounting,
    error_of,
)
from laminar.repartition.scheduler import LOSSES_MAX, MACHINE_LOSSES_MAX
from laminar.repartition.seeded.numbering import RowCounts


@dataclass(slots=True)
class Preparation:
    """Directs workers that have no assignment yet, and replaces those that are lost.

    ``show`` reports the progress of the run.
    """

    request: PlanRequest
    pool: ShufflePool
    losses: Losses
    show: Callable[[], None]
    _crashes: int = 0

    async def plan(self, open_output: Callable[[], object]) -> Plan:
        """Plan while the output is opened. If both fail, the output's error is raised."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(anyio.to_thread.run_sync, open_output)
            try:
                return await self._plan()
            except LaminarError as error:
                failure = error
        raise failure

    async def _plan(self) -> Plan:
        """Have one worker plan the job while the others start; some may join late."""
        plan: Plan | None = None
        overdue = False
        planner: Member | None = None
        while plan is None or not (overdue or all(slot.address for slot in self.pool.slots)):
            _, message = await self._receive()
            if isinstance(message, Planned):
                plan = message.plan
            elif isinstance(message, WaitExpired):
                overdue = True
            if planner is None or not planner.address:
                planner = next((slot for slot in self.pool.slots if slot.address), None)
                if planner is not None and plan is None:
                    await planner.send(self.request)
        return plan

    async def count(self, layout: Layout, packs: Sequence[tuple[Split, ...]]) -> Mapping[int, int]:
        """The number of rows that each pack gives to the job."""
        spec = self.request.spec
        counts = RowCounts(packs, is_filtered=spec.reading.where is not None)
        started: set[Member] = set()
        may_be_idle = self.pool.slots
        self.pool.supervisor.watching = True
        while not counts.is_complete:
            for member in [member for member in may_be_idle if member.address]:
                if member not in started:
                    started.add(member)
                    await member.send(StartCounting(spec, layout))
                for pack in counts.assign(member.number, layout.readers):
                    await member.send(Count(pack, packs[pack]))
            self.show()
            member, message = await self._receive()
            may_be_idle = [member]
            if isinstance(message, Counted):
                counts.counted(member.number, message.pack, message.rows)
            elif isinstance(message, Exited):
                counts.lost(member.number)
                may_be_idle = self.pool.slots
        return counts.rows

    async def _receive(self) -> tuple[Member, SlotEvent]:
        """Wait for an event, and handle what both steps have in common."""
        member, message = await self.pool.receive()
        match message:
            case Failure():
                raise error_of(message, member.name)
            case Notice(text):
                self.losses.warn(text)
                self.show()
            case Ready():
                member.address = message.address
            case Exited():
                self.losses.add(message.reason, None)
                self._crashes += not member.process.is_machine_lost
                if self._crashes >= LOSSES_MAX or member.incarnation >= MACHINE_LOSSES_MAX:
                    raise self.losses.too_many_losses()
                self.losses.replaced(0)
                self.show()
                await self.pool.start(member.number)
        return member, message
