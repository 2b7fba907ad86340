"""Gossip in simulated time: many nodes, one event loop, the production code.

::

    world = GossipWorld(seed=1)
    a = world.start("a")
    b = world.start("b", seeds=[a.addr])
    world.run(10.0)
    a.core.members()
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from random import Random

from laminar.cluster.gossip.core import GossipCore
from laminar.cluster.gossip.message_builder import Outgoing
from laminar.config import DatagramConfig, GossipConfig
from laminar.model import Incarnation, NodeId, node_id
from laminar.security.datagram_seal import SALT_BYTES, DatagramSealer
from laminar.testing.datagrams import DatagramFaults, DatagramWeather

EPOCH_NS = 1_700_000_000 * 10**9
"""The wall-clock time at which a simulation starts."""

TICK_S_MIN = 0.0001
"""Minimum delay between a tick becoming due and its execution."""

LOOKUP_S = (0.001, 0.2)
"""Minimum and maximum duration of a DNS lookup."""

BACKLOG = 256
"""Datagrams queued for a paused node; further ones are dropped, as in a kernel buffer."""


class GossipNode:
    """One incarnation of a simulated node."""

    def __init__(
        self, world: GossipWorld, core: GossipCore, addr: str, clock_s: float, wall_offset_s: float
    ) -> None:
        self.core = core
        self.addr = addr
        self.paused_until = 0.0
        self.backlog: list[tuple[str, bytes]] = []
        self.late = False
        """Whether a tick was due while it was paused."""
        self.wakes_at = float("inf")
        """The scheduled time of its next tick."""
        self._world = world
        self._clock_s = clock_s
        self._wall_offset_s = wall_offset_s

    @property
    def node(self) -> NodeId:
        """The node's id."""
        return self.core.node

    @property
    def now(self) -> float:
        """The node's monotonic time, which is independent of other nodes' clocks."""
        return self._world.now + self._clock_s

    @property
    def wall_ns(self) -> int:
        """The node's wall-clock time, including its skew."""
        return self._world.wall_ns(self._wall_offset_s)

    @property
    def due(self) -> float:
        """When the core's next tick is due, in simulation time."""
        return self.core.due - self._clock_s

    @property
    def running(self) -> bool:
        """Whether this incarnation is still running."""
        return self._world.nodes.get(self.addr) is self and self.core.error is None

    def write(self, key: str, value: str, ttl_s: float | None = None) -> None:
        """Set a key in its slot."""
        self.core.write(key, value, self.now, ttl_s)
        self._world.plan(self)

    def delete(self, key: str) -> None:
        """Delete a key of its slot."""
        self.core.delete(key, self.now)
        self._world.plan(self)

    def leave(self) -> None:
        """Leave the cluster gracefully."""
        self.core.leave(self.now)
        self._world.plan(self)

    def pause(self, seconds: float) -> None:
        """Pause the node: it does not tick, and incoming datagrams are queued."""
        self.paused_until = self._world.now + seconds


class GossipWorld:
    """Simulated nodes with their network and clock; deterministic for each seed."""

    def __init__(
        self,
        seed: int,
        config: GossipConfig | None = None,
        faults: DatagramFaults | None = None,
        datagrams: DatagramConfig | None = None,
    ) -> None:
        self.now = 0.0
        self.rng = Random(seed)
        self.config = config or GossipConfig()
        self.weather = DatagramWeather(self.rng, faults)
        self.nodes: dict[str, GossipNode] = {}
        """The running nodes, by address."""
        self.struck: Counter[str] = Counter()
        """Counts of the events that took effect.

        The keys are ``pause``, ``crash``, ``sleep``, ``evidence`` (from connections) and ``lookup``
        (a failed one).
        """
        self.after: Callable[[GossipNode], None] = lambda node: None
        """Called after each step of a node, to inspect its events."""
        self.names: dict[str, str] = {}
        """The numeric address behind each DNS name; a lookup of any other one fails."""
        self.lookups_lost = 0.0
        """Fraction of lookups that fail, from 0 to 1."""
        self.datagrams = datagrams or DatagramConfig()
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()
        self._ports = count(1)
        self._slept_s = 0.0

    def wall_ns(self, offset_s: float = 0.0) -> int:
        """The wall-clock time on a clock with the given offset."""
        return EPOCH_NS + round((self.now + self._slept_s + offset_s) * 1e9)

    def sleep(self, seconds: float) -> None:
        """Suspend all machines: only the wall clock advances."""
        self._slept_s += seconds
        self.struck["sleep"] += 1

    def start(
        self,
        node: str,
        *,
        seeds: Sequence[str] = (),
        addr: str | None = None,
        advertise: str | None = None,
        wall_offset_s: float = 0.0,
    ) -> GossipNode:
        """Start a node, or a new incarnation of one; ``wall_offset_s`` is its clock skew.

        ``advertise`` is the name that it advertises instead of ``addr``; see :attr:`names`.
        """
        name = node_id(node)
        addr = addr or f"10.0.0.1:{next(self._ports)}"
        clock_s = self.rng.uniform(0, 1000)
        wall_ns = self.wall_ns(wall_offset_s)
        core = GossipCore(
            name,
            advertise or addr,
            Incarnation(wall_ns),
            self.sealer(name),
            self.config,
            wall_ns=wall_ns,
            now=self.now + clock_s,
        )
        core.set_seeds(tuple(seeds), self.now + clock_s)
        started = self.nodes[addr] = GossipNode(self, core, addr, clock_s, wall_offset_s)
        self.after(started)
        self._resolve(started)
        started.wakes_at = self.now + self.rng.random() * self.config.interval_s
        self.at(started.wakes_at, lambda: self._tick(started))
        return started

    def sealer(self, node: NodeId) -> DatagramSealer:
        """Create the datagram sealer for an incarnation of ``node``: a checksum, without a key."""
        salt = self.rng.randbytes(SALT_BYTES)
        return DatagramSealer("simulated", node, salt, None, self.datagrams)

    def crash(self, node: GossipNode) -> None:
        """Stop a node without notifying its peers."""
        del self.nodes[node.addr]
        self.struck["crash"] += 1

    def connect(self, one: GossipNode, other: GossipNode, every_s: float) -> None:
        """Simulate a data connection that proves liveness to both nodes every ``every_s``."""
        for node, peer in ((one, other), (other, one)):
            report = partial(self._report_connection, node, peer, every_s)
            self.at(self.now + self.rng.random() * every_s, report)

    def _report_connection(self, node: GossipNode, peer: GossipNode, every_s: float) -> None:
        """Report the state of the connection to ``peer`` to ``node``."""
        if not (node.running and peer.running):
            return
        awake = max(node.paused_until, peer.paused_until) <= self.now
        if awake and self.weather.joins(node.addr, peer.addr):
            self.struck["evidence"] += 1
            node.core.reachable(peer.node, node.now)
            self.after(node)
            self.plan(node)
        self.at(self.now + every_s, partial(self._report_connection, node, peer, every_s))

    def at(self, when: float, action: Callable[[], None]) -> None:
        """Schedule an action at the given time."""
        heapq.heappush(self._queue, (when, next(self._order), action))

    def plan(self, node: GossipNode) -> None:
        """Schedule a node's next tick. A tick that is already due runs after a short delay."""
        due = max(node.due, self.now + TICK_S_MIN)
        if due < node.wakes_at:
            node.wakes_at = due
            self.at(due, lambda: self._tick(node))
        self._resolve(node)

    def _resolve(self, node: GossipNode) -> None:
        """Resolve the names that a node needs to send to."""
        while node.core.unresolved:
            name = node.core.unresolved.pop()
            answered = max(self.now, node.paused_until) + self.rng.uniform(*LOOKUP_S)
            self.at(answered, partial(self._resolved, node, name))

    def _resolved(self, node: GossipNode, name: str) -> None:
        if not node.running:
            return
        found = (self.names[name],) if name in self.names else ()
        if not found or self.rng.random() < self.lookups_lost:
            self.struck["lookup"] += 1
            found = ()
        node.core.resolved(name, found, node.now)
        self.after(node)
        self.plan(node)

    def run(self, seconds: float) -> None:
        """Advance simulated time."""
        end = self.now + seconds
        while self._queue and self._queue[0][0] <= end:
            self.now, _, action = heapq.heappop(self._queue)
            action()
        self.now = end

    def inject(self, source: str, target: str, datagram: bytes) -> None:
        """Send an arbitrary datagram."""
        for when, arrived in self.weather.carry(source, target, datagram, self.now):
            self.at(when, partial(self._arrive, source, target, arrived))

    def _send(self, node: GossipNode, outgoing: list[Outgoing]) -> None:
        for addr, datagram in outgoing:
            self.inject(node.addr, addr, datagram)
        self.after(node)
        self.plan(node)

    def _tick(self, node: GossipNode) -> None:
        if not node.running or self.now < node.wakes_at:
            return
        node.wakes_at = float("inf")
        if node.paused_until > self.now:
            self.struck["pause"] += 1
            node.late = True
            self.at(node.paused_until, lambda: self.wake(node))
            return
        node.core.set_clock(node.wall_ns, node.now)
        self._send(node, node.core.on_tick(node.now, self.rng))

    def wake(self, node: GossipNode) -> None:
        """End a pause: deliver the queued datagrams, and run the overdue tick."""
        if not node.running:
            return
        node.paused_until = min(node.paused_until, self.now)
        backlog, node.backlog = node.backlog, []
        for source, datagram in backlog:
            self._arrive(source, node.addr, datagram)
        if node.late:
            node.late = False
            node.wakes_at = self.now
            self._tick(node)

    def _arrive(self, source: str, target: str, datagram: bytes) -> None:
        node = self.nodes.get(target)
        if node is None or not node.running:
            return
        if node.paused_until > self.now:
            if len(node.backlog) < BACKLOG:
                node.backlog.append((source, datagram))
            return
        self._send(node, node.core.on_datagram(source, datagram, node.now, self.rng))
