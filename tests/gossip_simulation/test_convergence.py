"""How many rounds a changed key takes to reach all nodes."""

from math import log

import pytest

from laminar.config import GossipConfig
from laminar.testing.datagrams import DatagramFaults
from laminar.testing.gossip import GossipWorld
from tests.gossip_simulation.converged import converged_nodes


def rounds_to_converge(size, fanout, loss, seed):
    config = GossipConfig(fanout_max=fanout)
    world = GossipWorld(seed, config, DatagramFaults(loss=loss))
    nodes = converged_nodes(world, size)
    world.run(2 * config.interval_s)
    first = nodes[world.rng.randrange(size)]
    first.write("shuffle:addr", "10.0.0.9:4000")
    waiting, rounds = nodes, 0
    while waiting:
        world.run(config.interval_s)
        rounds += 1
        waiting = [
            node
            for node in waiting
            if node.core.read(first.node, "shuffle:addr", node.now) != "10.0.0.9:4000"
        ]
        assert rounds <= 100
    assert all(node.core.statistics().deaths == 0 for node in nodes)
    return rounds


def bound(size, fanout):
    return 2 * log(size, fanout + 1) + 2


@pytest.mark.sampled
@pytest.mark.parametrize("fanout", [1, 3])
@pytest.mark.parametrize("size", [2, 10, 60])
@pytest.mark.parametrize("loss", [0.0, 0.3])
@pytest.mark.slow
def test_a_change_spreads_in_few_rounds(size, fanout, loss):
    for seed in range(max(1, 20 // size)):
        rounds = rounds_to_converge(size, fanout, loss, seed)
        assert rounds <= bound(size, fanout) * (2 if loss else 1)


@pytest.mark.nightly
@pytest.mark.parametrize("loss", [0.0, 0.3])
def test_a_change_spreads_where_digests_do_not_fit_a_datagram(loss):
    rounds = rounds_to_converge(200, 3, loss, seed=7)
    assert rounds <= bound(200, 3) * (2 if loss else 1)


@pytest.mark.nightly
@pytest.mark.timeout(0)
@pytest.mark.parametrize("loss", [0.0, 0.3])
def test_a_change_spreads_to_a_thousand_nodes(loss):
    """A digest of all would need thirty datagrams here; one is sent."""
    rounds = rounds_to_converge(1000, 3, loss, seed=7)
    assert rounds <= bound(1000, 3) * (2 if loss else 1)
