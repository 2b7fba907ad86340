"""The membership interface shared by gossip, static peers and etcd."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from laminar.cluster.gossip.member import Member
from laminar.cluster.kv import ClusterKv
from laminar.errors import LaminarError
from laminar.model import NodeId


class Membership(Protocol):
    """One node's view of its cluster; :class:`~laminar.GossipAgent` is one.

    An async context manager: it joins on entering its block and leaves with it.
    """

    @property
    def kv(self) -> ClusterKv:
        """The keys of all nodes."""

    def members(self) -> dict[NodeId, Member]:
        """All nodes that are known, this one included."""

    def watch_members(self) -> AbstractAsyncContextManager[AsyncIterator[Member]]:
        """Follow the members, beginning with those that are known."""

    def reachable(self, node: NodeId, incarnation: int = 0) -> None:
        """Report traffic from ``node`` on a data connection; ``incarnation`` is 0 if unknown."""

    def unreachable(self, node: NodeId, incarnation: int = 0) -> None:
        """Report a failed data connection to ``node``; ``incarnation`` is 0 if unknown."""

    async def wait_stopped(self) -> LaminarError:
        """Wait until this node is evicted from the cluster, and return the reason."""
