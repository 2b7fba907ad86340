"""Sans-I/O gossip core of one node: datagrams and ticks in, datagrams and events out.

In each round a node starts an exchange with a peer, which reconciles their state for the nodes that
the exchange covers. If their views are equal, they exchange only heartbeats. Otherwise both send
digests, then the deltas that the other side lacks. (Push-pull anti-entropy: A. Demers et al.,
*Epidemic Algorithms for Replicated Database Maintenance*, 1987.) Updates do not wait for a round:
they are pushed immediately.

The digests of all nodes need not fit in a datagram. Half of the space is for recently updated
nodes, and the rest rotates through all nodes. So an update spreads in a number of rounds that is
logarithmic in the cluster size, and missed updates are eventually repaired.
"""

from __future__ import annotations

from collections import Counter
from random import Random

from laminar.cluster.gossip.broadcast_queue import BroadcastQueue
from laminar.cluster.gossip.codec import BASE_BYTES, DIGEST_BYTES_MAX, NODE_BYTES_MAX, decode
from laminar.cluster.gossip.failure_detector import FailureDetector
from laminar.cluster.gossip.local_health import LocalHealth
from laminar.cluster.gossip.member import Member, MemberState
from laminar.cluster.gossip.message_builder import Answer, MessageBuilder, Outgoing
from laminar.cluster.gossip.messages import Digest, Forgotten, Hint, Kind, Message
from laminar.cluster.gossip.own_incarnation import OwnIncarnation
from laminar.cluster.gossip.peer_selection import PeerSelection
from laminar.cluster.gossip.phi_accrual import Liveness
from laminar.cluster.gossip.slot import (
    ADDR_KEY,
    GUEST_KEY,
    LEFT_KEY,
    RESERVED_PREFIX,
    Slot,
    check_capacity,
    check_writable,
)
from laminar.cluster.gossip.statistics import GossipStatistics
from laminar.cluster.gossip.view import Event, View
from laminar.cluster.kv import KEY_LENGTH_MAX
from laminar.config import GossipConfig
from laminar.errors import ConfigError, NodeIdTakenError, ProtocolError
from laminar.model import Incarnation, NodeId
from laminar.security.datagram_seal import DatagramSealer

DIGEST_BYTES_TYPICAL = 32
"""Used to estimate how many rounds it takes to gossip about every node."""

SLOWEST = 3.0
"""Maximum factor by which rounds are stretched while this process is repeatedly late."""

JITTER = 0.05
"""Relative jitter of the round interval, to keep nodes from synchronizing."""

YOUNG_ROUNDS = 2
"""Initial rounds in which a node greets the members that it discovers, and increments its heartbeat
with each broadcast about itself."""

LEAVING_ROUNDS = 5
"""Factor by which a leaving node speeds up its rounds, to exit sooner."""

LEAVE_CHANGES = 2
"""The changes that a leaving node pushes in each round: the end of its address, and its leave."""


class GossipCore:
    """The gossip state machine of one node.

    ``now`` is in seconds of a monotonic clock, the same for all calls; ``rng`` is the only source
    of randomness. Call :meth:`on_tick` at :attr:`due`, which any other call may move earlier, and
    :meth:`on_datagram` for each datagram. After either, send the returned datagrams and call
    :meth:`take_events`.
    """

    def __init__(
        self,
        node: NodeId,
        addr: str,
        incarnation: Incarnation,
        sealer: DatagramSealer,
        config: GossipConfig,
        *,
        wall_ns: int,
        now: float,
    ) -> None:
        """``addr`` is this node's advertised address; ``wall_ns`` is the wall clock at ``now``.

        Raises :class:`~laminar.errors.ConfigError` when the sealer's payloads are too small.
        """
        self.health = LocalHealth(now, config.interval_s)
        self._own = Slot(node, incarnation, 0, Liveness(now, config.interval_s))
        # Space for a single-item delta in a datagram from a node with the longest possible id.
        id_reserve = NODE_BYTES_MAX - 2 - len(node)
        available = sealer.payload_bytes_max - id_reserve - BASE_BYTES - DIGEST_BYTES_MAX
        self._view = View(config, self._own, available, wall_ns, now)
        self._detector = FailureDetector(config, self._view, self.health)
        self._incarnation = OwnIncarnation(self._view)
        self._peers = PeerSelection(config, self._view)
        self._broadcasts = BroadcastQueue(config.interval_s)
        self._builder = MessageBuilder(config, self._view, sealer)
        self._sealer = sealer
        self._config = config
        self._round = 0
        self._round_due = now
        self._disagreements = 0
        self._leave_acknowledged = False
        self._forgotten: dict[NodeId, Forgotten] = {}
        """Forgotten notices to relay to the affected nodes in the next round."""
        self._received: Counter[str] = Counter()
        self.entry_bytes_max = self._view.entry_bytes_max(node)
        """Maximum size of a key plus its value: an entry must fit in any node's datagram."""
        if self.value_bytes_max < 1:
            raise ConfigError(
                f"a datagram payload of {sealer.payload_bytes_max} bytes is too small for gossip: "
                "the longest key would not fit; raise datagram_bytes_max"
            )
        self._view.write(ADDR_KEY, addr, now, None)

    # -- local slot -----------------------------------------------------------------------------

    @property
    def node(self) -> NodeId:
        """The local node's id."""
        return self._own.node

    @property
    def incarnation(self) -> Incarnation:
        """The local incarnation, which can increase."""
        return self._own.incarnation

    @property
    def error(self) -> NodeIdTakenError | None:
        """The error that stopped this node, if any."""
        return self._incarnation.error

    @property
    def value_bytes_max(self) -> int:
        """Maximum value size for any key, in bytes."""
        return self.entry_bytes_max - KEY_LENGTH_MAX

    def write(self, key: str, value: str, now: float, ttl_s: float | None = None) -> None:
        """Set ``key`` in the local slot, with an optional time to live ``ttl_s``.

        Raises :class:`~laminar.errors.ConfigError` when it is reserved, too large for a datagram,
        or exceeds the slot's limits; nothing is written then.
        """
        check_capacity(self._own, key, value, ttl_s, self.entry_bytes_max, self._config)
        self._view.expire(now)
        self._view.write(key, value, now, ttl_s)

    def delete(self, key: str, now: float) -> None:
        """Delete ``key`` from the local slot; does nothing if it is absent."""
        check_writable(key)
        self._view.expire(now)
        keys = self._own.keys
        if keys.read(key, now) is not None:
            self._view.write(key, None, now, None)
            keys.collect(now - self._config.tombstone_s, self._config.tombstones_max)

    def mark_as_guest(self, now: float) -> None:
        """Ask the other nodes not to list this one once it is gone."""
        self._view.write(GUEST_KEY, "1", now, None)

    def leave(self, now: float) -> None:
        """Announce a graceful leave. Keep ticking until :attr:`is_leave_acknowledged`."""
        if self._own.state is not MemberState.LEFT:
            self._round_due = now
            self._broadcasts.hurry()
            self._view.write(LEFT_KEY, "1", now, None)
            self._view.set_state(self._own, MemberState.LEFT, self.health.uptime(now))

    @property
    def is_leave_acknowledged(self) -> bool:
        """Whether a peer has acknowledged the leave, or all others have left too."""
        if self._leave_acknowledged or self._own.state is not MemberState.LEFT:
            return self._leave_acknowledged
        return all(slot.state is MemberState.LEFT for slot in self._view.others())

    # -- reading --------------------------------------------------------------------------------

    def read(self, node: str, key: str, now: float) -> str | None:
        """The value of ``key`` on ``node``; ``None`` if it is absent or the node has left."""
        return None if key.startswith(RESERVED_PREFIX) else self._view.read(node, key, now)

    def scan(self, prefix: str, now: float) -> dict[NodeId, dict[str, str]]:
        """All keys that begin with ``prefix``, by node; nodes that left are left out."""
        return self._view.scan(prefix, now)

    def members(self) -> dict[NodeId, Member]:
        """All known members, including this node."""
        return self._view.members()

    def take_events(self) -> list[Event]:
        """Drain the events since the last call."""
        return self._view.take_events()

    @property
    def alone(self) -> bool:
        """Whether all other known nodes are dead or have left."""
        return all(slot.state.gone for slot in self._view.others())

    def statistics(self) -> GossipStatistics:
        """A snapshot."""
        builder = self._builder
        states = Counter(member.state for member in self.members().values())
        return GossipStatistics(
            rounds=self._round,
            members={state: states[state] for state in MemberState},
            datagrams_sent=builder.datagrams_sent,
            bytes_sent=builder.bytes_sent,
            datagrams_received=self._received["datagrams"],
            bytes_received=self._received["bytes"],
            unanswered=self._detector.pings.timeouts_total,
            suspicions=self._detector.suspected,
            refutations=self._received["refutations"],
            deaths=self._detector.deaths,
            renewals=self._incarnation.renewals,
            lateness_s=self.health.latest_s,
            health_score=self.health.score,
            drops=dict(self._view.drops),
        )

    # -- external input ---------------------------------------------------------------------------

    def set_seeds(self, addrs: tuple[str, ...], now: float) -> None:
        """Set the seeds, contacted in every round while alone and occasionally afterwards.

        Like a node's address, a seed may be a DNS name; see :attr:`unresolved`.
        """
        self._view.seeds = tuple(addr for addr in addrs if addr != self._own.addr)
        for addr in self._view.seeds:
            self._view.dns.look_up(addr, now)
        self._begin_if_first(now)

    @property
    def unresolved(self) -> list[str]:
        """DNS names to resolve. The driver pops them and reports results to :meth:`resolved`."""
        return self._view.dns.unresolved

    def resolved(self, name: str, addrs: tuple[str, ...], now: float) -> None:
        """Record the numeric addresses of ``name``; empty if the lookup failed."""
        self._view.dns.answer(name, addrs, now)
        self._begin_if_first(now)
        if addrs and self.alone:
            self._round_due = min(self._round_due, now)

    def _begin_if_first(self, now: float) -> None:
        if self._own.state is MemberState.JOINING and self._peers.is_first(now):
            self._view.set_state(self._own, MemberState.ALIVE, self._own.since)

    def reachable(self, node: NodeId, now: float, incarnation: int = 0) -> None:
        """Record direct evidence that ``node`` is alive, such as traffic on a data connection.

        With ``incarnation``, it does not apply to later incarnations.
        """
        slot = self._slot_of(node, incarnation)
        if slot is not None:
            self._detector.reached(slot, now)

    def unreachable(self, node: NodeId, now: float, incarnation: int = 0) -> None:
        """Record a failure to reach ``node`` outside gossip; see :meth:`reachable`."""
        slot = self._slot_of(node, incarnation)
        if slot is not None:
            self._detector.record_unreachable(slot, now)

    def _slot_of(self, node: NodeId, incarnation: int) -> Slot | None:
        """The slot of a remote node, unless it has a later incarnation."""
        slot = self._view.slots.get(node)
        if slot is None or slot is self._own or 0 < incarnation < slot.incarnation:
            return None
        return slot

    # -- ticks and datagrams ----------------------------------------------------------------------

    def set_clock(self, wall_ns: int, now: float) -> None:
        """Set the wall-clock time at ``now``; call before each tick.

        ``now`` may pause while the machine is suspended, and the wall clock may be stepped.
        """
        self._view.set_clock(wall_ns, now)

    @property
    def due(self) -> float:
        """When :meth:`on_tick` is to be called."""
        if self.error is not None:
            return float("inf")
        broadcast_at = self._broadcasts.next_at if self._view.updates else self._broadcasts.due
        timers = self._round_due, self._detector.due, self._view.next_expiry, broadcast_at
        return min(*timers, self._peers.greetings_due)

    def on_tick(self, now: float, rng: Random) -> list[Outgoing]:
        """Run the due work: start a round, repeat unanswered pings, broadcast updates."""
        if self.error is not None:
            return []
        out: list[Outgoing] = []
        if now >= self._round_due:
            out += self._begin_round(now, rng)
        self._view.expire(now)
        for peer_addr, member in self._peers.take_greetings():
            out.append(self._builder.syn(peer_addr, member, False, self.health.uptime(now), rng))
        lossy = self._detector.pings.extra_intervals > 0
        for slot in self._detector.take_unanswered(now):
            addr = self._view.locate(slot, now)
            if addr is not None:
                out.append(self._builder.ping(slot, addr, lossy))
        self._queue_broadcasts()
        if now >= self._broadcasts.due:
            out += self._send_broadcasts(now, rng)
        return out

    def _begin_round(self, now: float, rng: Random) -> list[Outgoing]:
        config, view = self._config, self._view
        self._round_due = self._next_round(now, rng)
        self.health.tick(now, self._round_due)
        self._broadcasts.stretch = self.health.stretch
        self._round += 1
        self._own.heartbeat += 1
        view.expire(now)
        view.collect(now)
        self._incarnation.begin_round(self._round, rng)
        self._detector.check_timeouts(now)
        if self._own.state is MemberState.LEFT and not self._leave_acknowledged:
            self._broadcasts.changed(self.node, max(0, self._own.keys.max_version - LEAVE_CHANGES))
        nodes = len(view.slots)
        per_round = self._sealer.payload_bytes_max // DIGEST_BYTES_TYPICAL
        view.expected_s = config.interval_s * (2 + nodes / per_round)
        self._queue_broadcasts()
        self._builder.begin_round(self._round)
        uptime = self.health.uptime(now)
        pings, differ = self._detector.pings, self._disagreements > 2
        out: list[Outgoing] = []
        more = differ and self.health.score == 0
        for addr, slot in self._peers.choose(self._round, pings, more, now, rng):
            out.append(self._builder.syn(addr, slot, differ, uptime, rng))
            if slot is not None:
                self._detector.record_request(slot, uptime)
        out += self._builder.pass_on(self._forgotten.values(), now)
        self._forgotten.clear()
        return out

    def _next_round(self, now: float, rng: Random) -> float:
        pause = self._config.interval_s * rng.uniform(1 - JITTER, 1 + JITTER)
        if self._own.state is MemberState.LEFT:
            return now + pause / LEAVING_ROUNDS
        # An overloaded node slows down, and does not catch up on missed rounds.
        pause *= min(self.health.stretch, SLOWEST)
        return max(self._round_due, now - self._config.interval_s / 2) + pause

    def _queue_broadcasts(self) -> None:
        """Queue new updates and failure detector reports for broadcast."""
        for node, before in self._view.take_updates().items():
            self._builder.note(node)
            self._broadcasts.changed(node, before)
        self._detector.hand_over(self._broadcasts)

    def _send_broadcasts(self, now: float, rng: Random) -> list[Outgoing]:
        updates, unresponsive = self._broadcasts.take(now)
        if self._round <= YOUNG_ROUNDS and self.node in updates:
            self._own.heartbeat += 1  # so that peers that just discovered it see it as alive
        uptime = self.health.uptime(now)
        # A leaving node has no time to wait until its pings are answered.
        busy = () if self._own.state is MemberState.LEFT else self._detector.pings
        return [
            self._builder.push(addr, updates, unresponsive, now, uptime)
            for addr in self._peers.sample(busy, now, rng)
        ]

    def on_datagram(self, source: str, datagram: bytes, now: float, rng: Random) -> list[Outgoing]:
        """Process a datagram from the address ``source``, and return the replies.

        Never raises on bad input; rejected datagrams are counted by reason.
        """
        if self.error is not None:
            return []
        self._received["datagrams"] += 1
        self._received["bytes"] += len(datagram)
        try:
            sender, payload = self._sealer.open(datagram, source, now)
            message = decode(payload)
            self._incarnation.check_sender(message, sender)
        except ProtocolError as error:
            self._view.drops[error.reason] += 1
            return []
        answer = Answer(self._builder, sender, source, message, len(datagram))
        return self._take_in(answer, now, rng)

    def _take_in(self, answer: Answer, now: float, rng: Random) -> list[Outgoing]:
        sender, message = answer.sender, answer.message
        view, uptime = self._view, self.health.uptime(now)
        view.expire(now)
        sender_slot = view.slots.get(sender)
        if sender_slot is not None and sender_slot.addr is not None:
            view.dns.record_source(sender_slot.addr, answer.source)
        if self._own.state is MemberState.JOINING and message.digests:  # a UDP ping has no digest
            view.set_state(self._own, MemberState.ALIVE, uptime)
            self._broadcasts.queue_heartbeat(self.node)
        for hint in message.hints:
            self._take_hint(hint, answer, uptime, rng)
        for notice in message.forgotten:
            self._take_forgotten(notice, now, rng)
        for digest in message.digests:
            answer.add_digest(digest, self._receive_digest(digest, sender, now, rng))
            if self.error is not None:
                return []
        for delta in message.deltas:
            incomplete = view.take(delta, now, uptime)
            if incomplete is not None:
                answer.miss(incomplete)
            if self._own.never_issued(delta):
                self._incarnation.renew(rng)
        self._compare(answer, uptime, rng)
        if message.kind is Kind.PUSH and self._detector.pings.extra_intervals == 0:
            self._note_known(message)
        out = answer.finish(now, uptime, rng)
        if self._round <= YOUNG_ROUNDS:
            self._peers.queue_greetings(now)  # for a tick: a reply goes only to its source
        self._queue_broadcasts()
        return out

    def _take_forgotten(self, notice: Forgotten, now: float, rng: Random) -> None:
        """Handle a notice that a peer forgot an incarnation and accepts only later ones."""
        if notice.node == self.node:
            self._incarnation.handle_forgotten(notice, now, rng)
        elif notice.node in self._view.slots:
            self._forgotten[notice.node] = notice

    def _receive_digest(
        self, digest: Digest, sender: NodeId, now: float, rng: Random
    ) -> Slot | Forgotten | None:
        if digest.node == self.node:
            self._incarnation.observe(digest, now, rng)
            known = (digest.incarnation, digest.max_version)
            if (self.incarnation, self._own.keys.max_version) == known:
                self._leave_acknowledged = self._own.state is MemberState.LEFT
            return self._own
        uptime = self.health.uptime(now)
        merged = self._view.merge_digest(digest, now, uptime, rng)
        if isinstance(merged, Slot):
            direct = digest.node == sender
            self._detector.record_heartbeat(
                merged, digest.incarnation, digest.heartbeat, direct, uptime
            )
        return merged

    def _compare(self, answer: Answer, uptime: float, rng: Random) -> None:
        """Compare the sender's view with the local one, and apply its heartbeats if they match."""
        sender, message = answer.sender, answer.message
        sender_slot = self._view.slots.get(sender)
        if message.heartbeats is None:
            # Digests of others instead of heartbeats: the views differ.
            if message.kind is Kind.SYN_ACK and len(message.digests) > 1:
                self._disagreements += 1
                if sender_slot is not None:
                    sender_slot.agrees = False
            return
        heartbeats = self._view.heartbeats.read(message.heartbeats)
        answer.compare(heartbeats is not None)
        self._disagreements = 0 if heartbeats is not None else self._disagreements + 1
        if sender_slot is not None:
            sender_slot.agrees = heartbeats is not None
        for slot, heartbeat in heartbeats or ():
            if slot is not self._own:
                direct = slot.node == sender and not message.digests
                self._detector.record_heartbeat(slot, slot.incarnation, heartbeat, direct, uptime)
            elif heartbeat > slot.heartbeat:
                self._incarnation.renew(rng)

    def _note_known(self, message: Message) -> None:
        """Cancel the retransmission of updates that peers are already spreading."""
        for node in message.nodes - self._view.updates.keys():
            self._broadcasts.cancel(node)

    def _take_hint(self, hint: Hint, answer: Answer, uptime: float, rng: Random) -> None:
        """Handle a peer's hint that a node is unresponsive."""
        if hint.node != self.node:
            slot = self._view.slots.get(hint.node)
            if slot is None or slot.incarnation != hint.incarnation:
                return
            if self._detector.has_recent_contact(slot, uptime):
                answer.add_digest(slot.digest._replace(heartbeat=hint.heartbeat), slot)
            else:
                self._detector.on_hint(slot, hint, uptime)
        elif hint.incarnation == self.incarnation:
            if hint.heartbeat > self._own.heartbeat:
                self._incarnation.renew(rng)  # this node never issued that heartbeat
            elif hint.heartbeat == self._own.heartbeat:
                self._received["refutations"] += 1
                self._own.heartbeat += 1
                self._broadcasts.queue_heartbeat(self.node)
