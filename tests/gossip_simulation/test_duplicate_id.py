"""Two live nodes with one id, without faults: the later one wins whatever its clock."""

import pytest

from laminar.cluster.gossip.member import MemberState
from laminar.config import GossipConfig
from laminar.errors import NodeIdTakenError
from laminar.testing.gossip import GossipWorld

CONFIG = GossipConfig(interval_s=1.0)
SEED = "10.0.0.1:1"


@pytest.mark.parametrize("clock_s", [0.0, 3600.0, -3600.0], ids=["right", "ahead", "behind"])
@pytest.mark.parametrize("age_s", [3, 60], ids=["young", "settled"])
@pytest.mark.parametrize("others", [1, 4])
@pytest.mark.slow
def test_later_node_wins_a_duplicate_id(others, age_s, clock_s):
    world = GossipWorld(seed=others, config=CONFIG)
    known = [world.start(f"o{number}", seeds=[SEED]) for number in range(others)]
    world.run(30)
    earlier = world.start("double", seeds=[known[0].addr])
    world.run(age_s)
    earlier.write("k", "earlier")
    later = world.start("double", seeds=[known[0].addr], wall_offset_s=clock_s)
    later.write("k", "later")
    world.run(60)
    assert isinstance(earlier.core.error, NodeIdTakenError)
    assert "another live node has the id 'double' and started later" in str(earlier.core.error)
    assert later.core.error is None
    for node in known:
        member = node.core.members()["double"]
        assert (member.addr, member.state) == (later.addr, MemberState.ALIVE)
        assert node.core.read("double", "k", node.now) == "later"


def test_last_of_three_nodes_wins_a_duplicate_id():
    world = GossipWorld(seed=1, config=CONFIG)
    other = world.start("o", seeds=[SEED])
    duplicates = []
    for _ in range(3):
        duplicates.append(world.start("double", seeds=[other.addr]))
        world.run(4)
    world.run(80)
    assert [node.core.error is None for node in duplicates] == [False, False, True]
    assert other.core.members()["double"].addr == duplicates[-1].addr


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_later_nodes_win_when_they_take_over_the_dns_names_of_a_whole_cluster(seed):
    """The earlier nodes keep reaching each other at their source addresses."""
    world = GossipWorld(seed=seed, config=CONFIG)
    names = {node: f"{node}.example:1" for node in ("a", "b")}

    def start(subnet, *, advertise):
        nodes = []
        for number, (node, name) in enumerate(names.items()):
            addr = world.names[name] = f"10.0.{subnet}.{number}:1"
            own = name if advertise else None
            nodes.append(world.start(node, seeds=list(names.values()), addr=addr, advertise=own))
        world.run(60)
        return nodes

    earlier, later = start(1, advertise=True), start(2, advertise=False)
    assert [type(node.core.error) for node in earlier] == [NodeIdTakenError] * 2
    assert [node.core.error for node in later] == [None] * 2
