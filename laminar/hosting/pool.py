"""The worker pool: numbered slots, in each of which a new process replaces a lost one.

The file shuffle and the task runtime keep their workers here. Two other kinds of process cannot:

- A stream promotes a standby that already runs, so its workers have no slot when they start. It
  uses :mod:`laminar.hosting.supervisor` directly, which also starts and watches a pool's workers.
- The shards of :mod:`laminar.sharding` inherit sockets and keep the user's standard streams, which
  a supervised worker gives up for its messages. They also stop and restart only together.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Generic, TypeVar
from weakref import WeakKeyDictionary

from laminar.hosting.supervisor import SupervisedWorker, WorkerEvent, WorkerSupervisor


class PoolMember:
    """One process in its slot. Each kind of job adds its own state in a subclass."""

    def __init__(self, number: int, worker: SupervisedWorker) -> None:
        self.number = number
        """The slot, which is the worker number that users see."""
        self.worker = worker
        self.address = ""
        """Where peers connect to the worker; empty until the worker is ready."""

    @property
    def name(self) -> str:
        """The worker's name in messages, with its pid and machine."""
        return self.worker.process.name


Member = TypeVar("Member", bound=PoolMember)


class WorkerPool(Generic[Member]):
    """Starts processes in slots, and pairs the supervisor's events with their members."""

    def __init__(self, supervisor: WorkerSupervisor) -> None:
        self.supervisor = supervisor
        self.slots: list[Member] = []
        """The latest member of each slot; its process may have exited."""
        self._slot_of = WeakKeyDictionary[SupervisedWorker, int]()

    async def fill_slot(
        self,
        number: int,
        arguments: Sequence[str],
        create_member: Callable[[SupervisedWorker], Member],
    ) -> Member:
        """Start a process in the next new slot, or in one whose ``Exited`` event was received.

        Raises :class:`~laminar.errors.WorkerError`.
        """
        worker = await self.supervisor.spawn(f"worker {number}", arguments)
        member = create_member(worker)
        self._slot_of[worker] = number
        if number < len(self.slots):
            self.slots[number] = member
        else:
            self.slots.append(member)
        return member

    async def next_event(self) -> tuple[Member, WorkerEvent]:
        """Wait for an event, and return it with the member in its slot.

        Only ``WaitExpired``, which concerns all workers, can come from a replaced process.
        Raises :class:`~laminar.errors.WorkerError` if workers keep failing to start.
        """
        event = await self.supervisor.next_event()
        return self.slots[self._slot_of[event.worker]], event

    async def stop(self) -> None:
        """Tell the ready workers to exit. The supervisor kills those that are still starting."""
        await self.supervisor.stop(member.worker for member in self.slots if member.worker.ready)
