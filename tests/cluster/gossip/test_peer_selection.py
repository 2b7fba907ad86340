"""The choice of gossip targets."""

from random import Random

import pytest

from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.messages import Digest
from laminar.cluster.gossip.peer_selection import PeerSelection
from laminar.cluster.gossip.phi_accrual import Liveness
from laminar.cluster.gossip.slot import ADDR_KEY, Slot
from laminar.cluster.gossip.versioned_map import VersionedMap
from laminar.cluster.gossip.view import View
from laminar.config import GossipConfig

NAMES = "abcdefgh"
OWN = "d"
SEED = "10.0.1.1:1"


def addr_of(name):
    return f"10.0.0.{ord(name)}:1"


def selection_of(names=NAMES, own=OWN, fanout=3):
    rng, config = Random(1), GossipConfig(fanout_max=fanout)
    slot = Slot(own, 1, 0, Liveness(0.0, 1.0))
    slot.state = MemberState.ALIVE
    view = View(config, slot, 1000, 0, 0.0)
    view.write(ADDR_KEY, addr_of(own), 0.0, None)
    for name in names:
        if name != own:
            other = view.merge_digest(Digest(name, 1, 0, 0, 0), 0.0, 0.0, rng)
            other.keys.set(ADDR_KEY, addr_of(name), 0.0)
            view.set_state(other, MemberState.ALIVE, 0.0)
    return PeerSelection(config, view), view


def choose(selection, round_, busy=(), differ=False, rng=None):
    chosen = selection.choose(round_, busy, differ, 0.0, rng or Random(round_))
    return [addr if slot is None else slot.node for addr, slot in chosen]


def test_ring_successor_is_chosen_every_other_round():
    for own, following in zip(NAMES, NAMES[1:] + NAMES[:1], strict=True):
        selection, _ = selection_of(own=own)
        assert [choose(selection, round_) for round_ in (1, 3, 5)] == [[following]] * 3


def test_all_peers_are_chosen_in_the_rounds_between():
    selection, _ = selection_of()
    rounds = range(0, 2 * (len(NAMES) - 1), 2)
    turn = [node for round_ in rounds for node in choose(selection, round_)]
    assert sorted(turn) == sorted(set(NAMES) - {OWN})


@pytest.mark.parametrize("round_", [0, 1])
def test_peers_with_a_pending_ping_are_skipped(round_):
    selection, _ = selection_of()
    busy = set(NAMES) - {OWN, "b"}
    assert choose(selection, round_, busy) == ["b"]


def test_fanout_grows_where_views_differ():
    selection, _ = selection_of(fanout=4)
    assert len({*choose(selection, 1, differ=True, rng=Random(3))}) in (3, 4)


def test_dead_nodes_are_contacted_occasionally():
    selection, view = selection_of()
    for name in "bc":
        view.set_state(view.slots[name], MemberState.DEAD, 0.0)
    view.set_state(view.slots["e"], MemberState.LEFT, 0.0)
    chosen = [choose(selection, round_) for round_ in range(200)]
    times = sum(1 for names in chosen if {"b", "c"} & set(names))
    assert 30 < times < 120  # two of seven
    assert not any("e" in names for names in chosen)
    assert choose(selection, 1)[0] == "f"


def test_seeds_are_contacted_while_no_peer_is_known():
    selection, _ = selection_of(names=OWN)
    selection._view.seeds = (SEED,)
    assert all(choose(selection, round_) == [SEED] for round_ in range(10))


def test_seeds_are_contacted_while_no_peer_has_an_address():
    """Otherwise a node that lost many datagrams while joining would stay isolated for long."""
    selection, view = selection_of()
    selection._view.seeds = (SEED,)
    for slot in view.others():
        slot.keys = VersionedMap()
        view.set_state(slot, MemberState.DEAD, 0.0)
    assert all(choose(selection, round_) == [SEED] for round_ in range(10))


def test_seed_that_is_a_member_gets_no_extra_round():
    selection, _ = selection_of()
    selection._view.seeds = (addr_of("a"), SEED)
    rounds = [choose(selection, round_) for round_ in range(200)]
    assert all(len(names) == 1 or names[1:] == [SEED] for names in rounds)
    assert 20 < sum(SEED in names for names in rounds) < 120


def test_broadcast_goes_to_the_ring_successor_and_random_peers():
    selection, _ = selection_of()
    for seed in range(20):
        targets = selection.sample((), 0.0, Random(seed))
        assert targets[0] == addr_of("e")
        assert selection.sample({"e"}, 0.0, Random(seed))[0] == addr_of("f")
        assert len(set(targets)) == 3
        assert addr_of(OWN) not in targets
