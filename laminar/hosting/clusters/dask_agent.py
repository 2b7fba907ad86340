"""The Dask task of an agent: books threads of its Dask worker, and delays its retirement."""

from __future__ import annotations

import asyncio
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from distributed import Status, get_worker, secede

from laminar.hosting.agents import agent
from laminar.hosting.agents.agent import Ticket
from laminar.hosting.agents.capacity import HAND_OVER_MAX_S

_LEAVING: Final = (Status.closing_gracefully, Status.closing, Status.closed)

_booked: Counter[str] = Counter()
"""The threads of all jobs, by the address of each Dask worker in this process."""

_booking = threading.Lock()


class NoRoomError(Exception):
    """Another job has taken the threads since the driver looked."""


def run(ticket: Ticket, threads: int, *, may_overbook: bool) -> None:
    """Run an agent until the driver releases it, or the Dask worker retires."""
    worker: Any = get_worker()
    with _booking:
        booked = _booked[worker.address]
        if booked and booked + threads > worker.state.nthreads and not may_overbook:
            raise NoRoomError("another job has taken the threads; this one waits for room")
        _booked[worker.address] += threads
    try:
        secede()  # which leaves the slot in Dask's thread pool to other agents
        with _delaying_close(worker, ticket.agent):
            agent.run(ticket, must_leave=lambda: worker.status in _LEAVING)
    finally:
        with _booking:
            _booked[worker.address] -= threads


def reservations(dask_scheduler: Any) -> dict[str, dict[str, dict[str, float]]]:
    """Runs on the scheduler. By Dask worker: the resources of its tasks, the oldest task first."""
    found = {}
    for address, worker in dask_scheduler.workers.items():
        tasks = [task for task in worker.processing if task.resource_restrictions]
        tasks.sort(key=lambda task: task.run_id or 0)
        found[address] = {str(task.key): dict(task.resource_restrictions) for task in tasks}
    return found


class _HandOver:
    """A worker plugin: Dask awaits its teardown, but not a task that has seceded."""

    def __init__(self) -> None:
        self.ended = threading.Event()

    async def teardown(self, worker: object) -> None:
        await asyncio.to_thread(self.ended.wait, HAND_OVER_MAX_S)


@contextmanager
def _delaying_close(worker: Any, name: str) -> Iterator[None]:
    def remove() -> None:
        if worker.status is not Status.closing:  # which removes all plugins
            worker.plugins.pop(name, None)

    plugin = _HandOver()
    worker.loop.add_callback(worker.plugins.__setitem__, name, plugin)
    try:
        yield
    finally:
        plugin.ended.set()
        worker.loop.add_callback(remove)
