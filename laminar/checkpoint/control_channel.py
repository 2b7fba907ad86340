"""A node's control channel for a job: exchanges reports and orders over the bus.

Invariant: a node follows the newest epoch known to it, and ignores orders from older epochs.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from math import inf

import anyio
import msgspec
from anyio.abc import TaskGroup

from laminar.bus.bus import Subscription
from laminar.checkpoint.coordinator import Coordinator
from laminar.checkpoint.coordinator_driver import CoordinatorDriver
from laminar.checkpoint.coordinator_election import Election
from laminar.checkpoint.history import History, owner_of, read_history
from laminar.checkpoint.log import JobLog
from laminar.checkpoint.messages import Decoder, Message, Orders, Report, encode
from laminar.config import JobConfig
from laminar.errors import (
    AlreadyExistsError,
    Backpressure,
    ConfigError,
    JobTakenError,
    LaminarError,
    PeerUnreachableError,
    ProtocolError,
)
from laminar.model import Epoch, NodeId
from laminar.node.node import Node
from laminar.support.watching import Wakeup

_log = logging.getLogger(__name__)


class ControlChannel:
    """The control plane of the job ``name`` on ``node``."""

    def __init__(
        self,
        node: Node,
        name: str,
        log: JobLog,
        config: JobConfig,
        *,
        coordinator: NodeId | None,
        nodes: Iterable[NodeId],
        nodes_min: int | None,
        clean: Callable[[], None],
    ) -> None:
        self.orders = Orders(epoch=Epoch(0))
        """The newest orders received."""
        self.coordinator_driver: CoordinatorDriver | None = None
        """The coordinator's driver, while this node coordinates."""
        self._nodes = tuple(nodes)
        self._node, self._name, self._log, self._config = node, name, log, config
        self._fixed, self._nodes_min_given, self._clean = coordinator, nodes_min, clean
        self._removed: set[NodeId] = set()
        """Nodes that :meth:`set_nodes` has taken out: only it can add them again."""
        self._topic = f"job {name}"
        self._incarnation = secrets.token_hex(8)
        self._status: Report | None = None
        self._last_report = Report(incarnation=self._incarnation)
        self._election = Election(node.id, coordinator, config)
        self._reports: dict[NodeId, Report] = {}
        """The latest report of each node, including this one."""
        self._term = anyio.CancelScope()
        """The cancel scope of this node's term as coordinator."""
        self._released = anyio.Event()
        """Set when the local coordinator has announced the job's end or stepped down."""
        self._updated = Wakeup()
        self._repeat_at = -inf
        """The time of the next retransmission."""

    def start(self, tasks: TaskGroup, fail: Callable[[LaminarError], None]) -> None:
        """Start the background tasks in ``tasks``; ``fail`` is called if one of them fails."""

        async def run(function: Callable[[], Awaitable[None]]) -> None:
            try:
                await function()
            except LaminarError as error:
                fail(error)

        subscription = self._node.bus.subscribe(self._topic)
        for function in (
            partial(self._listen, subscription),
            self._watch,
            self._send_reports,
            partial(self._lead, tasks),
        ):
            tasks.start_soon(run, function)

    async def wait(self, seconds: float = inf) -> None:
        """Wait for a state change, for at most ``seconds``."""
        with anyio.move_on_after(seconds):
            await self._updated.wait()

    def changed(self) -> None:
        """Wake the tasks that wait for a state change."""
        self._updated.notify()

    def set_nodes(self, nodes: Iterable[NodeId]) -> None:
        """Set the participants to ``nodes``."""
        before, self._nodes = self._nodes, tuple(nodes)
        self._removed = self._removed.union(before).difference(self._nodes)
        self._nodes_changed()

    @property
    def _nodes_min(self) -> int:
        return self._nodes_min_given or (1 if self._fixed else len(self._nodes) // 2 + 1)

    def _nodes_changed(self) -> None:
        if self.coordinator_driver is not None:
            now = anyio.current_time()
            self.coordinator_driver.core.set_nodes(self._nodes, now, self._nodes_min)
            self.coordinator_driver.wake()

    # -- sending -------------------------------------------------------------------------------

    def report(self, status: Report) -> None:
        """Set the status that this node reports periodically to the coordinator."""
        if status != self._status:
            self._status = status
            self.changed()

    def leave(self) -> None:
        """Leave the job, for any reason, and notify the peers."""
        self._status = None
        final = msgspec.structs.replace(
            self._last_report, number=self._last_report.number + 1, follows=None
        )
        for peer in {self._election.leader(anyio.current_time()), *self._reports}:
            self._send(peer, final)

    async def wait_released(self) -> None:
        """If this node coordinates a job that has ended, wait until it has notified the others."""
        if self.coordinator_driver is not None and self.coordinator_driver.core.over is not None:
            await self._released.wait()

    async def _send_reports(self) -> None:
        """Send the report on each change, and retransmit it periodically."""
        # The first reports are lost if the coordinator starts later, so they are repeated sooner.
        interval_s = self._config.repeat_s / 32
        while True:
            now = anyio.current_time()
            leader = self._election.leader(now)
            if leader != self._node.id:
                self._term.cancel()
            if self._status is not None:
                before, again = self._last_report, now >= self._repeat_at
                report = msgspec.structs.replace(
                    self._status,
                    incarnation=self._incarnation,
                    number=before.number,
                    follows=leader,
                    joins=self._node.id in self._nodes,
                    newest=self._election.epoch,
                    owner=self._election.owner,
                )
                if report != before:
                    self._last_report = msgspec.structs.replace(report, number=before.number + 1)
                if again or report != before:
                    self._send(leader, self._last_report)
                if self._fixed is None and (again or report.follows != before.follows):
                    summary = msgspec.structs.replace(self._last_report, saved={})
                    for peer in dict.fromkeys((*self._nodes, *self._reports)):
                        if peer != leader:
                            self._send(peer, summary)
                if again:
                    self._repeat_at = now + interval_s
                    interval_s = min(2 * interval_s, self._config.repeat_s)
            until = min(
                self._repeat_at if self._status is not None else inf, self._election.wake_at
            )
            await self.wait(until - now)

    def _send(self, peer: NodeId, message: Message) -> None:
        with suppress(Backpressure, PeerUnreachableError):  # it will be retransmitted
            for part in encode(message):
                self._node.bus.try_send(peer, self._topic, part)

    # -- receiving -----------------------------------------------------------------------------

    async def _listen(self, subscription: Subscription) -> None:
        decoder = Decoder()
        async for peer, payload in subscription:
            try:
                message = decoder.decode(peer, payload)
            except ProtocolError as error:
                _log.warning("job %s: %s", self._name, error)
                continue
            if isinstance(message, Orders):
                self._take_orders(peer, message)
            elif message is not None:
                self._take_report(peer, message)

    def _take_orders(self, peer: NodeId, orders: Orders) -> None:
        if self._fixed is not None and peer != self._fixed:
            return
        newest = self.orders
        if orders.epoch < newest.epoch:
            return
        if orders.over or (orders.epoch, orders.number) > (newest.epoch, newest.number):
            self._election.ordered(peer, orders.epoch)
            self.orders = orders
            self.changed()

    def _take_report(self, peer: NodeId, report: Report) -> None:
        if report.follows is None:
            self._reports.pop(peer, None)
            self._election.lost(peer, "it left", anyio.current_time())
        else:
            self._reports[peer] = report
            self._election.record_message(peer)
            if report.joins and peer not in self._nodes and peer not in self._removed:
                self._nodes += (peer,)
                self._nodes_changed()
            if report.owner is not None:
                self._election.ordered(report.owner, report.newest)
        if self.coordinator_driver is not None:
            self.coordinator_driver.core.reported(peer, report, anyio.current_time())
            self.coordinator_driver.wake()
        self.changed()

    async def _watch(self) -> None:
        """Track peer connections and disconnections."""
        async with self._node.bus.watch_peers() as events:
            async for event in events:
                now, peer = anyio.current_time(), event.peer
                followers: list[Election | Coordinator] = [self._election]
                if self.coordinator_driver is not None:
                    followers.append(self.coordinator_driver.core)
                for follower in followers:
                    if self._node.bus.is_connected(peer):
                        self._repeat_at = now  # the peer has no report yet
                        follower.reconnected(peer, now)
                    elif event.goodbye:
                        follower.lost(peer, "its node left", now)
                    else:
                        follower.disconnected(peer, now)
                if self.coordinator_driver is not None:
                    self.coordinator_driver.wake()
                self.changed()

    # -- coordinating --------------------------------------------------------------------------

    async def _lead(self, tasks: TaskGroup) -> None:
        """Run the coordinator whenever this node is the leader, until the job ends."""
        while True:
            if self._election.leader(anyio.current_time()) != self._node.id:
                await self.wait()
                continue
            self._released = anyio.Event()
            with anyio.CancelScope() as self._term:
                try:
                    await self._coordinate(tasks)
                    self._released.set()
                    return  # keep the driver, which holds the job's outcome
                except AlreadyExistsError as error:
                    await self._step_down(error)
            self.coordinator_driver = None
            self._released.set()

    async def _coordinate(self, tasks: TaskGroup) -> None:
        error: LaminarError | None = None
        try:
            history = await anyio.to_thread.run_sync(self._read_history)
        except LaminarError as failure:  # must be announced to the other nodes
            history, error = History(), failure
        now = anyio.current_time()
        core = Coordinator(
            self._name,
            self._node.id,
            self._incarnation,
            history,
            self._nodes,
            self._nodes_min,
            self._config,
            now,
        )
        if error is not None:
            core.fail(f"{self._node.id} cannot coordinate the job: {error}")
        self.coordinator_driver = CoordinatorDriver(
            core, self._log, self._config, self._send, self._clean, tasks
        )
        for peer, report in self._reports.items():
            core.reported(peer, report, now)
        for peer in self._election.record_loss(self._nodes):
            core.lost(peer, "it was lost before this coordinator started", now)
        await self.coordinator_driver.run()
        if error is not None:
            raise error

    def _read_history(self) -> History:
        history = read_history(self._log)
        vnodes = self._config.vnodes_max
        if history.checkpoint is not None and history.checkpoint.vnodes != vnodes:
            raise ConfigError(
                f"the job {self._name!r} has {history.checkpoint.vnodes} vnodes in its store, and "
                f"vnodes_max is {vnodes}: restore the setting, or use another job name"
            )
        return history

    async def _step_down(self, error: AlreadyExistsError) -> None:
        """Step down after being fenced, and look up the new coordinator."""
        if self._fixed is not None:
            raise JobTakenError(
                f"another process coordinates the job {self._name!r}; this one is stopping: {error}"
            ) from error
        owner, epoch = await anyio.to_thread.run_sync(owner_of, self._log)
        self._election.ordered(owner, epoch)
        await anyio.sleep(self._config.repeat_s)
