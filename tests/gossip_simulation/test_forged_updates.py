"""Forged updates about a node are repaired once the forger stops."""

import pytest

from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.messages import NUMBER_MAX, Delta, Forgotten, Item, Kind
from laminar.config import GossipConfig
from laminar.testing.gossip import GossipWorld

CONFIG = GossipConfig(interval_s=1.0)
SEED = "10.0.0.9:1"
REPAIR_S = 25
"""After that many rounds no forged data remains."""
HOUR_NS = 3600 * 10**9


def forged_delta(victim, end, *items, start=None, gc=0, ahead_ns=0):
    """A change of the victim's, as if it were its newest."""
    digest = victim.core._own.digest
    start = digest.max_version if start is None else start
    incarnation = digest.incarnation + ahead_ns
    items = [Item(key, start + 1 + place, value) for place, (key, value) in enumerate(items)]
    end = items[-1].version if end is None else end
    return Delta(victim.node, incarnation, start, end, gc, items)


# Each forgery returns digests, deltas and forgotten notices.


def newer_value(victim):
    return [], [forged_delta(victim, None, ("k", "forged"))], []


def max_version_delta(victim):
    return [], [forged_delta(victim, NUMBER_MAX, ("k", "forged"))], []


def max_gc_version(victim):
    return [], [forged_delta(victim, NUMBER_MAX, start=0, gc=NUMBER_MAX)], []


def deleted_key(victim):
    return [], [forged_delta(victim, None, ("k", None))], []


def leave_marker(victim):
    return [], [forged_delta(victim, None, ("gossip:left", "1"))], []


def wrong_address(victim):
    return [], [forged_delta(victim, None, ("gossip:addr", "10.9.9.9:9"))], []


def deleted_address(victim):
    return [], [forged_delta(victim, NUMBER_MAX, ("gossip:addr", None))], []


def max_heartbeat(victim):
    return [victim.core._own.digest._replace(heartbeat=NUMBER_MAX)], [], []


def max_version_digest(victim):
    return [victim.core._own.digest._replace(max_version=NUMBER_MAX)], [], []


def newer_incarnation(victim):
    digest = victim.core._own.digest
    digest = digest._replace(incarnation=digest.incarnation + HOUR_NS, max_version=1)
    forged = forged_delta(victim, None, ("k", "forged"), start=0, ahead_ns=HOUR_NS)
    return [digest], [forged], []


def max_incarnation(victim):
    return [victim.core._own.digest._replace(incarnation=NUMBER_MAX)], [], []


def newer_incarnation_forgotten(victim):
    return [], [], [Forgotten(victim.node, victim.core.incarnation + HOUR_NS)]


FORGERIES = [
    newer_value,
    max_version_delta,
    max_gc_version,
    deleted_key,
    leave_marker,
    wrong_address,
    deleted_address,
    max_heartbeat,
    max_version_digest,
    newer_incarnation,
    max_incarnation,
    newer_incarnation_forgotten,
]


class Cluster:
    """A cluster in which one member forges updates about another."""

    def __init__(self):
        self.world = GossipWorld(7, CONFIG)
        self.world.after = lambda node: node.core.take_events()
        first = self.world.start("liar", addr=SEED)
        self.victim = self.world.start("victim", seeds=[SEED])
        self.others = [self.world.start(f"other-{n}", seeds=[SEED]) for n in range(4)]
        self.forger = first
        self.victim.write("k", "true")
        self.victim.write("l", "true")
        self.world.run(30)

    def inject(self, forgery, *nodes):
        """Send the forgery once to each node, in validly sealed datagrams."""
        builder = self.forger.core._builder
        digests, deltas, forgotten = forgery(self.victim)
        for node in nodes:
            writer = builder.writer(Kind.PUSH, 1000)
            for part in (*digests, *forgotten):
                writer.add(part)
            for delta in deltas:
                writer.add_delta(delta)
            self.world.inject(self.forger.addr, node.addr, builder.send(node.addr, writer).datagram)

    def check(self, **keys):
        for node in [self.victim, *self.others]:
            member = node.core.members()["victim"]
            assert (member.state, member.addr) == (MemberState.ALIVE, self.victim.addr)
            assert node.core.scan("", node.now)["victim"] == keys, node.node
        assert self.victim.core.error is None


@pytest.mark.sampled
@pytest.mark.parametrize("known", [1, 4], ids=["one", "all"])
@pytest.mark.parametrize("forgery", FORGERIES, ids=[forgery.__name__ for forgery in FORGERIES])
@pytest.mark.slow
def test_forged_update_is_repaired_after_the_forger_stops(forgery, known):
    """Forged keys, incarnations or addresses do not block the victim's later updates."""
    cluster = Cluster()
    for _ in range(5):
        cluster.inject(forgery, *cluster.others[:known])
        cluster.world.run(1.0)
    cluster.world.crash(cluster.forger)
    cluster.world.run(REPAIR_S)
    cluster.check(k="true", l="true")
    cluster.victim.write("k", "newer")
    cluster.victim.delete("l")
    cluster.world.run(2.0)
    cluster.check(k="newer")
