"""Membership without gossip: addresses come from a KV, and liveness from the control bus."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Self

import anyio

from laminar.bus.bus import Bus
from laminar.cluster.gossip.member import Member
from laminar.cluster.kv import SHUFFLE_ADDR_KEY, ClusterKv
from laminar.config import GossipConfig
from laminar.errors import ClosedError, LaminarError
from laminar.model import Incarnation, NodeId
from laminar.net.tasks import leave
from laminar.node.membership.member_table import MemberTable
from laminar.support.watching import Watchers


class KvMembership:
    """The members of a cluster whose discovery is a KV: etcd, a fixed list, or an engine's own.

    A node that publishes ``shuffle:addr`` is a member, and is alive while the bus is connected to
    it; :mod:`laminar.node.membership.member_table` has the rules.
    """

    def __init__(
        self,
        kv: ClusterKv,
        incarnation: Incarnation,
        bus: Bus,
        config: GossipConfig,
        startup_s: float = 0.0,
    ) -> None:
        """``incarnation`` is this node's; only the timing settings of ``config`` are used.

        ``startup_s`` is the time that a node gets to start, if its address is known in advance.
        """
        self._kv = kv
        self._incarnation = incarnation
        self._bus = bus
        self._config = config
        self._table = MemberTable(config, startup_s)
        self._table.connected(kv.local_node, None, incarnation, anyio.current_time())
        self._watchers: Watchers[NodeId, Member] = Watchers()
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        self._tasks = await self._stack.enter_async_context(anyio.create_task_group())
        self._tasks.start_soon(self._follow_addresses)
        self._tasks.start_soon(self._follow_connections)
        self._tasks.start_soon(self._check_timeouts)
        return self

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        self._tasks.cancel_scope.cancel()
        await leave(self._stack, exc)

    @property
    def kv(self) -> ClusterKv:
        """The keys of all nodes."""
        return self._kv

    def members(self) -> dict[NodeId, Member]:
        """All nodes that are known, this one included."""
        return dict(self._table.members)

    def watch_members(self) -> AbstractAsyncContextManager[AsyncIterator[Member]]:
        """Follow the members, beginning with those that are known."""
        return self._watchers.watch(self._table.members)

    def reachable(self, node: NodeId, incarnation: int = 0) -> None:
        """No-op: the bus connection already provides this evidence."""

    def unreachable(self, node: NodeId, incarnation: int = 0) -> None:
        """No-op: the bus connection already provides this evidence."""

    async def wait_stopped(self) -> LaminarError:
        """Never returns: KV discovery does not evict a node."""
        await anyio.sleep_forever()
        raise ClosedError("KV discovery never stops a node")

    async def _follow_addresses(self) -> None:
        async with self._kv.watch(SHUFFLE_ADDR_KEY) as events:
            async for event in events:
                node, addr, now = event.node, event.value, anyio.current_time()
                if event.key != SHUFFLE_ADDR_KEY or addr is None:
                    continue  # the bus connection, if any, shows whether it left or died
                if node == self._kv.local_node:
                    self._table.connected(node, addr, self._incarnation, now)
                else:
                    self._table.published(node, addr, now)
                self._dispatch_events()

    async def _follow_connections(self) -> None:
        async with self._bus.watch_peers() as events:
            async for event in events:
                now = anyio.current_time()
                if event.connected:
                    self._table.connected(event.peer, None, event.incarnation, now)
                elif event.goodbye:
                    self._table.left(event.peer, now)
                else:
                    self._table.lost(event.peer, now)
                self._dispatch_events()

    async def _check_timeouts(self) -> None:
        while True:
            await anyio.sleep(self._config.interval_s)
            now = anyio.current_time()
            for node in self._bus.busy():
                self._table.busy(node, now)
            self._table.check_timeouts(now)
            self._dispatch_events()

    def _dispatch_events(self) -> None:
        for member in self._table.take_changed():
            self._watchers.changed(member.node, member)
