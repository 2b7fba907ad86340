"""The worker processes of a pool, and the messages to them."""

from __future__ import annotations

import math
import secrets
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import count

import anyio
from anyio.abc import TaskGroup

from laminar.batch.protocol import Peers, Report, RunningCall, ToWorker, encode_command
from laminar.batch.scheduling.stages import Input
from laminar.batch.summary import WorkerProgress
from laminar.hosting.cores import WorkerSize
from laminar.hosting.supervisor import SupervisedWorker, WorkerSupervisor


class Member:
    """A worker process. Its replacement has the same ``number``, and another ``node`` id."""

    def __init__(self, number: int, node: str, worker: SupervisedWorker) -> None:
        self.number, self.node, self.worker = number, node, worker
        self.address = ""
        """Empty until it is ready."""
        self.attempts: dict[int, float] = {}
        """Those that have not ended, each with the time by which it must."""
        self.calls: dict[int, tuple[RunningCall, float]] = {}
        """By attempt: the latest report of its call, and when that arrived."""
        self.retry_at: dict[int, float] = {}
        """The attempts for whose timeout it is being killed."""
        self.is_retired = False
        self.job = 0
        """The job that it has begun, and to which the fields below belong."""
        self.stages: set[int] = set()
        self.input_versions: dict[tuple[Input, bool], int] = {}
        self.plans: set[tuple[int, int]] = set()
        self.progress: WorkerProgress | None = None
        self._unsent, self._outbox = anyio.create_memory_object_stream[bytes](math.inf)

    @property
    def name(self) -> str:
        """Its name in messages, with its pid and machine."""
        return self.worker.process.name

    def update(self, report: Report) -> None:
        """Take a report, which omits the rows by partition unless it has new ones."""
        if report.job != self.job or (progress := report.progress) is None:
            return
        self.job = 0 if report.is_last else self.job
        if self.progress is not None and not progress.partition_rows:
            progress = replace(progress, partition_rows=self.progress.partition_rows)
        self.progress = progress

    def send(self, command: ToWorker | bytes) -> None:
        """Queue a command, or an encoded one, so that a frozen worker delays no other."""
        data = command if isinstance(command, bytes) else encode_command(command)
        with suppress(anyio.ClosedResourceError):  # the pool has failed, and its job is about to
            self._unsent.send_nowait(data)

    async def deliver(self) -> None:
        """Write the commands, until :meth:`close`."""
        with self._unsent, self._outbox:
            async for data in self._outbox:
                more = range(self._outbox.statistics().current_buffer_used)
                commands = [data, *(self._outbox.receive_nowait() for _ in more)]
                await self.worker.process.write(b"".join(commands))

    def close(self) -> None:
        """It has exited."""
        self._unsent.close()


class Members:
    """Starts workers that import ``modules``, and tells each where the others are."""

    def __init__(
        self,
        supervisor: WorkerSupervisor,
        tasks: TaskGroup,
        size: WorkerSize,
        modules: Sequence[str],
    ) -> None:
        self.by_node: dict[str, Member] = {}
        self.by_worker: dict[SupervisedWorker, Member] = {}
        self.slots: list[Member] = []
        """The latest process with each number; it may have exited."""
        self._supervisor, self._tasks = supervisor, tasks
        cluster = f"laminar-batch-{secrets.token_hex(4)}"
        self._arguments = [
            str(size.threads),
            str(size.memory_limit_bytes),
            cluster,
            " ".join(modules),
        ]
        self._serials = count()
        self._starting = anyio.Lock()

    def __iter__(self) -> Iterator[Member]:
        return iter(self.by_node.values())

    async def replenish(self, workers: int) -> None:
        """Start those that are missing. Raises :class:`~laminar.errors.WorkerError`."""
        async with self._starting:
            for number in range(workers):
                if number < len(self.slots) and self.slots[number].node in self.by_node:
                    continue
                node = f"worker-{number}-{next(self._serials)}"
                with anyio.CancelScope(shield=True):  # the caller's job may end before the pool
                    worker = await self._supervisor.spawn(
                        f"worker {number}", [node, *self._arguments]
                    )
                member = self.by_node[node] = self.by_worker[worker] = Member(number, node, worker)
                self.slots[number : number + 1] = [member]
                self._tasks.start_soon(member.deliver)

    def arrived(self, member: Member, address: str) -> None:
        """It is ready."""
        self._tell_all(Peers({member.node: address}))
        member.address = address
        member.send(Peers({other.node: other.address for other in self if other.address}))

    def remove(self, member: Member) -> None:
        """It has exited."""
        del self.by_node[member.node], self.by_worker[member.worker]
        member.close()
        if member.address:
            self._tell_all(Peers({member.node: None}))

    def _tell_all(self, command: Peers) -> None:
        data = encode_command(command)
        for member in self:
            if member.address:
                member.send(data)
