from dataclasses import replace

from laminar.cluster.gossip.member import Member, MemberState
from laminar.node.membership.dead_members import DEAD_MAX, DeadMembers

B = Member("b", 1, MemberState.ALIVE, "10.0.0.2:1")
DEAD = replace(B, state=MemberState.DEAD)
LEFT = replace(B, state=MemberState.LEFT)


def dead_members(*updates):
    tracker = DeadMembers(dead_kept_s=100.0)
    for member, wall_s in updates:
        tracker.note(member, wall_s)
    return tracker


def test_gone_at_is_the_time_of_death():
    tracker = dead_members((B, 1.0), (DEAD, 5.0), (replace(DEAD, addr="elsewhere:1"), 9.0))
    assert tracker.among({"b": DEAD}, 20.0) == {"b": replace(DEAD, gone_at=5.0)}


def test_forgotten_dead_member_is_kept_for_dead_kept_s():
    tracker = dead_members((DEAD, 5.0))
    assert tracker.among({}, 104.9) == {"b": replace(DEAD, gone_at=5.0)}
    assert tracker.among({}, 105.0) == {}


def test_recovered_member_is_not_kept_as_dead():
    tracker = dead_members((DEAD, 5.0), (B, 6.0))
    assert tracker.among({"b": B}, 7.0) == {"b": B}
    assert tracker.among({}, 7.0) == {}


def test_departed_member_is_not_kept():
    tracker = dead_members((LEFT, 5.0))
    assert tracker.among({"b": LEFT}, 6.0) == {"b": replace(LEFT, gone_at=5.0)}
    assert tracker.among({}, 6.0) == {}


def test_dead_members_are_limited():
    dead = [(replace(DEAD, node=str(number)), 5.0) for number in range(DEAD_MAX + 3)]
    assert list(dead_members(*dead).among({}, 6.0)) == [member.node for member, _ in dead[3:]]
