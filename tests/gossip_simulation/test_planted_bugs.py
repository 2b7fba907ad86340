"""The simulator is worth its time only if it sees mistakes: here are some, each of them caught."""

from math import inf

import pytest

from laminar.cluster.gossip.codec import MessageWriter
from laminar.cluster.gossip.core import GossipCore
from laminar.cluster.gossip.dns_cache import DnsCache
from laminar.cluster.gossip.duplicate_id import DuplicateIdDetector, Verdict
from laminar.cluster.gossip.heartbeat_digest import HeartbeatDigest
from laminar.cluster.gossip.own_incarnation import OwnIncarnation
from laminar.cluster.gossip.versioned_map import VersionedMap
from laminar.cluster.gossip.view import View
from laminar.errors import NodeIdTakenError
from laminar.security.datagram_seal import TAG_BYTES, DatagramSealer
from tests.gossip_simulation.plan import Plan

pytestmark = pytest.mark.nightly

SEEDS_MAX = 60


def gaps_are_taken(monkeypatch):
    """A delta that starts after what a copy has is applied all the same."""
    monkeypatch.setattr(VersionedMap, "accepts", lambda lane, delta: delta.end > lane.max_version)


def a_cut_delta_claims_to_be_whole(monkeypatch):
    """What did not fit the datagram counts as seen."""
    add_delta = MessageWriter.add_delta

    def claim(writer, delta):
        rest = add_delta(writer, delta)
        if rest is not None and rest is not delta:
            # As if the end had been left as it was: nobody sends what follows.
            writer._parts["u"].pop()
            whole = delta._replace(items=delta.items[: len(delta.items) - len(rest.items)])
            return add_delta(writer, whole)
        return rest

    monkeypatch.setattr(MessageWriter, "add_delta", claim)


def nobody_begins_anew(monkeypatch):
    """Who missed a deletion that is no longer known is sent what came later, and that is all."""

    def start_for(lane, max_version, gc_version):
        return max_version if max_version < lane.max_version else None

    def accepts(lane, delta):
        return delta.start <= lane.max_version < delta.end

    monkeypatch.setattr(VersionedMap, "start_for", start_for)
    monkeypatch.setattr(VersionedMap, "accepts", accepts)
    monkeypatch.setattr(VersionedMap, "_must_restart", lambda lane, delta: False)


def ghosts_are_believed(monkeypatch):
    """Who forgot a node does not remember that, and all go on telling of the dead."""
    monkeypatch.setattr(View, "is_gossiped", lambda view, slot, listened: True)
    monkeypatch.setattr(HeartbeatDigest, "_counts", lambda digest, slot: True)
    forget = View.forget

    def and_not_remember(view, slot, now):
        forget(view, slot, now)
        view.forgotten.clear()

    monkeypatch.setattr(View, "forget", and_not_remember)


def old_lives_are_not_outbid(monkeypatch):
    """A node that restarts with an older clock stays in the shadow of its last life."""
    monkeypatch.setattr(DuplicateIdDetector, "observe", lambda *args: Verdict.NOTHING)
    monkeypatch.setattr(DuplicateIdDetector, "tick", lambda *args: Verdict.NOTHING)
    monkeypatch.setattr(OwnIncarnation, "handle_forgotten", lambda *args: None)
    monkeypatch.setattr(Plan, "_double", lambda plan: None)  # they would show it as well


def a_new_life_inherits(monkeypatch):
    """The keys of a node's last life count as those of its next."""
    meet = View.merge_digest

    def inherit(view, digest, now, listened, rng):
        before = view.slots.get(digest.node)
        slot = meet(view, digest, now, listened, rng)
        if before is not None and slot is not before and slot is view.slots.get(digest.node):
            slot.keys = before.keys
        return slot

    monkeypatch.setattr(View, "merge_digest", inherit)


def any_view_will_do(monkeypatch):
    """Heartbeats count for whoever has the same place in another view."""
    monkeypatch.setattr(HeartbeatDigest, "_tag", lambda roll, start, beats: bytes(8))


def neither_of_two_stops(monkeypatch):
    """A node outbids a double for ever."""
    hear = DuplicateIdDetector.observe

    def never_yield(*args):
        return Verdict.NOTHING if (verdict := hear(*args)) is Verdict.YIELD else verdict

    monkeypatch.setattr(DuplicateIdDetector, "observe", never_yield)


def the_later_of_two_stops(monkeypatch):
    """A node that hears of an older life that goes on takes itself for the double."""
    hear = OwnIncarnation.observe

    def yield_to_older(life, digest, now, rng):
        hear(life, digest, now, rng)
        before = beats.setdefault(life, (0, digest.heartbeat))
        if digest.incarnation < life._own.incarnation and digest.heartbeat > before[1]:
            beats[life] = (before[0] + 1, digest.heartbeat)
            if before[0] > 8:
                life.error = NodeIdTakenError("planted")

    beats = {}
    monkeypatch.setattr(OwnIncarnation, "observe", yield_to_older)


def rumours_pass_for_a_double(monkeypatch):
    """A node that hears of a later life stops, whether that lives or not."""
    hear = DuplicateIdDetector.observe

    def yield_at_once(identity, claimed, heartbeat, round_):
        hear(identity, claimed, heartbeat, round_)
        return Verdict.YIELD

    monkeypatch.setattr(DuplicateIdDetector, "observe", yield_at_once)


def damage_is_not_noticed(monkeypatch):
    """A datagram is taken for what its sender said although its checksum is wrong."""

    def believe(sealer, identity, header, body, source):
        return body[:-TAG_BYTES]

    monkeypatch.setattr(DatagramSealer, "_verify", believe)


def the_time_of_day_is_read_once(monkeypatch):
    """A node reckons it from its start, by a clock that rests while the machine sleeps."""
    monkeypatch.setattr(GossipCore, "set_clock", lambda *args: None)


def names_are_looked_up_once(monkeypatch):
    """A node goes on sending to where a name led in the beginning."""
    answer = DnsCache.answer

    def answer_for_ever(cache, name, addrs, now):
        answer(cache, name, addrs, inf if addrs else now)

    monkeypatch.setattr(DnsCache, "answer", answer_for_ever)


BUGS = {
    any_view_will_do: "never lived so long",
    gaps_are_taken: "has lost keys of",
    a_cut_delta_claims_to_be_whole: "has lost keys of",
    nobody_begins_anew: "reads what .* deleted or never had",
    ghosts_are_believed: "still sees",
    old_lives_are_not_outbid: "sees .* which is|does not know",
    a_new_life_inherits: "told twice|deleted or never had",
    neither_of_two_stops: "still . live nodes with the id",
    the_later_of_two_stops: "stopped, and is the later one",
    rumours_pass_for_a_double: "stopped, and there is no other one",
    damage_is_not_noticed: "never lived so long|a life that never was",
    names_are_looked_up_once: "does not know|still 2 live nodes|which is",
    the_time_of_day_is_read_once: "does not know|still 2 live nodes",
}
"""Each with what is seen of it."""


@pytest.mark.parametrize(("plant", "sign"), BUGS.items(), ids=[bug.__name__ for bug in BUGS])
def test_a_planted_bug_is_caught(monkeypatch, plant, sign):
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=sign):
        run_until_something_is_wrong()


def run_until_something_is_wrong():
    for seed in range(SEEDS_MAX):
        Plan(seed).run()
