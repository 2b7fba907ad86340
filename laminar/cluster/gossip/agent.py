"""Gossip driver: provides the socket, clock and randomness for a :class:`GossipCore`."""

from __future__ import annotations

import random
import secrets
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Self, TypeVar

import anyio

from laminar.cluster.gossip.backup import BackupDriver, SharedCore
from laminar.cluster.gossip.core import GossipCore
from laminar.cluster.gossip.kv import GossipKv
from laminar.cluster.gossip.member import Member
from laminar.cluster.gossip.message_builder import Outgoing
from laminar.cluster.gossip.statistics import GossipStatistics
from laminar.cluster.kv import KvEvent
from laminar.config import DatagramConfig, GossipConfig
from laminar.config.arguments import checks_arguments
from laminar.errors import (
    ClosedError,
    ConfigError,
    NodeIdTakenError,
    StreamBrokenError,
    StreamError,
)
from laminar.model import Incarnation, NodeId, node_id
from laminar.net.address import ip_version, is_unspecified, parse_addr, reaches_beyond_loopback
from laminar.net.datagram import DatagramNetwork, DatagramSocket
from laminar.net.tasks import closed_on_error, leave
from laminar.net.udp import UdpNetwork, UdpSocket
from laminar.security.datagram_seal import SALT_BYTES, DatagramSealer, SealStatistics
from laminar.security.keyring import Keyring
from laminar.security.user_key import UserKeyring, gossip_keyring, loopback_only
from laminar.support.async_only import AsyncOnly
from laminar.support.time_slice import thread_clock
from laminar.support.watching import Watchers

_T = TypeVar("_T")

LOOKUPS_MAX = 4
"""Maximum number of concurrent DNS lookups."""


@checks_arguments()
class GossipAgent(AsyncOnly):
    """Runs the gossip protocol for one node, over UDP.

    ::

        async with GossipAgent("a", "10.0.0.1:7946", seeds=["seed:7946"], keyring=keys) as agent:
            await agent.kv.write("greeting", "hello")
            async with agent.watch_members() as members:
                async for member in members: ...

    Exiting announces the departure and waits up to ``leave_timeout_s`` for an acknowledgement.
    """

    def __init__(
        self,
        node: str,
        listen: str,
        *,
        seeds: Sequence[str] = (),
        advertise: str | None = None,
        cluster: str = "laminar",
        keyring: Keyring | None = None,
        incarnation: int | None = None,
        config: GossipConfig | None = None,
        datagrams: DatagramConfig | None = None,
        network: DatagramNetwork | None = None,
        guest: bool = False,
        allow_unauthenticated: bool = False,
    ) -> None:
        """Prepare ``node`` to gossip at ``listen`` (``host:port``; port 0: any).

        ``seeds`` are addresses or DNS names with ports; one reachable seed is enough. ``advertise``
        is the address or DNS name that peers use, if not ``listen``. ``keyring`` encrypts and
        authenticates datagrams. Without it, the user's key does, on loopback only, unless you set
        ``allow_unauthenticated``: then anyone can join. ``incarnation`` must exceed all earlier
        ones, and defaults to the wall clock. A ``guest`` is not listed after it leaves.

        Raises :class:`~laminar.errors.ConfigError` when ``node`` or an address is not valid.
        """
        self._guest = guest
        self._node = node_id(node)
        self._listen = listen
        self._advertise = advertise
        for addr in (listen, *seeds, *([advertise] if advertise else [])):
            parse_addr(addr)
        self._seeds = tuple(seeds)
        self._cluster = cluster
        self.keyring = gossip_keyring(keyring, network, allow_unauthenticated=allow_unauthenticated)
        """The keys of the datagrams."""
        self._incarnation = incarnation
        self._config = config if config is not None else GossipConfig()
        self._datagrams = datagrams if datagrams is not None else DatagramConfig()
        self._network: DatagramNetwork = network if network is not None else UdpNetwork()
        self._rng = random.Random()
        self._errors: Counter[str] = Counter()
        self._watchers: Watchers[NodeId, Member] = Watchers()
        self._stack = AsyncExitStack()
        self._socket: DatagramSocket | None = None
        self._core: SharedCore | None = None
        self._backup: BackupDriver | None = None
        self._wakes_at = float("-inf")
        """When the next tick is planned."""
        self._kv: GossipKv | None = None
        self._sealer: DatagramSealer | None = None

    # -- lifecycle ------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        """Bind, and start discovering peers.

        Raises :class:`~laminar.errors.StreamBrokenError` when the address cannot be bound, and
        :class:`~laminar.errors.ConfigError` when peers could not connect to it.
        """
        if self._socket is not None:
            raise ClosedError("a GossipAgent can be entered only once")
        self._socket = sock = await self._network.bind(self._listen)
        with closed_on_error(sock):
            # A simulation has a single thread and a virtual clock.
            clock = thread_clock() if isinstance(sock, UdpSocket) else anyio.current_time
            self._now = clock
            self._core = shared = SharedCore(self._make_core(sock.local_addr, clock()), clock)
            if isinstance(self.keyring, UserKeyring) and reaches_beyond_loopback(sock.local_addr):
                remedy = "set keys_file or shuffle.keys (for a GossipAgent, pass a keyring)"
                raise loopback_only(self._listen, self._node, remedy)
            self._kv = GossipKv(shared, self._dispatch_events)
            with shared as core:
                core.set_seeds(self._seeds, clock())
                if self._guest:
                    core.mark_as_guest(clock())
            self._wake, self._unresolved = anyio.Event(), anyio.Event()
            tasks = await self._stack.enter_async_context(anyio.create_task_group())
        if isinstance(sock, UdpSocket):
            sock.send_from(self._advertise or sock.local_addr)
            self._backup = BackupDriver(shared, sock, self._config, self._errors)
            self._backup.thread.start()
        self._tasks = tasks
        self._stopped = anyio.Event()
        self._leave_acknowledged = anyio.Event()
        self._dispatch_events()
        tasks.start_soon(self._receive_loop)
        tasks.start_soon(self._tick_loop)
        tasks.start_soon(self._resolve_loop)
        return self

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        self._tasks.cancel_scope.cancel()
        try:
            await leave(self._stack, exc)
        finally:
            try:
                await self._announce_leave()
            finally:
                self._stopped.set()
                if self._backup is not None:
                    self._backup.thread.stop()
                _opened(self._socket).close()

    # -- public API -------------------------------------------------------------------------------

    @property
    def kv(self) -> GossipKv:
        """The keys of all nodes."""
        return _opened(self._kv)

    @property
    def local_addr(self) -> str:
        """The listening address, ``host:port``."""
        return _opened(self._socket).local_addr

    @property
    def incarnation(self) -> Incarnation:
        """The current incarnation, which can increase. Persist it for the next start."""
        with self._require_core() as core:
            return core.incarnation

    def members(self) -> dict[NodeId, Member]:
        """Return all known members, including this node."""
        with self._require_core() as core:
            return core.members()

    @asynccontextmanager
    async def watch_members(self) -> AsyncIterator[AsyncIterator[Member]]:
        """Stream the current members, then each membership change.

        A lagging watcher gets each changed member's latest state. Removal after ``forget_s``
        produces no event.
        """
        async with self._watchers.watch(self.members()) as members:
            yield members

    def reachable(self, node: NodeId, incarnation: int = 0) -> None:
        """Report direct evidence that ``node`` is alive, such as traffic on a data connection.

        With ``incarnation``, it does not apply to later incarnations.
        """
        with self._require_core() as core:
            core.reachable(node, self._now(), incarnation)
        self._dispatch_events()

    def unreachable(self, node: NodeId, incarnation: int = 0) -> None:
        """Report a failed attempt to reach ``node``; see :meth:`reachable`."""
        with self._require_core() as core:
            core.unreachable(node, self._now(), incarnation)
        self._dispatch_events()

    @property
    def error(self) -> NodeIdTakenError | None:
        """The error that stopped the agent, if any."""
        with self._require_core() as core:
            return core.error

    async def wait_stopped(self) -> NodeIdTakenError:
        """Wait until the agent stops permanently, and return the cause."""
        await self._stopped.wait()
        error = self.error
        if error is None:
            raise ClosedError("this GossipAgent was closed")
        return error

    def statistics(self) -> GossipStatistics:
        """Return a snapshot of the gossip counters."""
        with self._require_core() as core:
            return core.statistics()

    def seal_statistics(self) -> SealStatistics:
        """Return a snapshot of the datagram encryption counters."""
        with self._require_core():
            return _opened(self._sealer).statistics()

    @property
    def network_errors(self) -> dict[str, int]:
        """Counts of failed ``send``, ``receive`` and ``resolve`` calls."""
        return dict(self._errors)

    # -- tasks ------------------------------------------------------------------------------------

    async def _receive_loop(self) -> None:
        shared, sock = self._require_core(), _opened(self._socket)
        while True:
            try:
                source, datagram = await sock.receive()
            except StreamBrokenError:
                self._errors["receive"] += 1
                await anyio.sleep(self._config.interval_s / 10)  # do not spin on a persistent error
                continue
            with shared as core:
                outgoing = core.on_datagram(source, datagram, shared.now(), self._rng)
            self._dispatch_events()
            await self._send(outgoing)

    async def _tick_loop(self) -> None:
        shared = self._require_core()
        while True:
            with shared as core:
                self._wakes_at = core.due
            if self._backup is not None:
                self._backup.thread.loop_due = self._wakes_at
            with anyio.CancelScope(deadline=self._wakes_at):
                await self._wake.wait()
            self._wake = anyio.Event()
            outgoing = shared.tick_if_due(self._rng)
            self._dispatch_events()
            await self._send(outgoing)

    async def _resolve_loop(self) -> None:
        """Resolve the DNS names that the core requests, in the background."""
        shared, limiter = self._require_core(), anyio.CapacityLimiter(LOOKUPS_MAX)
        async with anyio.create_task_group() as tasks:
            while True:
                self._unresolved = anyio.Event()
                with shared as core:
                    while core.unresolved:
                        tasks.start_soon(self._resolve, core.unresolved.pop(), limiter)
                await self._unresolved.wait()

    async def _resolve(self, name: str, limiter: anyio.CapacityLimiter) -> None:
        """Resolve ``name``, and give the core the addresses of this socket's IP version."""
        version = ip_version(self.local_addr)
        dual_stack = isinstance(self._socket, UdpSocket) and self._socket.dual_stack
        if dual_stack:
            version = ip_version(self._advertise or self.local_addr) or version
        found: list[str] = []
        async with limiter:
            with suppress(StreamError, ConfigError):  # a peer may advertise an invalid address
                found = await self._network.resolve(name)
        fitting = tuple(addr for addr in found if ip_version(addr) == version)
        if dual_stack and not fitting:
            fitting = tuple(found)
        if not fitting:
            self._errors["resolve"] += 1
        with self._require_core() as core:
            core.resolved(name, fitting, self._now())
        self._dispatch_events()

    async def _send(self, outgoing: Sequence[Outgoing]) -> None:
        sock = _opened(self._socket)
        for addr, datagram in outgoing:
            try:
                await sock.send_to(addr, datagram)
            except StreamBrokenError:
                self._errors["send"] += 1

    async def _announce_leave(self) -> None:
        """Announce that this node is leaving, and wait for one acknowledgement."""
        with self._require_core() as core:
            if core.alone or core.error is not None:
                return
        # Shielded from cancellation: otherwise peers would declare this node dead.
        with anyio.move_on_after(self._config.leave_timeout_s, shield=True):
            with self._require_core() as core:
                core.leave(self._now())
            self._dispatch_events()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._receive_loop)
                tasks.start_soon(self._tick_loop)
                await self._leave_acknowledged.wait()
                tasks.cancel_scope.cancel()

    # -- helpers ----------------------------------------------------------------------------------

    def _make_core(self, local_addr: str, now: float) -> GossipCore:
        addr = self._advertise or local_addr
        if is_unspecified(addr):
            raise ConfigError(
                f"peers cannot connect to {addr}: set `advertise` to a reachable address"
            )
        salt = secrets.token_bytes(SALT_BYTES)
        self._sealer = DatagramSealer(
            self._cluster, self._node, salt, self.keyring, self._datagrams
        )
        wall_ns = time.time_ns()
        incarnation = Incarnation(wall_ns if self._incarnation is None else self._incarnation)
        return GossipCore(
            self._node, addr, incarnation, self._sealer, self._config, wall_ns=wall_ns, now=now
        )

    def _dispatch_events(self) -> None:
        """Dispatch the core's events, and wake the tasks that have new work or an earlier tick."""
        with self._require_core() as core:
            if core.due < self._wakes_at:
                self._wake.set()
            if core.unresolved:
                self._unresolved.set()
            if core.is_leave_acknowledged:
                self._leave_acknowledged.set()
            if core.error is not None:
                self._stopped.set()
            missed = [] if self._backup is None else self._backup.take_missed()
            events = missed + core.take_events()
        for event in events:
            if isinstance(event, KvEvent):
                self.kv.changed(event)
            else:
                self._watchers.changed(event.node, event)

    def _require_core(self) -> SharedCore:
        return _opened(self._core)


def _opened(part: _T | None) -> _T:
    if part is None:
        raise ClosedError("a GossipAgent must be used inside its `async with` block")
    return part
