"""``ControlPlane``: a node's Raft replica, metadata store and leader election.

Most nodes have no metadata store, so each kind is imported only if it is configured.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from typing import TYPE_CHECKING, Final, Self

import anyio

from laminar.bus.bus import Bus
from laminar.errors import Backpressure, ConfigError, LaminarError, PeerUnreachableError
from laminar.model import NodeId, node_id
from laminar.net.tasks import leave
from laminar.node.config import NodeConfig

if TYPE_CHECKING:
    from laminar.consensus.replicated_log import ReplicatedLog
    from laminar.consensus.statistics import ConsensusStatistics
    from laminar.metadata.server import MetadataServer
    from laminar.metadata.store import MetadataStore
    from laminar.metadata.voters import Voters

REPLICA_TOPIC: Final = "consensus"

_LEASE_ELECTIONS: Final = 3
"""A leader lease lasts this many election timeouts, so that it survives one Raft election."""


class ControlPlane:
    """The control plane of ``node``, as set up by ``config``.

    ``fail`` is called when its replica stops with a fatal error.
    """

    def __init__(
        self,
        node: NodeId,
        config: NodeConfig,
        bus: Bus,
        rng: random.Random,
        fail: Callable[[LaminarError], None],
    ) -> None:
        self._node, self._config, self._bus, self._rng, self._fail = node, config, bus, rng, fail
        self._log: ReplicatedLog | None = None
        self._metadata: MetadataStore | None = None
        self._voters: Voters | None = None
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        try:
            await self._open()
        except BaseException:
            await self._stack.aclose()
            raise
        return self

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        if self._log is not None:
            await self._log.hand_over()
            self._tasks.cancel_scope.cancel()
        await leave(self._stack, exc)

    async def _open(self) -> None:
        config, enter = self._config, self._stack.enter_async_context
        server = None
        if config.replica_folder is not None:
            server = await self._open_replica(config.replica_folder)
        if config.voters:
            from laminar.metadata.client import MetadataClient
            from laminar.metadata.leader_calls import LeaderCalls
            from laminar.metadata.voters import Voters

            nearest = sorted(map(node_id, config.voters), key=lambda voter: voter != self._node)
            leader = LeaderCalls(self._bus, nearest, self._rng)
            self._metadata = await enter(MetadataClient(leader, config.metadata))
            self._voters = Voters(leader, config.metadata.request_timeout_s, server)
        elif config.etcd is not None:
            from laminar.metadata.etcd_store import EtcdMetadata  # an extra

            self._metadata = await enter(EtcdMetadata(config.etcd, config.metadata, self._rng))
        elif config.kubernetes is not None:
            from laminar.metadata.client import MetadataClient
            from laminar.metadata.kubernetes_calls import KubernetesCalls  # an HTTP client

            kubernetes = KubernetesCalls(config.kubernetes, config.metadata, self._rng)
            self._metadata = await enter(MetadataClient(kubernetes, config.metadata))

    async def _open_replica(self, folder: str) -> MetadataServer:
        from laminar.consensus.replicated_log import ReplicatedLog
        from laminar.metadata.server import MetadataServer
        from laminar.metadata.state import check_formats

        config = self._config
        server = MetadataServer(config.metadata)
        voters = map(node_id, config.voters)
        log = ReplicatedLog(
            self._node,
            folder,
            voters,
            server,
            self._send,
            self._fail,
            config.consensus,
            check_formats,
        )
        self._log = await self._stack.enter_async_context(log)
        self._tasks = await self._stack.enter_async_context(anyio.create_task_group())
        self._tasks.start_soon(self._listen, self._log)
        self._tasks.start_soon(server.run, self._log, self._bus)
        return server

    # -- public interface -------------------------------------------------------------------------

    @property
    def metadata(self) -> MetadataStore:
        if self._metadata is None:
            raise ConfigError(
                f"{self._node} has no metadata store: configure `voters`, `etcd` or `kubernetes`"
            )
        return self._metadata

    @property
    def voters(self) -> Voters:
        if self._voters is None:
            raise ConfigError(
                f"{self._node} has no `voters`; a metadata store in etcd or Kubernetes is managed "
                "and backed up with etcdctl or kubectl"
            )
        return self._voters

    def lead(self, name: str) -> AbstractAsyncContextManager[int]:
        from laminar.metadata.election import lead

        if self._metadata is None:
            raise ConfigError(
                f"{self._node} has no metadata store for leader election: configure `voters` "
                "(each with a `replica_folder`), `etcd` or `kubernetes`"
            )
        lease_s = self._config.metadata.leader_lease_s
        if self._voters is not None:
            election_s = self._config.consensus.election_timeout_s
            lease_s = max(1, min(lease_s, _LEASE_ELECTIONS * election_s))
        return lead(self._metadata, name, self._node, lease_s, self._voters)

    def statistics(self) -> ConsensusStatistics | None:
        """The statistics of the node's replica, if it has one."""
        return None if self._log is None else self._log.statistics(self._bus.is_connected)

    # -- between replicas -------------------------------------------------------------------------

    async def _listen(self, log: ReplicatedLog) -> None:
        async for peer, data in self._bus.subscribe(REPLICA_TOPIC):
            log.receive(peer, data)

    def _send(self, peer: NodeId, data: bytes) -> None:
        with suppress(Backpressure, PeerUnreachableError):  # Raft retransmits
            self._bus.try_send(peer, REPLICA_TOPIC, data)
