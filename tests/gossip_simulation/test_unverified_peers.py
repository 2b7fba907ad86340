"""Replies to unverified peers are not amplified, and the cluster still converges."""

import pytest

from laminar.cluster.gossip.member import MemberState
from laminar.testing.datagrams import DatagramFaults
from laminar.testing.gossip import GossipWorld

ALIVE = MemberState.ALIVE


def states(node):
    return {name: member.state for name, member in node.core.members().items()}


@pytest.mark.parametrize("loss", [0.0, 0.3])
def test_restarted_seed_without_state_is_rediscovered(loss):
    """The others have it as verified and dead; it knows none of them, and has no seeds."""
    world = GossipWorld(5, faults=DatagramFaults(loss=loss))
    seed = world.start("seed")
    others = [world.start(name, seeds=[seed.addr]) for name in "ab"]
    world.run(20.0)
    world.crash(seed)
    world.run(20.0)
    assert all(states(other)["seed"] is MemberState.DEAD for other in others)
    seed = world.start("seed", addr=seed.addr)
    world.run(15.0)
    for node in (seed, *others):
        assert states(node) == {"seed": ALIVE, "a": ALIVE, "b": ALIVE}


def test_nodes_with_long_and_short_ids_converge():
    """With a long id, a reply would be larger than the request unless that is padded."""
    world = GossipWorld(6)
    names = ["a", "b" * 128, "c", "d" * 128, "e" * 40]
    nodes = [world.start(names[0])]
    nodes += [world.start(name, seeds=[nodes[0].addr]) for name in names[1:]]
    for _ in range(120):
        world.run(0.5)
        assert not any(node.core.statistics().deaths for node in nodes)
    assert all(states(node) == dict.fromkeys(names, ALIVE) for node in nodes)


@pytest.mark.slow
def test_new_node_learns_all_members_at_once():
    world = GossipWorld(7)
    seed = world.start("seed")
    for number in range(20):
        world.start(f"n{number}", seeds=[seed.addr])
    world.run(10.0)
    late = world.start("late", seeds=[seed.addr])
    world.run(1.5)
    assert len(late.core.members()) == 22
