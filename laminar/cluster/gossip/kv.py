"""``ClusterKv`` on gossip."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager

from anyio.lowlevel import checkpoint

from laminar.cluster.gossip.backup import SharedCore
from laminar.cluster.gossip.core import GossipCore
from laminar.cluster.gossip.slot import RESERVED_PREFIX
from laminar.cluster.kv import KvEvent
from laminar.cluster.kv_watcher import KvWatchers
from laminar.errors import NodeIdTakenError
from laminar.model import NodeId, node_id


class GossipKv:
    """A ``ClusterKv`` that is replicated by gossip.

    Get it from :attr:`GossipAgent.kv <laminar.cluster.gossip.agent.GossipAgent.kv>`. A key and its
    value must fit in a datagram, and the prefix ``gossip:`` is reserved. A node's keys are removed
    when it leaves or has long been dead.
    """

    def __init__(self, core: SharedCore, tell: Callable[[], None]) -> None:
        """``tell`` is called after each local write, to deliver its events."""
        self._core = core
        self._notify = tell
        self._watchers = KvWatchers()

    @property
    def local_node(self) -> NodeId:
        """The node whose keys this handle writes."""
        with self._core as core:
            return core.node

    @property
    def value_bytes_max(self) -> int:
        """Maximum value size for any key, in bytes; shorter keys allow larger values."""
        with self._core as core:
            return core.value_bytes_max

    async def write(self, key: str, value: str, *, ttl_s: float | None = None) -> None:
        """Set this node's ``key``, with an optional time to live ``ttl_s``.

        See :meth:`ClusterKv.write`. Raises :class:`~laminar.errors.NodeIdTakenError` once
        another node has taken this one's id.
        """
        with self._running() as core:
            core.write(key, value, self._core.now(), ttl_s)
        self._notify()
        await checkpoint()

    async def delete(self, key: str) -> None:
        with self._running() as core:
            core.delete(key, self._core.now())
        self._notify()
        await checkpoint()

    async def read_from(self, node: str, key: str) -> str | None:
        await checkpoint()
        with self._running() as core:
            return core.read(node_id(node), key, self._core.now())

    async def scan(self, prefix: str = "") -> dict[NodeId, dict[str, str]]:
        await checkpoint()
        with self._running() as core:
            return core.scan(prefix, self._core.now())

    @asynccontextmanager
    async def watch(self, prefix: str = "") -> AsyncIterator[AsyncIterator[KvEvent]]:
        with self._running() as core:
            known = core.scan(prefix, self._core.now())
        async with self._watchers.watch(prefix, known) as events:
            yield events

    def changed(self, event: KvEvent) -> None:
        """Notify the watchers of a change."""
        if not event.key.startswith(RESERVED_PREFIX):
            self._watchers.changed(event.node, event.key, event.value)

    @contextmanager
    def _running(self) -> Iterator[GossipCore]:
        with self._core as core:
            if core.error is not None:
                # A new instance: re-raising the stored one could make it its own context.
                raise NodeIdTakenError(str(core.error))
            yield core
