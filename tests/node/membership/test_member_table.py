from laminar import GossipConfig, MemberState
from laminar.model import Incarnation, NodeId
from laminar.node.membership.member_table import MemberTable

B = NodeId("b")
CONFIG = GossipConfig(interval_s=1.0, suspicion_intervals_max=3.5)


def states(table, *times):
    """The state of ``b`` after each timeout check."""
    found = []
    for now in times:
        table.check_timeouts(now)
        found.append(table.members[B].state)
    return found


def test_unreached_member_is_dead_after_the_suspicion_timeout():
    table = MemberTable(CONFIG)
    table.published(B, "b:1", now=10.0)
    assert states(table, 11, 12, 13, 14) == [MemberState.JOINING] * 3 + [MemberState.DEAD]


def test_local_pause_does_not_count_towards_the_timeout():
    """Messages that arrived during the pause have yet to be read."""
    table = MemberTable(CONFIG)
    table.connected(B, "b:1", Incarnation(1), now=10.0)
    table.check_timeouts(11.0)
    table.lost(B, now=11.5)
    assert states(table, 12, 72, 73, 74, 75) == [MemberState.SUSPECT] * 4 + [MemberState.DEAD]
