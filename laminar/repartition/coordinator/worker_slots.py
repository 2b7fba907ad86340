"""The workers of a batch job by slot, and their decoded messages."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import TypeAlias, cast

from laminar.batch.request.hosts import TIMEOUTS
from laminar.hosting.host import Host
from laminar.hosting.pipes import encode_frame
from laminar.hosting.supervisor import (
    Exited,
    Message,
    SupervisedWorker,
    Unresponsive,
    WaitExpired,
    WorkerSupervisor,
    supervise,
)
from laminar.repartition.protocol import (
    FromWorker,
    Identity,
    LinkFailing,
    ToWorker,
    Unreachable,
    decode,
    encode,
)

SlotEvent: TypeAlias = FromWorker | Exited | Unresponsive | WaitExpired


class Member:
    """One worker process in its slot."""

    def __init__(self, number: int, worker: SupervisedWorker, incarnation: int) -> None:
        self.number = number
        self.worker = worker
        self.process = worker.process
        self.incarnation = incarnation
        """The processes of a slot are numbered from 1."""
        self.address = ""
        """Its listen address; empty before it is ready and after it exits."""

    @property
    def name(self) -> str:
        """Its name in user-facing messages."""
        return self.process.name

    @property
    def unresponsive_s(self) -> float:
        """Seconds since its last message if that is long enough to show, and otherwise 0."""
        silent_s = self.worker.silent_s
        return silent_s if self.address and silent_s >= TIMEOUTS.warning_s else 0.0

    async def send(self, message: ToWorker) -> None:
        """Send a message; it is dropped if the worker has exited, which is reported as an event."""
        await self.process.write(encode_frame(encode(message)))


class WorkerSlots:
    """All workers of a job."""

    def __init__(self, supervisor: WorkerSupervisor, arguments: Sequence[str]) -> None:
        self.members: list[Member] = []
        """The current process of each slot."""
        self.supervisor = supervisor
        self._arguments = arguments
        self._by_worker: dict[SupervisedWorker, Member] = {}

    async def start(self, number: int) -> None:
        """Start a process in slot ``number``, either its first or a replacement."""
        incarnation = self.members[number].incarnation + 1 if number < len(self.members) else 1
        worker = await self.supervisor.spawn(f"worker {number}", [str(number), *self._arguments])
        member = self._by_worker[worker] = Member(number, worker, incarnation)
        self.members[number : number + 1] = [member]
        await member.send(Identity(incarnation))

    async def next_event(self) -> tuple[Member, SlotEvent]:
        """Wait for the next event. Raises :class:`~laminar.errors.WorkerError`."""
        event = await self.supervisor.next_event()
        member = self._by_worker[event.worker]
        if isinstance(event, Message):
            return member, cast(FromWorker, decode(event.line))
        if isinstance(event, Exited):
            member.address = ""
        return member, event

    def link_failed(self, reporter: Member, report: LinkFailing | Unreachable) -> None:
        """Pass a report to the supervisor. Raises :class:`~laminar.errors.WorkerError`."""
        other = self.members[report.worker]
        if isinstance(report, LinkFailing):
            self.supervisor.link_failed(reporter.worker, other.worker, report.reason)
        elif other.incarnation == report.incarnation:
            self.supervisor.link_failed(reporter.worker, other.worker, report.reason, lost=True)

    async def stop(self) -> None:
        """Shut down the finished workers."""
        await self.supervisor.stop(member.worker for member in self.members)


@asynccontextmanager
async def start_workers(
    host: Host, count: int, memory_limit_bytes: int, run_id: str
) -> AsyncIterator[WorkerSlots]:
    """Start ``count`` workers on ``host``; leaving the block kills those that still run."""
    async with supervise(host, "laminar.repartition", TIMEOUTS) as supervisor:
        supervisor.watching = False  # a worker sends nothing until it has its assignment
        slots = WorkerSlots(supervisor, [str(count), str(memory_limit_bytes), run_id])
        for number in range(count):
            await slots.start(number)
        yield slots
