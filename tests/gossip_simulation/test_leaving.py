"""A leave takes a round trip, and reaches all nodes although datagrams are lost."""

import pytest

from laminar.cluster.gossip.member import MemberState
from laminar.testing.datagrams import DatagramFaults
from laminar.testing.gossip import GossipWorld
from tests.gossip_simulation.converged import converged_nodes


def leave(seed, size, loss):
    """Return how long the node waits, and the states in which the others see it afterwards."""
    world = GossipWorld(seed)
    leaver, *others = converged_nodes(world, size)
    leaver.write("shuffle:addr", "here")
    world.run(1 + world.rng.random())
    world.weather.faults = DatagramFaults(loss=loss)
    leaver.delete("shuffle:addr")  # as a node does, which uses up the rate limit
    world.run(0.0005)
    began = world.now
    leaver.leave()
    while not leaver.core.is_leave_acknowledged and world.now < began + 2:
        world.run(0.002)
    waited_s = world.now - began
    world.crash(leaver)
    world.run(8)
    return waited_s, {node.core.members()[leaver.node].state for node in others}


@pytest.mark.slow
@pytest.mark.parametrize("size", [2, 3, 6])
@pytest.mark.parametrize(("loss", "wait_s_max"), [(0.0, 0.02), (0.3, 2.1)])
def test_all_nodes_learn_of_a_leave(size, loss, wait_s_max):
    for seed in range(10):
        waited_s, states = leave(seed, size, loss)
        assert waited_s < wait_s_max
        assert states == {MemberState.LEFT}


def test_the_last_node_does_not_wait_for_one_that_leaves_just_before_it():
    world = GossipWorld(0)
    first, last = converged_nodes(world, 2)
    first.leave()
    while not first.core.is_leave_acknowledged:
        world.run(0.002)
    world.crash(first)
    last.leave()
    assert last.core.is_leave_acknowledged
