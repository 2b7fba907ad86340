"""The members of a pool: starts the worker processes, and queues the commands for each."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count

import anyio
from anyio.abc import TaskGroup

from laminar.batch.__main__ import worker_arguments
from laminar.batch.driver.call_policy import RunningCall
from laminar.batch.protocol import Peers, Report, ToWorker, encode_command
from laminar.batch.scheduling.stages import Input
from laminar.batch.summary import WorkerProgress
from laminar.hosting.cores import WorkerSize
from laminar.hosting.pool import PoolMember, WorkerPool
from laminar.hosting.supervisor import SupervisedWorker, WorkerSupervisor


class Member(PoolMember):
    """The driver's record of one worker process.

    A replacement has the same ``number``, which users see, but another ``node`` id.
    """

    def __init__(self, number: int, node: str, worker: SupervisedWorker) -> None:
        super().__init__(number, worker)
        self.node = node
        self.attempts: dict[int, float] = {}
        """The deadline of each attempt that has not ended. The worker is killed if one passes."""
        self.calls: dict[int, tuple[RunningCall, float]] = {}
        """For each attempt, the latest report of its running call, and when that arrived."""
        self.retry_at: dict[int, float] = {}
        """When to retry each attempt for whose timeout the worker is being killed."""
        self.is_retired = False
        """Whether the worker is drained, and was told to exit."""
        self._unsent, self._outbox = anyio.create_memory_object_stream[bytes](math.inf)

        self.begin_job(0)

    def begin_job(self, number: int) -> None:
        """Forget what the worker was sent and has reported in its previous job."""
        self.job = number
        """The number of the job that the worker is in, or 0. The fields below belong to it."""
        self.known_stages: set[int] = set()
        self.known_plans: set[tuple[int, int]] = set()
        """The plans that the worker has been sent, as ``(stage, number of the plan)``."""
        self.input_versions: dict[tuple[Input, bool], int] = {}
        """The version of the handles that the worker has been sent, by ``(input, is_whole)``."""
        self.progress: WorkerProgress | None = None

    @property
    def is_starting(self) -> bool:
        """Whether the worker has a machine but is not ready. The supervisor times such a start."""
        return bool(self.worker.process.pid) and not self.address

    def limit_attempts(self, deadline: float) -> None:
        """Require all current attempts to end by ``deadline`` at the latest."""
        for attempt, previous_deadline in self.attempts.items():
            self.attempts[attempt] = min(previous_deadline, deadline)

    def update_progress(self, report: Report) -> None:
        """Store the counters of a periodic report, unless they belong to another job."""
        progress = report.progress
        if report.job != self.job or progress is None:
            return
        if report.is_last:
            self.job = 0
        if self.progress is not None and not progress.partition_rows:
            # A report omits the rows by partition unless it has new ones.
            progress = replace(progress, partition_rows=self.progress.partition_rows)
        self.progress = progress

    def send(self, command: ToWorker | bytes) -> None:
        """Queue a command, or an encoded one, so that a frozen worker delays no other."""
        data = command if isinstance(command, bytes) else encode_command(command)
        with suppress(anyio.ClosedResourceError):  # the pool has failed, and its job is about to
            self._unsent.send_nowait(data)

    async def deliver(self) -> None:
        """Write the queued commands to the process in batches, until :meth:`close`."""
        with self._unsent, self._outbox:
            async for data in self._outbox:
                queued = self._outbox.statistics().current_buffer_used
                commands = [data, *(self._outbox.receive_nowait() for _ in range(queued))]
                await self.worker.process.write(b"".join(commands))

    def close(self) -> None:
        """Stop accepting commands, because the process has exited."""
        self._unsent.close()


class Members(WorkerPool[Member]):
    """Starts workers that import ``modules``, and sends each the addresses of its peers."""

    def __init__(
        self,
        supervisor: WorkerSupervisor,
        tasks: TaskGroup,
        size: WorkerSize,
        modules: Sequence[str],
    ) -> None:
        super().__init__(supervisor)
        self.by_node: dict[str, Member] = {}
        """The members that have not exited."""
        self._tasks = tasks
        self._size = size
        self._modules = modules
        self._serials = count()
        self._starting = anyio.Lock()

    def __iter__(self) -> Iterator[Member]:
        return iter(self.by_node.values())

    async def replenish(self, workers: int) -> None:
        """Start a process for each worker number below ``workers`` that has none.

        Raises :class:`~laminar.errors.WorkerError` if a process cannot be started.
        """
        async with self._starting:
            for number in range(workers):
                is_alive = number < len(self.slots) and self.slots[number].node in self.by_node
                if not is_alive:
                    await self._spawn(number)

    async def _spawn(self, number: int) -> None:
        arguments = worker_arguments(number, next(self._serials), self._size, self._modules)
        node = arguments[0]
        with anyio.CancelScope(shield=True):  # the caller's job may end before the pool
            member = await self.fill_slot(number, arguments, partial(Member, number, node))
        self.by_node[node] = member
        self._tasks.start_soon(member.deliver)

    def mark_ready(self, member: Member, address: str) -> None:
        """Record the address of a new worker, and exchange addresses with the ready workers."""
        self._broadcast(Peers({member.node: address}))
        member.address = address
        member.send(Peers({peer.node: peer.address for peer in self if peer.address}))

    def remove(self, member: Member) -> None:
        """Forget a worker that has exited, and notify its peers."""
        del self.by_node[member.node]
        member.close()
        if member.address:
            self._broadcast(Peers({member.node: None}))

    def _broadcast(self, command: Peers) -> None:
        data = encode_command(command)
        for member in self:
            if member.address:
                member.send(data)
