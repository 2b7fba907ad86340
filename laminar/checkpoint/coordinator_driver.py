"""Coordinator driver: appends records, sends orders and deletes obsolete checkpoints."""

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
from laminar.support.watching import Wakeup

_log = logging.getLogger(__name__)

SHUTDOWN_TIMEOUT_S = 5.0
"""Maximum time to wait for all nodes to acknowledge the end of the job."""

RECORDS_PER_CLEANING = 10

POLL_INTERVAL_S = 5.0
"""How often a waiting coordinator checks whether the job continued or finished without it."""


class CoordinatorDriver:
    """Runs one coordinator until the job ends or another coordinator takes over."""

    def __init__(
        self,
        core: Coordinator,
        log: JobLog,
        config: JobConfig,
        send: Callable[[NodeId, Orders], None],
        clean: Callable[[], None],
        tasks: TaskGroup,
    ) -> None:
        """``clean`` deletes obsolete records and chunks; it runs in a background thread."""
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
        self._woken = Wakeup()

    def wake(self) -> None:
        """Wake the driver after an input to the coordinator."""
        self._woken.notify()

    async def run(self) -> None:
        """Coordinate until the job has ended and all nodes are notified.

        Raises :class:`~laminar.errors.AlreadyExistsError` if another coordinator has taken over,
        and another :class:`~laminar.errors.StoreError` if a record cannot be written.
        """
        core, until = self.core, inf
        # Nodes may still await a job end that an earlier coordinator incarnation recorded.
        since = anyio.current_time() + 2 * self._config.repeat_s * (core.over is not None)
        poll_at = anyio.current_time() + POLL_INTERVAL_S
        while (
            core.over is None
            or anyio.current_time() < since
            or (core.connected and anyio.current_time() < until)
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
            if core.waits and now >= poll_at:
                await self._check_ownership()
                poll_at = now + POLL_INTERVAL_S
                continue
            if core.over is not None:
                until = min(until, now + SHUTDOWN_TIMEOUT_S)
            with anyio.move_on_after(min(core.wake_at, self._repeat_at, until) - now):
                await self._woken.wait()

    async def _check_ownership(self) -> None:
        """Raise if another coordinator has appended: no node may be left to report that."""
        try:
            numbers = await anyio.to_thread.run_sync(self._log.numbers)
        except StoreError as error:  # waiting does not require the store
            _log.warning("cannot list the job's records, retrying: %s", error)
            return
        if numbers and numbers[-1] > self.core.newest:
            raise AlreadyExistsError(
                f"record {numbers[-1]} exists, but the last record known to this coordinator is "
                f"{self.core.newest}"
            )

    async def _append(self, number: int, record: Record) -> None:
        """Append the coordinator's pending record to the log."""
        record = msgspec.structs.replace(record, created_at=time.time())
        self.core.append = number, record
        await anyio.to_thread.run_sync(self._log.append, number, record)
        self.core.recorded(anyio.current_time())
        if isinstance(record, Checkpoint) and number % RECORDS_PER_CLEANING == 0:
            self._tasks.start_soon(self._clean_up)

    async def _go_back(self, damaged: int, reason: str) -> None:
        """Roll back to a checkpoint older than the record ``damaged``."""
        try:
            history = await anyio.to_thread.run_sync(read_history, self._log, damaged, reason)
        except CorruptObjectError as error:
            self.core.fail(str(error))
        else:
            self.core.go_back(history, anyio.current_time())

    def _announce(self, now: float) -> None:
        """Send the orders on each change, and retransmit them periodically."""
        orders = self.core.orders
        if orders == self._orders and now < self._repeat_at:
            return
        self._number += orders != self._orders
        self._orders = orders
        self._repeat_at = now + self._config.repeat_s
        for node in {self.core.node, *self.core.connected}:
            self._send(node, msgspec.structs.replace(orders, number=self._number))

    async def _clean_up(self) -> None:
        if self._cleaning:
            return
        self._cleaning = True
        try:
            await anyio.to_thread.run_sync(self._clean, abandon_on_cancel=True)
        except LaminarError as error:  # the job does not depend on cleanup
            _log.warning("cannot delete old checkpoints yet: %s", error)
        finally:
            self._cleaning = False
