"""``Node``: discovery and data plane of one process, wired together."""

from __future__ import annotations

import secrets
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from functools import partial
from typing import TYPE_CHECKING, Any, Self

import anyio

import laminar
from laminar.bus.bus import Bus
from laminar.cluster.gossip.member import Member, MemberState
from laminar.cluster.kv import SHUFFLE_ADDR_KEY, ClusterKv
from laminar.config.arguments import checks_arguments
from laminar.errors import ClosedError, ConfigError, LaminarError, StreamBrokenError
from laminar.model import Incarnation, NodeId, node_id
from laminar.net.datagram import DatagramNetwork
from laminar.net.descriptors import DescriptorForecast
from laminar.net.handover import HandedNetwork
from laminar.net.stream import Network
from laminar.net.tasks import leave, leave_with
from laminar.net.tcp import TcpNetwork
from laminar.node.config import NodeConfig
from laminar.node.control_plane import ControlPlane
from laminar.node.data_plane import DataPlane
from laminar.node.dead_holders import follow_dead
from laminar.node.doctor.status import Status, encode
from laminar.node.event_logger import EventLogger, log
from laminar.node.events import Event
from laminar.node.incarnation_file import IncarnationFile
from laminar.node.keys import NodeKeys
from laminar.node.link_monitor import LinkMonitor
from laminar.node.membership.dead_members import DeadMembers
from laminar.node.membership.discovery import fixed_kv, join_gossip
from laminar.node.membership.interface import Membership
from laminar.node.membership.kv_membership import KvMembership
from laminar.node.membership.peer_tracker import PeerTracker
from laminar.node.readiness import wait_ready
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.shuffle.sender import ShuffleSender
from laminar.support.forks import is_inherited, refuse_after_fork
from laminar.support.gil import GIL_MONITOR
from laminar.wire.acceptor import Acceptor
from laminar.wire.credentials import Credentials
from laminar.wire.dialler import Dialler
from laminar.wire.messages import Purpose

if TYPE_CHECKING:
    from laminar.admin.server import Admin
    from laminar.admin.statistics import JobStatistics, NodeStatistics
    from laminar.cluster.etcd import EtcdKv
    from laminar.cluster.gossip.agent import GossipAgent
    from laminar.metadata.store import MetadataStore
    from laminar.metadata.voters import Voters
    from laminar.security.keyring import Keyring


@checks_arguments()
class Node(DataPlane):
    """A cluster member: discovery, data plane and control plane.

    ::

        config = NodeConfig("a", listen="10.0.0.1:7946", seeds=("10.0.0.2:7946",))
        async with Node(config) as node:
            nodes = await node.ready(min_members=3)
            orders = node.exchange("orders", HashPartitioner(["id"], nodes))

    Entering the block binds, joins and publishes the address. Exiting waits for other processes'
    running reads, flushes pending data and leaves the cluster. If another process takes over the
    node id, the block is cancelled and raises :class:`~laminar.errors.NodeIdTakenError`.
    """

    def __init__(
        self,
        config: NodeConfig,
        *,
        kv: ClusterKv | None = None,
        network: Network | None = None,
        datagram_network: DatagramNetwork | None = None,
    ) -> None:
        """Create a node without starting it.

        ``kv`` replaces gossip with custom discovery; the caller manages its lifetime. ``network``
        and ``datagram_network`` are for tests.

        Raises :class:`~laminar.errors.ConfigError` if a file named in ``config`` is invalid.
        """
        self.config = config
        super().__init__(node_id(config.node))
        self._given_kv = kv
        self._network = network
        self._datagram_network = datagram_network
        self._state_file = (
            IncarnationFile(config.state_file) if config.state_file is not None else None
        )
        self._keys = NodeKeys(config, network)
        self._membership: Membership | None = None
        self._agent: GossipAgent | None = None
        self._etcd: EtcdKv | None = None
        self._admin: Admin | None = None
        self.jobs: dict[str, Callable[[], JobStatistics]] = {}
        """Callbacks for :meth:`statistics`, one per job that this node supervises, by name."""
        self._bus: Bus | None = None
        self._links: LinkMonitor | None = None
        self._control_plane: ControlPlane | None = None
        self._dead_members = DeadMembers(config.dead_kept_s)
        self._stack = AsyncExitStack()
        self._tasks_stack = AsyncExitStack()
        self._block: anyio.CancelScope
        self._error: LaminarError | None = None
        self._began = 0.0

    # -- lifecycle ------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        """Bind, join, and publish the address.

        Raises :class:`~laminar.errors.StreamBrokenError` if the address cannot be bound, and
        :class:`~laminar.errors.ConfigError` for a non-loopback address without configured keys.
        """
        if self._membership is not None:
            raise ClosedError("a Node can be entered only once")
        self._block = anyio.CancelScope()  # only now, because it needs an event loop
        wall_ns = time.time_ns()
        incarnation = (
            Incarnation(wall_ns) if self._state_file is None else self._state_file.begin(wall_ns)
        )
        try:
            await self._serve_admin()
            await self._open_parts(incarnation)
            tasks = await self._tasks_stack.enter_async_context(anyio.create_task_group())
        except BaseException:
            await self._stack.aclose()
            raise
        self._began = anyio.current_time()
        tasks.start_soon(self._follow_stop)
        tasks.start_soon(self._follow_members)
        membership: Membership = self._require(self._membership)
        at = self.config.advertise or self.local_addr
        tracker = PeerTracker(self.id, at, membership, self.bus, self.sender, self.receiver)
        tasks.start_soon(tracker.run, self.config.gossip.interval_s, self._stop)
        logger = EventLogger(self.id, membership, self.sender, self.receiver, self._agent)
        tasks.start_soon(logger.run)
        self._links = LinkMonitor(self.config, self._keys.ring, self.bus, self._agent)
        networks = self._network, self._datagram_network
        if all(network is None or isinstance(network, HandedNetwork) for network in networks):
            tasks.start_soon(self._links.run, self.local_addr)  # it probes with real sockets
        self.receiver.acceptor.status = partial(self._status, logger)
        tasks.start_soon(self._keys.follow, self.kv)
        tasks.start_soon(follow_dead, self.kv, self._require(self._retained).fetcher.declare_dead)
        if self._agent is not None:
            from laminar.node.doctor.callback import serve_callbacks

            tasks.start_soon(serve_callbacks, self._agent, self.config, self._keys.ring)
        self._tasks = tasks
        text = f"{self.id} listens at {self.local_addr}" + (f" as {at}" * (at != self.local_addr))
        log(Event("listening", f"{text}, cluster {self.config.shuffle.cluster!r}", addr=at))
        if (addr := self.admin_addr) is not None:
            from laminar.admin.link import link_for_log

            log(Event("admin", f"admin server at {link_for_log(addr)}", addr=addr))
        self._refuse_after_fork()
        self._block.__enter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: Any
    ) -> None:
        if is_inherited(self):
            return
        if self._block.__exit__(kind, exc, trace):
            exc = None
        log(Event("leaving", f"{self.id} is leaving the cluster"))
        self._tasks.cancel_scope.cancel()
        try:
            await leave(self._tasks_stack, exc)
        finally:
            if self._error is not None and exc is None:
                exc = self._error  # discard unsent data
            await leave_with(self._stack, exc)
        log(Event("stopped", f"{self.id} has left"))
        if self._error is not None and exc is self._error:
            raise self._error

    def _refuse_after_fork(self) -> None:
        """Include the parts to which a program may have kept a reference."""
        refuse_after_fork(self, "node", "local_addr", "admin_addr")  # a child may join this node
        own_kv = self.kv if self._given_kv is None else None
        for part in (self._bus, self._agent, self._control_plane, own_kv):
            if part is not None:
                refuse_after_fork(part, "node")

    async def _serve_admin(self) -> None:
        """Start the admin server first, so that a bind failure occurs before the node joins."""
        listen = self.config.admin
        if listen is None or listen == "none":
            return
        from laminar.admin.server import Admin  # imported lazily: it loads an HTTP server

        admin = Admin(self, listen, config=self.config.admin_server)
        try:
            self._admin = await self._stack.enter_async_context(admin)
        except StreamBrokenError as error:
            raise StreamBrokenError(
                f"the admin server of {self.id} {error}; set `admin` (--admin) to another "
                "HOST:PORT, or to none"
            ) from error

    async def _open_parts(self, incarnation: Incarnation) -> None:
        config, enter = self.config, self._stack.enter_async_context
        network = self._network or TcpNetwork()
        shuffle, ring = config.shuffle, self._keys.ring
        if (kv := self._given_kv) is None and config.peers:
            kv = await fixed_kv(self.id, config.peers)
        elif kv is None and config.etcd is not None:
            from laminar.cluster.etcd import EtcdKv  # an extra

            kv = self._etcd = await enter(EtcdKv(self.id, config.etcd))
        elif kv is None:
            network, self._agent = await join_gossip(
                config, ring, incarnation, network, self._datagram_network, self._stack
            )
        acceptor = await enter(
            Acceptor(self.id, config.listen, config=shuffle, keyring=ring, network=network)
        )
        dialler = Dialler(self.id, incarnation, shuffle, Credentials(shuffle, ring, self._network))
        rng = secrets.SystemRandom()
        self._bus = await enter(Bus(self.id, incarnation, dialler.dial, rng, shuffle, config.bus))
        acceptor.handlers[Purpose.BUS] = self._bus.take
        if kv is not None:
            startup_s = shuffle.reconnect_timeout_s if config.peers else 0.0
            membership = KvMembership(kv, incarnation, self._bus, config.gossip, startup_s)
            self._membership = await enter(membership)
        else:
            self._membership = self._agent
        self._receiver = await enter(
            ShuffleReceiver(
                self.id,
                acceptor=acceptor,
                advertise=config.advertise,
                kv=self.kv,
                config=shuffle,
                keyring=ring,
                incarnation=incarnation,
            )
        )
        self._sender = await enter(
            ShuffleSender(
                self.id,
                kv=self.kv,
                config=shuffle,
                keyring=ring,
                network=self._network,
                incarnation=incarnation,
            )
        )
        self._retained = await enter(RetainedOutputs(self._sender, self._receiver, rng))
        self._control_plane = await enter(ControlPlane(self.id, config, self._bus, rng, self._stop))
        acceptor.start()

    # -- public interface -------------------------------------------------------------------------

    @property
    def kv(self) -> ClusterKv:
        """The keys of all nodes."""
        return self._require(self._membership).kv

    @property
    def gossip(self) -> GossipAgent:
        """The gossip agent. Raises :class:`~laminar.errors.ConfigError` with other discovery."""
        self._require(self._membership)
        if self._agent is None:
            raise ConfigError(f"{self.id} does not gossip; replace keys in each node's key file")
        return self._agent

    @property
    def bus(self) -> Bus:
        """Control messages to and from other nodes, delivered at most once."""
        return self._require(self._bus)

    @property
    def metadata(self) -> MetadataStore:
        """The replicated metadata store.

        Raises :class:`~laminar.errors.ConfigError` if none is configured.
        """
        return self._require(self._control_plane).metadata

    @property
    def voters(self) -> Voters:
        """Administration of the Raft voters that replicate :attr:`metadata`.

        Raises :class:`~laminar.errors.ConfigError` when there are none.
        """
        return self._require(self._control_plane).voters

    @property
    def local_addr(self) -> str:
        """The listening address, ``host:port``, for data, control messages and gossip."""
        return self.receiver.local_addr

    @property
    def admin_addr(self) -> str | None:
        """The admin server's address, if there is one."""
        return None if self._admin is None else self._admin.local_addr

    @property
    def admin_url(self) -> str | None:
        """The link to the admin server's dashboard. It contains a token, so do not log it."""
        return None if self._admin is None else self._admin.url

    @property
    def keyring(self) -> Keyring | None:
        """The node's current keys, if it has any."""
        return self._keys.ring

    @property
    def error(self) -> LaminarError | None:
        """The error that stopped this node, if any."""
        return self._error

    def members(self) -> dict[NodeId, Member]:
        """Return this node's view of all members, including itself.

        A dead member is listed until it returns, for up to ``NodeConfig.dead_kept_s``.
        """
        return self._dead_members.among(self._require(self._membership).members(), time.time())

    def alive(self) -> list[NodeId]:
        """Return the sorted ids of the ``ALIVE`` members."""
        members = self.members().values()
        return sorted(member.node for member in members if member.state is MemberState.ALIVE)

    async def reachable(self) -> list[NodeId]:
        """Return the sorted ids of the ``ALIVE`` members that publish a data address."""
        published = await self.kv.scan(SHUFFLE_ADDR_KEY)
        return [node for node in self.alive() if SHUFFLE_ADDR_KEY in published.get(node, ())]

    def watch_members(self) -> AbstractAsyncContextManager[AsyncIterator[Member]]:
        """Stream the current members, then each membership change."""
        return self._require(self._membership).watch_members()

    @checks_arguments()
    async def ready(self, min_members: int = 1) -> list[NodeId]:
        """Wait until ``min_members`` nodes, this one included, are alive and reachable.

        Returns their ids, sorted. After ``stall_warning_s``, it logs the links that fail.
        """
        watches = self.watch_members(), self.kv.watch(SHUFFLE_ADDR_KEY)
        problems = self._require(self._links).problems
        warning_s = self.config.shuffle.stall_warning_s
        return await wait_ready(min_members, self.reachable, watches, problems, warning_s)

    def link_failures(self) -> tuple[str, ...]:
        """Describe the gossip and control links that fail now, each with a remedy."""
        return self._require(self._links).failures()

    @checks_arguments()
    def lead(self, name: str) -> AbstractAsyncContextManager[int]:
        """Run a block on one node at a time.

        ::

            while True:
                with suppress(NotLeaderError):
                    async with node.lead("reports") as token:
                        ...

        Waits until this node holds the lease on ``name``. Any node with a metadata store can lead
        any name. If the lease is lost, the block is cancelled and raises
        :class:`~laminar.errors.NotLeaderError`. A paused process notices that late, so systems
        that the block writes to should check the fencing ``token``, which rises with each grant.
        """
        return self._require(self._control_plane).lead(name)

    def statistics(self) -> NodeStatistics:
        """Return a snapshot of the node's counters."""
        from laminar.admin.statistics import DiscoveryStatistics, NodeStatistics

        agent = self._agent
        return NodeStatistics(
            node=self.id,
            cluster=self.config.shuffle.cluster,
            version=laminar.__version__,
            addr=self.config.advertise or self.local_addr,
            uptime_s=anyio.current_time() - self._began,
            members=self.members(),
            sender=self.sender.statistics(),
            receiver=self.receiver.statistics(),
            bus=self.bus.statistics(),
            keys=self._keys.statistics(),
            discovery=DiscoveryStatistics(
                agent.statistics(), agent.seal_statistics(), agent.network_errors
            )
            if agent is not None
            else None,
            etcd=self._etcd.statistics() if self._etcd is not None else None,
            consensus=self._require(self._control_plane).statistics(),
            jobs={name: statistics() for name, statistics in self.jobs.items()},
            retained=self._require(self._retained).statistics(),
            gil=GIL_MONITOR.statistics(),
        )

    # -- tasks ------------------------------------------------------------------------------------

    def _current_members(self) -> list[NodeId]:
        return [member.node for member in self.members().values() if not member.state.gone]

    async def _follow_stop(self) -> None:
        """Cancel the block when this node is evicted from the cluster."""
        self._stop(await self._require(self._membership).wait_stopped())

    def _stop(self, error: LaminarError) -> None:
        self._error = error
        self._block.cancel()

    async def _follow_members(self) -> None:
        """Record gone members, and pass this node's incarnation to the sender and state file."""
        retained = self._require(self._retained)
        view = retained.fetcher.holders.membership
        view.suspicion_s = max(view.suspicion_s, 10 * self.config.gossip.interval_s)
        descriptors = DescriptorForecast(self.id)
        async with self.watch_members() as members:
            async for member in members:
                retained.member_changed(
                    member.node,
                    member.incarnation,
                    gone=member.state.gone,
                    has_left=member.state is MemberState.LEFT,
                    is_alive=member.state is MemberState.ALIVE,
                )
                descriptors.member_changed(member.node, gone=member.state.gone)
                # The gossip does not list a guest that is gone, so it raises no alert.
                if not (member.state.gone and self._agent) or member.node in self._agent.members():
                    self._dead_members.note(member, time.time())
                if member.node == self.id:
                    self.sender.incarnation = member.incarnation
                    if self._state_file is not None:
                        await anyio.to_thread.run_sync(self._state_file.note, member.incarnation)

    def _status(self, logger: EventLogger) -> bytes:
        """Encode the response to a health probe."""
        members = self.members().values()
        consensus = self._require(self._control_plane).statistics()
        voters, calls_back = self.config.voters, self._agent is not None
        refused, links = logger.refusals(), self.link_failures()
        gil_wait_s = GIL_MONITOR.statistics().recent_wait_s
        return encode(
            Status(tuple(members), refused, voters, consensus, calls_back, links, gil_wait_s)
        )
