"""Invalid datagrams: no crash, no state change, no reply, and a count by reason."""

import random
import struct
from unittest.mock import patch

import pytest

from fuzz.state import state_of
from laminar.cluster.gossip import codec
from laminar.cluster.gossip.agent import GossipAgent
from laminar.cluster.gossip.codec import MessageWriter, decode
from laminar.cluster.gossip.core import GossipCore
from laminar.cluster.gossip.messages import Digest, Kind
from laminar.cluster.gossip.statistics import REFUSED
from laminar.config import DatagramConfig, GossipConfig
from laminar.model import NodeId
from laminar.net.udp import UdpNetwork
from laminar.security import datagram_seal
from laminar.security.datagram_seal import SALT_BYTES, DatagramSealer
from laminar.security.keyring import Keyring, key_id
from tests.wiring import eventually, limited

CLUSTER, KEY, OTHER = "tested", b"k" * 32, b"o" * 32
DATAGRAMS = DatagramConfig(reordered_max=8)
SLOW = GossipConfig(interval_s=60.0, leave_timeout_s=0.01)
"""A node that starts no round during a test."""
WALL_NS = 1_700_000_000 * 10**9
NOW = 1000.0


class Sender:
    """A cluster member, and sealers with other credentials."""

    def __init__(self):
        self.salts = iter(range(1, 1000))
        self.sealer = self.other()
        self.heartbeat = 0

    def other(self, cluster=CLUSTER, key=KEY, node="p"):
        salt = next(self.salts).to_bytes(SALT_BYTES, "big")
        return DatagramSealer(cluster, NodeId(node), salt, Keyring([key]) if key else None)

    def payload(self, node="p"):
        """A request that gets a reply."""
        self.heartbeat += 1
        own = Digest(NodeId(node), WALL_NS, self.heartbeat, 0, 0)
        writer = MessageWriter(Kind.SYN, own, 600)
        writer.pad(300)
        return writer.finish()

    def good(self):
        return self.sealer.seal(self.payload())

    def seal_plaintext(self, plaintext):
        """A validly sealed datagram with arbitrary plaintext."""
        salt = next(self.salts).to_bytes(SALT_BYTES, "big")
        header = struct.pack("<B4s8s12sQ", 1, self.sealer._cluster_id, key_id(KEY), salt, 0)
        cipher, nonce = datagram_seal._cipher(KEY, salt, 0)
        return header + cipher.encrypt(nonce, plaintext, header + CLUSTER.encode())


# Each is given the sender and an answer of the node's, and returns datagrams, the last one bad.


def forged(sender, answer):
    datagram = bytearray(sender.good())
    datagram[60] ^= 1
    return [bytes(datagram)]


def truncated(sender, answer):
    return [sender.good()[:-1]]


def header_only(sender, answer):
    return [sender.good()[:40]]


def empty(sender, answer):
    return [b""]


def replayed(sender, answer):
    datagram = sender.good()
    return [datagram, datagram]


def outside_replay_window(sender, answer):
    late = sender.good()
    return [*(sender.good() for _ in range(DATAGRAMS.reordered_max)), late]


def reflected(sender, answer):
    return [answer]


def wrong_key(sender, answer):
    return [sender.other(key=OTHER).seal(sender.payload())]


def unsealed(sender, answer):
    return [sender.other(key=None).seal(sender.payload())]


def wrong_cluster(sender, answer):
    return [sender.other(cluster="another").seal(sender.payload())]


def wrong_seal_version(sender, answer):
    return [b"\x02" + sender.good()[1:]]


def oversized(sender, answer):
    return [sender.good().ljust(DATAGRAMS.datagram_bytes_max + 1, b"\0")]


def as_large_as_udp_allows(sender, answer):
    return [bytes(65_507)]


def random_bytes(sender, answer):
    return [b"\xab" + random.Random(1).randbytes(300)]


def empty_sender_id(sender, answer):
    return [sender.seal_plaintext(b"\x00" + sender.payload())]


def malformed_payload(sender, answer):
    return [sender.sealer.seal(b"nonsense")]


def empty_payload(sender, answer):
    return [sender.sealer.seal(b"")]


def wrong_gossip_version(sender, answer):
    with patch.object(codec, "VERSION", codec.VERSION + 1):
        return [sender.sealer.seal(sender.payload())]


def spoofed_sender(sender, answer):
    return [sender.sealer.seal(sender.payload("q"))]


BAD = {
    forged: "forged",
    truncated: "forged",
    header_only: "short",
    empty: "short",
    replayed: "replay",
    outside_replay_window: "late",
    reflected: "echo",
    wrong_key: "key",
    unsealed: "unsealed",
    wrong_cluster: "cluster",
    wrong_seal_version: "version",
    oversized: "size",
    as_large_as_udp_allows: "size",
    random_bytes: "version",
    empty_sender_id: "sender",
    malformed_payload: "malformed",
    empty_payload: "malformed",
    wrong_gossip_version: "version",
    spoofed_sender: "sender",
}
each_kind = pytest.mark.parametrize(
    ("make", "reason"), BAD.items(), ids=[make.__name__ for make in BAD]
)


def test_every_refusal_reason_is_covered():
    assert {*datagram_seal.REASONS, *REFUSED} == set(BAD.values())


class Node:
    """A core with a key."""

    def __init__(self):
        ring = Keyring([KEY])
        self.sealer = DatagramSealer(CLUSTER, NodeId("n"), bytes(SALT_BYTES), ring, DATAGRAMS)
        self.core = GossipCore(
            NodeId("n"),
            "10.0.0.1:1",
            WALL_NS,
            self.sealer,
            SLOW,
            wall_ns=WALL_NS,
            now=NOW,
        )
        self.rng = random.Random(1)

    def receive(self, datagram):
        return [
            out.datagram for out in self.core.on_datagram("10.0.0.2:1", datagram, NOW, self.rng)
        ]

    @property
    def state(self):
        """The state that must not change; the sealer's replay windows are excluded."""
        return state_of(self.core, DatagramSealer)


@each_kind
def test_a_bad_datagram_changes_nothing_but_its_counter(make, reason):
    node, sender = Node(), Sender()
    (answer,) = node.receive(sender.good())
    *good, bad = make(sender, answer)
    for datagram in good:
        assert node.receive(datagram)
    before, sealed = node.state, state_of(node.sealer)
    earlier = node.core.statistics().drops
    assert node.receive(bad) == []
    assert node.core.statistics().drops == {**earlier, reason: earlier.get(reason, 0) + 1}
    assert node.state == before
    if reason in node.sealer.statistics().refused:
        assert state_of(node.sealer) == sealed
    (answer,) = node.receive(sender.good())
    assert decode(sender.sealer.open(answer, "", NOW).payload).digests[0].node == "n"


@pytest.mark.slow
def test_many_bad_datagrams_change_nothing_and_are_all_counted():
    rng, node, sender = random.Random(2), Node(), Sender()
    node.receive(sender.good())
    before, count = node.state, 20_000
    for number in range(count):
        datagram = bytearray(rng.randbytes(rng.randint(0, 1400)))
        if number % 2:
            datagram[:] = sender.good()
            for place in rng.sample(range(len(datagram)), rng.randint(1, 4)):
                datagram[place] ^= 1 << rng.randrange(8)
            del datagram[rng.choice([len(datagram), rng.randrange(len(datagram))]) :]
        assert node.receive(bytes(datagram)) == []
    assert node.state == before
    assert sum(node.core.statistics().drops.values()) == count
    assert {"size", "short", "version", "cluster", "key", "forged"} <= {
        *node.core.statistics().drops
    }


class RawClient:
    """A raw UDP client of an agent."""

    def __init__(self, socket, agent):
        self._socket, self._agent = socket, agent

    async def send(self, datagram):
        await self._socket.send_to(self._agent.local_addr, datagram)

    async def request(self, datagram):
        """The reply to a valid datagram: the first to arrive, so no earlier one was answered."""
        await self.send(datagram)
        source, answer = await self._socket.receive()
        assert source == self._agent.local_addr
        assert len(answer) <= len(datagram)
        return answer


@each_kind
@limited
async def test_a_bad_datagram_over_udp_gets_no_answer(make, reason):
    sender, socket = Sender(), await UdpNetwork().bind("127.0.0.1:0")
    agent = GossipAgent(
        "n",
        "127.0.0.1:0",
        cluster=CLUSTER,
        keyring=Keyring([KEY]),
        config=SLOW,
        datagrams=DATAGRAMS,
    )
    try:
        async with agent:
            client = RawClient(socket, agent)
            answer = await client.request(sender.good())
            *good, bad = make(sender, answer)
            for datagram in good:
                await client.request(datagram)
            members, earlier = agent.members(), agent.statistics()
            await client.send(bad)
            refused = {**earlier.drops, reason: earlier.drops.get(reason, 0) + 1}
            await eventually(lambda: agent.statistics().drops == refused)
            assert agent.members() == members
            assert agent.statistics().datagrams_sent == earlier.datagrams_sent
            await client.request(sender.good())
            assert agent.statistics().drops == refused
            assert agent.network_errors == {}
            assert agent.error is None
    finally:
        socket.close()
