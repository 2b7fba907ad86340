"""A gossip core and scripted peers, driven one datagram at a time."""

from random import Random

from laminar.cluster.gossip.codec import MessageWriter, decode
from laminar.cluster.gossip.core import GossipCore
from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.messages import Delta, Digest, Item, Kind
from laminar.config import DatagramConfig, GossipConfig
from laminar.model import NodeId
from laminar.security.datagram_seal import SALT_BYTES, DatagramSealer

NOW = 1000.0
WALL_NS = 1_700_000_000 * 10**9
DATAGRAMS = DatagramConfig()
CONFIG = GossipConfig(interval_s=1.0, suspicion_intervals_max=3.5)


class Peer:
    """A scripted peer that sends validly sealed datagrams."""

    def __init__(self, name="p", addr="10.0.0.2:1"):
        self.name, self.addr = name, addr
        self.sealer = DatagramSealer("test", NodeId(name), addr.rjust(12).encode(), None)
        self.heartbeat = 0

    def digest(self, incarnation=WALL_NS, versions=(0, 0)):
        self.heartbeat += 1
        return Digest(NodeId(self.name), incarnation, self.heartbeat, *versions)

    def datagram(
        self,
        kind,
        *digests,
        deltas=(),
        forgotten=(),
        hints=(),
        beats=None,
        own=None,
        size=0,
        omit_own=False,
    ):
        writer = MessageWriter(kind, own or self.digest(), 10_000)
        for digest in digests:
            assert writer.add(digest)
        for delta in deltas:
            assert writer.add_delta(delta) is None
        for entry in forgotten:
            assert writer.add(entry)
        for hint in hints:
            assert writer.add(hint)
        assert beats is None or writer.add(beats)
        writer.pad(size)
        writer.leaves_out_own = omit_own
        return self.sealer.seal(writer.finish())

    def decode(self, datagram):
        sender, payload = self.sealer.open(datagram, "10.0.0.1:1", NOW)
        return sender, decode(payload)


class Node:
    """A core with its clock and random generator."""

    def __init__(self, config=None, name="n", incarnation=WALL_NS):
        sealer = DatagramSealer(
            "test", NodeId(name), name.encode().ljust(SALT_BYTES), None, DATAGRAMS
        )
        self.config = config or GossipConfig(interval_s=1.0)
        self.core = GossipCore(
            NodeId(name),
            "10.0.0.1:1",
            incarnation,
            sealer,
            self.config,
            wall_ns=WALL_NS,
            now=NOW,
        )
        self.now, self.rng = NOW, Random(1)

    def receive(self, peer, datagram):
        return self.core.on_datagram(peer.addr, datagram, self.now, self.rng)

    def tick(self, times=1):
        out = []
        for _ in range(times):
            self.now += self.config.interval_s
            out = self.core.on_tick(self.now, self.rng)
        return out

    @property
    def drops(self):
        return self.core.statistics().drops

    def state(self, name):
        return self.core.members()[name].state


def delta_of(node, start, end, *items, incarnation=WALL_NS, gc=0):
    return Delta(NodeId(node), incarnation, start, end, gc, items)


def join(node, peer):
    """Give the node the peer's address."""
    addr = delta_of(peer.name, 0, 1, Item("gossip:addr", 1, peer.addr))
    node.receive(peer, peer.datagram(Kind.DELTA, deltas=[addr]))


class KnownPeer(Peer):
    """A peer that a node knows, alive and with an address."""

    def __init__(self, node, name="p", addr="10.0.0.2:1"):
        super().__init__(name, addr)
        join(node, self)
        assert node.state(name) is MemberState.ALIVE

    def digest(self, incarnation=WALL_NS, versions=(1, 0)):
        return super().digest(incarnation, versions)

    def hints(self, outgoing):
        return [hint for datagram in self.to_me(outgoing) for hint in datagram.hints]

    def to_me(self, outgoing, kind=None):
        messages = [self.decode(out.datagram)[1] for out in outgoing if out.addr == self.addr]
        return [message for message in messages if kind is None or message.kind is kind]


def settle(node, *peers):
    """Run until the broadcast queue is drained."""
    for _ in range(10):
        node.now = max(node.now, node.core.due) if node.core.due < node.now + 0.5 else node.now
        node.core.on_tick(node.now, node.rng)
        for peer in peers:
            node.receive(peer, peer.datagram(Kind.ACK))
    node.now += 0.2
    assert node.core.due > node.now


def run(node, seconds, answer=lambda out: None):
    """Tick when it is due; what was sent, and when."""
    end, sent = node.now + seconds, []
    while node.core.due <= end:
        node.now = max(node.now, node.core.due)
        out = node.core.on_tick(node.now, node.rng)
        sent += [(node.now, each) for each in out]
        answer(out)
    node.now = end
    return sent
