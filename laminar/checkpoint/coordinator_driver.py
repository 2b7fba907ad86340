"""Driver of the coordinator: writes its records, sends its orders, deletes what is old."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from math import inf

import anyio
import msgspec
from anyio.abc import TaskGroup

from laminar.checkpoint.coordinator import Coordinator
from laminar.checkpoint.history import read_history
from laminar.checkpoint.log import JobLog
from laminar.checkpoint.messages import Orders
from laminar.checkpoint.records import Checkpoint, Record
from laminar.config import JobConfig
from laminar.errors import AlreadyExistsError, CorruptObjectError, LaminarError, StoreError
from laminar.model import NodeId

_log = logging.getLogger(__name__)

SHUTDOWN_TIMEOUT_S = 5.0
"""How long, at most, a job that is over waits until all of its nodes have heard of it."""

RECORDS_PER_CLEANING = 10

LOOK_INTERVAL_S = 5.0
"""How often who waits for others looks whether these have gone on, or finished, without it."""


class CoordinatorDriver:
    """One coordinator, until the job is over or somebody else coordinates."""

    def __init__(
        self,
        core: Coordinator,
        log: JobLog,
        config: JobConfig,
        send: Callable[[NodeId, Orders], None],
        clean: Callable[[], None],
        tasks: TaskGroup,
    ) -> None:
        """``clean`` deletes what no checkpoint needs any more, in a thread beside."""
        self.core = core
        self._log = log
        self._config = config
        self._send = send
        self._clean = clean
        self._tasks = tasks
        self._cleaning = False
        self._orders: Orders | None = None
        self._number = 0
        self._repeat_at = -inf
        self._woken = anyio.Event()

    def wake(self) -> None:
        """The coordinator was told something."""
        self._woken.set()

    async def run(self) -> None:
        """Coordinate until the job is over, and everybody knows.

        Raises :class:`~laminar.errors.AlreadyExistsError` when somebody else has taken over, and
        other :class:`~laminar.errors.StoreError` when a record cannot be written.
        """
        core, until = self.core, inf
        # Nodes may wait to hear of an end that was written by another life of the coordinator.
        since = anyio.current_time() + 2 * self._config.repeat_s * (core.over is not None)
        look_at = anyio.current_time() + LOOK_INTERVAL_S
        while (
            core.over is None
            or anyio.current_time() < since
            or (core.here and anyio.current_time() < until)
        ):
            if core.append is not None:
                await self._append(*core.append)
            if core.damaged is not None:
                await self._go_back(*core.damaged)
            now = anyio.current_time()
            core.tick(now)
            self._announce(now)
            if core.append is not None:
                continue
            if core.waits and now >= look_at:
                await self._look()
                look_at = now + LOOK_INTERVAL_S
                continue
            if core.over is not None:
                until = min(until, now + SHUTDOWN_TIMEOUT_S)
            self._woken = anyio.Event()
            with anyio.move_on_after(min(core.wake_at, self._repeat_at, until) - now):
                await self._woken.wait()

    async def _look(self) -> None:
        """Raise when somebody else has written: there may be nobody left who would say so."""
        try:
            numbers = await anyio.to_thread.run_sync(self._log.numbers)
        except StoreError as error:  # waiting needs no store
            _log.warning("cannot list the job's records, retrying: %s", error)
            return
        if numbers and numbers[-1] > self.core.newest:
            raise AlreadyExistsError(
                f"record {numbers[-1]} exists, but the last record known to this coordinator is "
                f"{self.core.newest}"
            )

    async def _append(self, number: int, record: Record) -> None:
        """Write what the coordinator has decided on."""
        record = msgspec.structs.replace(record, created_at=time.time())
        self.core.append = number, record
        await anyio.to_thread.run_sync(self._log.append, number, record)
        self.core.recorded(anyio.current_time())
        if isinstance(record, Checkpoint) and number % RECORDS_PER_CLEANING == 0:
            self._tasks.start_soon(self._clean_up)

    async def _go_back(self, damaged: int, reason: str) -> None:
        """Find an older checkpoint than that of the record ``damaged``."""
        try:
            history = await anyio.to_thread.run_sync(read_history, self._log, damaged, reason)
        except CorruptObjectError as error:
            self.core.fail(str(error))
        else:
            self.core.go_back(history, anyio.current_time())

    def _announce(self, now: float) -> None:
        """Tell the nodes what is new, and now and then all of it again."""
        orders = self.core.orders
        if orders == self._orders and now < self._repeat_at:
            return
        self._number += orders != self._orders
        self._orders = orders
        self._repeat_at = now + self._config.repeat_s
        for node in {self.core.node, *self.core.here}:
            self._send(node, msgspec.structs.replace(orders, number=self._number))

    async def _clean_up(self) -> None:
        if self._cleaning:
            return
        self._cleaning = True
        try:
            await anyio.to_thread.run_sync(self._clean, abandon_on_cancel=True)
        except LaminarError as error:  # the job does not need it
            _log.warning("cannot delete old checkpoints yet: %s", error)
        finally:
            self._cleaning = False
