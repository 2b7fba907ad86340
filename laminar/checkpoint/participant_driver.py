"""Participant driver: performs and reports one node's part of an epoch's checkpoints.

Drives :class:`~laminar.checkpoint.participant.Participant`: stores snapshots, prepares and commits
sink transactions, and tells sources which barriers to inject.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from functools import partial
from typing import Any

import anyio
from anyio.abc import TaskGroup

from laminar.checkpoint.messages import Orders
from laminar.checkpoint.participant import Participant, Transaction
from laminar.checkpoint.trailing_rows import TrailingRows
from laminar.errors import ConfigError
from laminar.model import CheckpointId, Epoch, NodeId
from laminar.state.snapshot import Captured, Json, NodeSnapshot
from laminar.storage.store import Store
from laminar.support.watching import Wakeup

Commit = Callable[[Sequence[Json]], object]
Overtake = Callable[[CheckpointId], Coroutine[Any, Any, None]]


class ParticipantDriver:
    """This node's checkpointing in ``epoch``, from the first exchange to the last commit."""

    def __init__(
        self,
        node: NodeId,
        epoch: Epoch,
        store: Store,
        tasks: TaskGroup,
        transactions: Mapping[str, Sequence[Json]],
        changed: Callable[[], None],
        *,
        ends_release_watermarks: bool = True,
    ) -> None:
        """``changed`` is called when there is something new to report."""
        self.ends_release_watermarks = ends_release_watermarks
        """Whether a source or an input that has ended stops holding back the watermark. It must not
        if a later run continues the source, whose rows would then be late."""
        self.node = node
        self.epoch = epoch
        self.sinks: dict[str, Commit] = {}
        self.overtakers: list[Overtake] = []
        """One callback for each exchange that allows unaligned checkpoints."""
        self.unclaimed: set[str] = set()
        """Exchanges with rows in flight in the last checkpoint, which are yet to be opened."""
        self.part = Participant(transactions)
        self.trailing = TrailingRows()
        self.done = False
        self.full_after: CheckpointId | None = None
        self._store = store
        self._tasks = tasks
        self._notify = changed
        self._used = False
        """Whether processing has started."""
        self._unopened: set[str] = set()
        """Exchanges whose source is yet to be opened."""
        self._unread: set[str] = set()
        """Exchanges whose source has not been read to its end."""
        self._orders = Orders(epoch=epoch)
        self._updated = Wakeup()
        self._turns: dict[str, anyio.Lock] = {}

    def _changed(self) -> None:
        self._updated.notify()
        self._notify()

    # -- what to report ------------------------------------------------------------------------

    @property
    def ready(self) -> bool:
        """Whether all exchanges, sources and sinks are open."""
        return self.done or (self._used and not self._unopened)

    @property
    def drained(self) -> bool:
        """Whether all sources were read to their end."""
        return self.ready and not self._unread

    @property
    def saved(self) -> dict[CheckpointId, NodeSnapshot]:
        """This node's completed snapshots for the pending checkpoints."""
        return self.part.whole(self._orders.begun)

    # -- exchanges and sources -----------------------------------------------------------------

    def check_unused(self, what: str) -> None:
        """Raise :class:`~laminar.errors.ConfigError` when it is too late for ``what``."""
        if self._used:
            raise ConfigError(
                f"{what} was opened too late: open all exchanges and sinks of an epoch before "
                "using any of them, so that every checkpoint includes them"
            )

    def expect_source(self, exchange: str) -> None:
        """``exchange`` needs a source on this node."""
        self._unopened.add(exchange)
        self._unread.add(exchange)

    def use(self) -> None:
        """Record that processing has started."""
        if not self._used:
            self._used = True
            self._changed()

    def mark(self, what: str, checkpoint: CheckpointId) -> None:
        """``what`` is done for ``checkpoint``."""
        self.part.mark(what, checkpoint)
        self._changed()

    def open_source(self, exchange: str, inject: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """The source of ``exchange`` is open; ``inject`` sends its barriers."""
        if exchange not in self._unopened:
            raise ConfigError(
                f"{exchange} allows one source on each sending node, and none on other nodes"
            )
        self._used = True
        self._unopened.remove(exchange)
        self._tasks.start_soon(inject, name=f"barriers into {exchange}")
        self._changed()

    def close_source(self, exchange: str) -> None:
        """The source of ``exchange`` was read to its end."""
        self._unread.remove(exchange)
        self._changed()

    async def next_checkpoint(self, after: CheckpointId) -> tuple[CheckpointId, bool]:
        """Wait for the checkpoint after ``after``; return it and whether it is the final one."""
        while True:
            begun = self._orders.begun
            for checkpoint in begun:
                if checkpoint > after:
                    return checkpoint, self._orders.last and checkpoint == begun[-1]
            await self._updated.wait()

    def request_checkpoint(self, after: CheckpointId) -> None:
        """Ask for the checkpoint after ``after``, or for the first one if that is 0."""
        if self.full_after != after:
            self.full_after = after
            self._changed()

    # -- state and output ----------------------------------------------------------------------

    def save(self, checkpoint: CheckpointId, operator: str, captured: Captured, to: str) -> None:
        """Store the snapshot ``captured`` of ``operator`` under the prefix ``to``."""

        async def store() -> None:
            chunks = await anyio.to_thread.run_sync(
                captured.write, self._store, to, abandon_on_cancel=True
            )
            self.part.save(checkpoint, operator, chunks)

        self._start(checkpoint, f"state of {operator}", store)

    def prepare(self, checkpoint: CheckpointId, sink: str, function: Callable[[], Json]) -> None:
        """Have ``sink`` prepare a transaction."""

        async def prepare() -> None:
            data = await anyio.to_thread.run_sync(function, abandon_on_cancel=True)
            self.part.prepare(Transaction(sink, data, checkpoint))

        self._start(checkpoint, f"output of {sink}", prepare)

    def _start(
        self, checkpoint: CheckpointId, what: str, function: Callable[[], Awaitable[None]]
    ) -> None:
        """Run ``function`` in the background; ``checkpoint`` is incomplete until it returns."""
        self.part.begin(checkpoint)
        turn = self._turns.setdefault(what, anyio.Lock())

        async def run() -> None:
            async with turn:  # in checkpoint order
                await function()
            self.part.end(checkpoint)
            self._changed()

        self._tasks.start_soon(run, name=f"{what} for checkpoint {checkpoint}")

    # -- orders --------------------------------------------------------------------------------

    def follow(self, orders: Orders) -> None:
        """Apply the newest ``orders`` for this epoch."""
        if orders != self._orders:
            if orders.overtakes > self._orders.overtakes:
                for overtake in self.overtakers:
                    self._tasks.start_soon(overtake, orders.overtakes)
            self._orders = orders
            self._changed()

    async def commit(self) -> None:
        """Commit the sink transactions of committed checkpoints until the epoch ends."""
        while True:
            committed = self._orders.committed
            self.part.forget(committed)
            if self._used and self.unclaimed:
                raise ConfigError(
                    f"the last checkpoint has in-flight rows for {min(self.unclaimed)!r}, and "
                    "this job has no keyed exchange of that name to restore them to"
                )
            due = self.part.due(committed) if self._used else []
            if not due:
                await self._updated.wait()
                continue
            sink = due[0].sink
            if sink not in self.sinks:
                raise ConfigError(
                    f"the last checkpoint has transactions of the sink {sink!r}, and this job has "
                    f"no such sink: cannot commit {due[0].data!r}"
                )
            mine = [transaction for transaction in due if transaction.sink == sink]
            commit = partial(self.sinks[sink], [transaction.data for transaction in mine])
            await anyio.to_thread.run_sync(commit)
            self.part.committed(mine)
            self._changed()

    async def finish(self) -> None:
        """Wait for all pending writes and commits, then mark this node as done.

        Raises :class:`~laminar.errors.ConfigError` if rows have followed the last barrier.
        """
        self.trailing.check()
        self._used = True
        while not self.part.settled:
            await self._updated.wait()
        self.done = True
        self._changed()
