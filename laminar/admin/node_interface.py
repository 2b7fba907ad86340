"""The interface through which an admin server sees its node.

A node starts its own server, so the server must not import the node.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from laminar.admin.statistics import NodeStatistics
from laminar.cluster.gossip.member import Member
from laminar.cluster.kv import ClusterKv
from laminar.errors import LaminarError
from laminar.metadata.store import MetadataStore
from laminar.metadata.voters import Voters
from laminar.model import NodeId
from laminar.security.keyring import Keyring


class ServedNode(Protocol):
    """The node that is served. :class:`~laminar.Node` implements and documents these members."""

    id: NodeId

    @property
    def kv(self) -> ClusterKv: ...

    @property
    def metadata(self) -> MetadataStore: ...

    @property
    def voters(self) -> Voters: ...

    @property
    def keyring(self) -> Keyring | None: ...

    @property
    def local_addr(self) -> str: ...

    @property
    def error(self) -> LaminarError | None: ...

    def members(self) -> Mapping[NodeId, Member]: ...

    def watch_members(self) -> AbstractAsyncContextManager[AsyncIterator[Member]]: ...

    async def reachable(self) -> list[NodeId]: ...

    def statistics(self) -> NodeStatistics: ...
