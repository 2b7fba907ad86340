"""Whom a node talks to."""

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


def partners_of(names=NAMES, own=OWN, fanout=3):
    rng, config = Random(1), GossipConfig(fanout_max=fanout)
    slot = Slot(own, 1, 0, Liveness(0.0, 1.0))
    slot.state = MemberState.ALIVE
    view = View(config, slot, 1000, 0, 0.0)
    view.write(ADDR_KEY, addr_of(own), 0.0, None)
    for name in names:
        if name != own:
            other = view.merge_digest(Digest(name, 1, 0, 0, 0), 0.0, 0.0, rng)
            other.keys.set(ADDR_KEY, addr_of(name), 0.0)
            view.become(other, MemberState.ALIVE, 0.0)
    return PeerSelection(config, view), view


def choose(partners, round_, busy=(), differ=False, rng=None):
    chosen = partners.choose(round_, busy, differ, 0.0, rng or Random(round_))
    return [addr if slot is None else slot.node for addr, slot in chosen]


def test_the_next_in_the_ring_is_asked_in_every_other_round():
    for own, following in zip(NAMES, NAMES[1:] + NAMES[:1], strict=True):
        partners, _ = partners_of(own=own)
        assert [choose(partners, round_) for round_ in (1, 3, 5)] == [[following]] * 3


def test_all_others_have_their_turn_in_the_rounds_between():
    partners, _ = partners_of()
    rounds = range(0, 2 * (len(NAMES) - 1), 2)
    turn = [node for round_ in rounds for node in choose(partners, round_)]
    assert sorted(turn) == sorted(set(NAMES) - {OWN})


@pytest.mark.parametrize("round_", [0, 1])
def test_who_is_asked_anyhow_is_left_out(round_):
    partners, _ = partners_of()
    busy = set(NAMES) - {OWN, "b"}
    assert choose(partners, round_, busy) == ["b"]


def test_more_are_talked_to_where_views_differ():
    partners, _ = partners_of(fanout=4)
    assert len({*choose(partners, 1, differ=True, rng=Random(3))}) in (3, 4)


def test_the_gone_are_talked_to_now_and_then():
    partners, view = partners_of()
    for name in "bc":
        view.become(view.slots[name], MemberState.DEAD, 0.0)
    view.become(view.slots["e"], MemberState.LEFT, 0.0)
    chosen = [choose(partners, round_) for round_ in range(200)]
    times = sum(1 for names in chosen if {"b", "c"} & set(names))
    assert 30 < times < 120  # two of seven
    assert not any("e" in names for names in chosen)
    assert choose(partners, 1)[0] == "f"


def test_seeds_are_talked_to_while_nobody_else_is_known():
    partners, _ = partners_of(names=OWN)
    partners._view.seeds = (SEED,)
    assert all(choose(partners, round_) == [SEED] for round_ in range(10))


def test_seeds_are_talked_to_while_nobody_has_an_address():
    """Or else one that has lost much while it joined would stay alone for long."""
    partners, view = partners_of()
    partners._view.seeds = (SEED,)
    for slot in view.others():
        slot.keys = VersionedMap()
        view.become(slot, MemberState.DEAD, 0.0)
    assert all(choose(partners, round_) == [SEED] for round_ in range(10))


def test_a_seed_that_is_a_member_needs_no_extra_word():
    partners, _ = partners_of()
    partners._view.seeds = (addr_of("a"), SEED)
    strange = [choose(partners, round_) for round_ in range(200)]
    assert all(len(names) == 1 or names[1:] == [SEED] for names in strange)
    assert 20 < sum(SEED in names for names in strange) < 120


def test_news_is_told_to_the_next_in_the_ring_and_to_some_others():
    partners, _ = partners_of()
    for seed in range(20):
        told = partners.sample((), 0.0, Random(seed))
        assert told[0] == addr_of("e")
        assert partners.sample({"e"}, 0.0, Random(seed))[0] == addr_of("f")
        assert len(set(told)) == 3
        assert addr_of(OWN) not in told
