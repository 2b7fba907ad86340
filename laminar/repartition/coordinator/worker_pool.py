"""The workers of a batch job by slot, and the stream of their messages.

Leaving the crew's context kills all remaining workers. If the coordinator itself is killed,
workers see EOF on their standard input and exit.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final, TypeAlias

import anyio
from anyio.abc import TaskGroup
from anyio.streams.memory import MemoryObjectReceiveStream, MemoryObjectSendStream

from laminar.hosting.host import Host
from laminar.hosting.pool import PooledWorker, WorkerPool
from laminar.repartition.protocol import FromWorker, Membership, ToWorker, decode, encode

LEAVE_TIMEOUT_S: Final = 2.0

PATIENCE_S: Final = 15.0
"""How long the first ready worker waits for the others before the run starts without them."""


@dataclass(frozen=True, slots=True)
class Ended:
    """A worker's process has exited; no more messages follow."""

    how: str


@dataclass(frozen=True, slots=True)
class Overdue:
    """The wait for the remaining workers has timed out."""


News: TypeAlias = "tuple[Member, FromWorker | Ended | Overdue]"


class Member:
    """One worker process."""

    def __init__(self, number: int, worker: PooledWorker, life: int = 1) -> None:
        self.number = number
        self.worker = worker
        self.process = worker.process
        self.life = life
        """Its incarnation: the processes of a slot are numbered from 1."""
        self.address = ""
        """Its listen address; empty before it is ready and after it exits."""

    @property
    def name(self) -> str:
        """Its name in user-facing messages."""
        return self.process.name

    async def tell(self, *messages: ToWorker) -> None:
        """Send messages; they are dropped if the worker has exited, as :meth:`listen` reports."""
        await self.process.write(b"".join(encode(message) for message in messages))

    async def listen(self, news: MemoryObjectSendStream[News]) -> None:
        """Forward the worker's messages, followed by :class:`Ended` when its process exits."""

        def said(line: bytes) -> None:
            news.send_nowait((self, decode(line)))  # type: ignore[arg-type]

        code = await self.worker.follow(said)
        self.address = ""
        news.send_nowait((self, Ended(self.process.obituary(code))))


class Crew:
    """All workers of a job."""

    def __init__(
        self,
        pool: WorkerPool,
        arguments: Sequence[str],
        news: MemoryObjectSendStream[News],
        heard: MemoryObjectReceiveStream[News],
        tasks: TaskGroup,
    ) -> None:
        self.members: list[Member] = []
        """The current process of each slot."""
        self.news = heard
        """``(member, message)`` pairs in arrival order."""
        self.everybody: list[Member] = []
        self.pool = pool
        self._arguments = arguments
        self._news = news
        self._tasks = tasks

    async def start(self, number: int) -> None:
        """Start a process in slot ``number``, either its first or a replacement."""
        life = 1 + sum(member.number == number for member in self.everybody)
        arguments = [str(number), *self._arguments]
        worker = await self.pool.spawn(f"worker {number}", arguments)
        member = Member(number, worker, life)
        self.members[number : number + 1] = [member]
        self.everybody.append(member)
        self._tasks.start_soon(member.listen, self._news)
        await member.tell(Membership(life))

    def introduce(self, member: Member, address: str) -> None:
        """Record the address of ``member``. The first ready worker starts the startup timer."""
        if not any(other.address for other in self.members):
            self._tasks.start_soon(self._wait_for_others, member)
        member.address = address

    async def _wait_for_others(self, member: Member) -> None:
        await anyio.sleep(PATIENCE_S)
        self._news.send_nowait((member, Overdue()))

    async def dismiss(self) -> None:
        """Shut down the finished workers and wait for their processes to exit."""
        for member in self.members:
            await member.process.close_input()
        with anyio.move_on_after(LEAVE_TIMEOUT_S):
            for member in self.members:
                await member.process.wait()


@asynccontextmanager
async def hire(host: Host, count: int, memory_limit_bytes: int, run_id: str) -> AsyncIterator[Crew]:
    """Start ``count`` workers on ``host``; leaving the block kills those that still run."""
    send, receive = anyio.create_memory_object_stream[News](math.inf)
    pool = WorkerPool(host, "laminar.repartition")
    # The group ends before the streams do: listeners must not find them closed.
    async with pool, send, receive, anyio.create_task_group() as tasks:
        crew = Crew(pool, [str(count), str(memory_limit_bytes), run_id], send, receive, tasks)
        for number in range(count):
            await crew.start(number)
        yield crew
        tasks.cancel_scope.cancel()
