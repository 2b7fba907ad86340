"""Limits of a node's own keys, and the order in which they are sent."""

import pytest

from laminar.cluster.gossip.core import GossipCore
from laminar.cluster.gossip.message_builder import FIRST_ITEMS
from laminar.cluster.gossip.messages import Digest, Kind
from laminar.cluster.kv import KEY_LENGTH_MAX
from laminar.config import DatagramConfig, GossipConfig
from laminar.errors import ConfigError
from laminar.model import NodeId
from laminar.security.datagram_seal import DatagramSealer
from tests.cluster.gossip.harness import NOW, WALL_NS, Node, Peer, join


@pytest.mark.parametrize("key", ["k", "ä" * 128, "k" * KEY_LENGTH_MAX])
def test_largest_entry_fits_a_datagram_of_any_node(key):
    node = Node()
    available = node.core.entry_bytes_max - len(key.encode())
    node.core.write(key, "v" * available, NOW)
    with pytest.raises(ConfigError, match=f"at most {node.core.entry_bytes_max} bytes in total"):
        node.core.write(key, "v" * (available + 1), NOW)
    peer = Peer("p" * 128)
    join(node, peer)
    answers = node.receive(peer, peer.datagram(Kind.SYN, Digest(NodeId("n"), WALL_NS, 0, 0, 0)))
    items = [
        item
        for answer in answers
        for delta in peer.decode(answer.datagram)[1].deltas
        for item in delta.items
    ]
    assert key in [item.key for item in items]


def test_key_limit_counts_bytes():
    with pytest.raises(ConfigError, match="256 for the key"):
        Node().core.write("ä" * KEY_LENGTH_MAX, "", NOW)


def test_keys_and_bytes_per_node_are_limited():
    node = Node(GossipConfig(keys_max=3, slot_bytes_max=100))
    node.core.write("k1", "v", NOW)
    node.core.write("k2", "v", NOW)
    with pytest.raises(ConfigError, match="keys_max"):
        node.core.write("k3", "v", NOW)
    node.core.write("k2", "w", NOW)
    with pytest.raises(ConfigError, match="slot_bytes_max"):
        node.core.write("k2", "w" * 100, NOW)
    assert node.core.scan("", NOW) == {"n": {"k1": "v", "k2": "w"}}


def test_oversized_write_is_refused_and_changes_nothing():
    node = Node()
    node.core.write("k", "old", NOW)
    node.core.take_events()
    before, most = node.core._own.digest, node.core.entry_bytes_max
    with pytest.raises(ConfigError) as refusal:
        node.core.write("k", "v" * 1200, NOW)
    assert str(refusal.value) == (
        f"the KV key 'k' and its value have 1201 bytes; a gossip entry must fit in one datagram: "
        f"at most {most} bytes in total, and 256 for the key. "
        "Publish a reference to the value instead"
    )
    assert node.core._own.digest == before
    assert node.core.take_events() == []
    assert node.core.read("n", "k", NOW) == "old"


def test_existing_key_can_be_overwritten_at_the_limit():
    limits = GossipConfig(keys_max=4, slot_bytes_max=1000)
    node, peer = Node(limits), Peer()
    taken = node.core._own.keys.size_bytes
    node.core.write("a", "1" * 499, NOW)
    node.core.write("b", "1" * (500 - taken - 1), NOW)
    assert node.core._own.keys.size_bytes == 1000
    for key in ("c", "shuffle:addr"):
        with pytest.raises(ConfigError, match="1000 of at most 1000 bytes"):
            node.core.write(key, "", NOW)
    node.core.write("a", "2" * 499, NOW)
    with pytest.raises(ConfigError, match="slot_bytes_max"):
        node.core.write("a", "3" * 500, NOW)
    # Replicas have capacity for the old and the new value.
    join(node, peer)
    other = Node(limits, "other", WALL_NS + 1)
    relay = Peer("n", "10.0.0.1:1")
    for answer in node.receive(
        peer, peer.datagram(Kind.SYN, Digest(NodeId("n"), WALL_NS, 0, 0, 0))
    ):
        other.receive(relay, answer.datagram)
    assert other.core.read("n", "a", NOW) == "2" * 499
    assert other.drops == {"unknown": 1}  # the peer, which it does not know
    node.core.delete("b", NOW)
    node.core.write("c", "4" * 100, NOW)
    with pytest.raises(ConfigError, match="4 of at most 4 keys"):
        node.core.write("d", "", NOW)


def test_too_small_datagram_limit_is_refused():
    sealer = DatagramSealer("test", NodeId("n"), bytes(12), None, DatagramConfig(512))
    with pytest.raises(ConfigError, match="raise datagram_bytes_max"):
        GossipCore(NodeId("n"), "a:1", 1, sealer, GossipConfig(), wall_ns=0, now=0.0)


def test_addresses_travel_before_bulk():
    """For all nodes: addresses are the first keys of each."""
    node, peer, other = Node(), Peer(), Peer("q", "10.0.0.3:1")
    node.core.write("shuffle:addr", "10.0.0.1:4000", NOW)
    for number in range(20):
        node.core.write(f"bulk:{number}", "x" * 300, NOW)
    join(node, peer)
    join(node, other)
    request = [Digest(NodeId(name), WALL_NS, 0, 0, 0) for name in "nq"]
    answers = node.receive(peer, peer.datagram(Kind.SYN, *request))
    deltas = [delta for answer in answers for delta in peer.decode(answer.datagram)[1].deltas]
    keys = [(delta.node, item.key) for delta in deltas[1:] for item in delta.items]
    assert keys[:2] == [("n", "gossip:addr"), ("n", "shuffle:addr")]
    assert keys.index(("q", "gossip:addr")) == FIRST_ITEMS
    assert [key for node, key in keys if "bulk" in key] == [f"bulk:{n}" for n in range(20)]
    assert all(len(answer.datagram) <= 1200 for answer in answers)
