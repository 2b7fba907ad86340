"""The workers of a file shuffle, and their decoded messages."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import TypeAlias, cast

from laminar.batch.request.hosts import TIMEOUTS
from laminar.hosting.host import Host
from laminar.hosting.pipes import encode_frame
from laminar.hosting.pool import PoolMember, WorkerPool
from laminar.hosting.supervisor import (
    Exited,
    Message,
    SupervisedWorker,
    Unresponsive,
    WaitExpired,
    WorkerSupervisor,
    supervise,
)
from laminar.repartition.__main__ import WORKER_MODULE, worker_arguments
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


class Member(PoolMember):
    """One worker process of a shuffle. Its address is cleared when it exits."""

    def __init__(self, number: int, worker: SupervisedWorker, incarnation: int) -> None:
        super().__init__(number, worker)
        self.process = worker.process
        self.incarnation = incarnation
        """The processes of a slot are numbered from 1."""

    async def send(self, message: ToWorker) -> None:
        """Send a message; it is dropped if the worker has exited, which is reported as an event."""
        await self.process.write(encode_frame(encode(message)))


class ShufflePool(WorkerPool[Member]):
    """All workers of a job."""

    def __init__(
        self, supervisor: WorkerSupervisor, arguments: Callable[[int], Sequence[str]]
    ) -> None:
        super().__init__(supervisor)
        self._arguments = arguments

    async def start(self, number: int) -> None:
        """Start a process in slot ``number``, either its first or a replacement."""
        incarnation = self.slots[number].incarnation + 1 if number < len(self.slots) else 1
        create_member = partial(Member, number, incarnation=incarnation)
        member = await self.fill_slot(number, self._arguments(number), create_member)
        await member.send(Identity(incarnation))

    async def receive(self) -> tuple[Member, SlotEvent]:
        """Wait for a message or another event. Raises :class:`~laminar.errors.WorkerError`."""
        member, event = await self.next_event()
        if isinstance(event, Message):
            return member, cast(FromWorker, decode(event.line))
        if isinstance(event, Exited):
            member.address = ""
        return member, event

    def link_failed(self, reporter: Member, report: LinkFailing | Unreachable) -> None:
        """Pass a report to the supervisor. Raises :class:`~laminar.errors.WorkerError`."""
        other = self.slots[report.worker]
        if isinstance(report, LinkFailing):
            self.supervisor.link_failed(reporter.worker, other.worker, report.reason)
        elif other.incarnation == report.incarnation:
            self.supervisor.link_failed(reporter.worker, other.worker, report.reason, lost=True)


@asynccontextmanager
async def start_workers(
    host: Host, count: int, memory_limit_bytes: int
) -> AsyncIterator[ShufflePool]:
    """Start ``count`` workers on ``host``; leaving the block kills those that still run."""
    async with supervise(host, WORKER_MODULE, TIMEOUTS) as supervisor:
        supervisor.watching = False  # a worker sends nothing until it has its assignment
        pool = ShufflePool(supervisor, partial(worker_arguments, count, memory_limit_bytes))
        for number in range(count):
            await pool.start(number)
        yield pool
