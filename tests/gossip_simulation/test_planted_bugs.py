"""Planted bugs that the simulator must catch."""

from math import inf

import pytest

from laminar.cluster.gossip.codec import MessageWriter
from laminar.cluster.gossip.core import GossipCore
from laminar.cluster.gossip.dns_cache import DnsCache
from laminar.cluster.gossip.heartbeat_digest import HeartbeatDigest
from laminar.cluster.gossip.own_incarnation import DuplicateIdDetector, OwnIncarnation, Verdict
from laminar.cluster.gossip.versioned_map import VersionedMap
from laminar.cluster.gossip.view import View
from laminar.errors import NodeIdTakenError
from laminar.security.datagram_seal import TAG_BYTES, DatagramSealer
from tests.gossip_simulation.scenario import Scenario

pytestmark = pytest.mark.nightly

SEEDS_MAX = 60


def gaps_are_accepted(monkeypatch):
    """A delta that starts after what a copy has is applied all the same."""
    monkeypatch.setattr(VersionedMap, "accepts", lambda keys, delta: delta.end > keys.max_version)


def a_cut_delta_claims_to_be_whole(monkeypatch):
    """What did not fit the datagram counts as seen."""
    add_delta = MessageWriter.add_delta

    def claim(writer, delta):
        rest = add_delta(writer, delta)
        if rest is not None and rest is not delta:
            # As if the end had been left as it was: the rest is never sent.
            writer._parts["u"].pop()
            whole = delta._replace(items=delta.items[: len(delta.items) - len(rest.items)])
            return add_delta(writer, whole)
        return rest

    monkeypatch.setattr(MessageWriter, "add_delta", claim)


def no_full_resync(monkeypatch):
    """A copy that missed a collected tombstone gets only the later changes."""

    def start_for(keys, max_version, gc_version):
        return max_version if max_version < keys.max_version else None

    def accepts(keys, delta):
        return delta.start <= keys.max_version < delta.end

    monkeypatch.setattr(VersionedMap, "start_for", start_for)
    monkeypatch.setattr(VersionedMap, "accepts", accepts)
    monkeypatch.setattr(VersionedMap, "_must_restart", lambda keys, delta: False)


def forgotten_nodes_are_resurrected(monkeypatch):
    """Forgotten nodes are not recorded, and dead nodes are still gossiped."""
    monkeypatch.setattr(View, "is_gossiped", lambda view, slot, uptime: True)
    monkeypatch.setattr(HeartbeatDigest, "_counts", lambda digest, slot: True)
    forget = View.forget

    def forget_without_record(view, slot, now):
        forget(view, slot, now)
        view.forgotten.clear()

    monkeypatch.setattr(View, "forget", forget_without_record)


def old_incarnations_are_not_superseded(monkeypatch):
    """A node that restarts with an older clock never supersedes its last incarnation."""
    monkeypatch.setattr(DuplicateIdDetector, "observe", lambda *args: Verdict.NOTHING)
    monkeypatch.setattr(DuplicateIdDetector, "tick", lambda *args: Verdict.NOTHING)
    monkeypatch.setattr(OwnIncarnation, "handle_forgotten", lambda *args: None)
    monkeypatch.setattr(
        Scenario, "_start_duplicate", lambda scenario: None
    )  # they would show it as well


def new_incarnation_inherits_keys(monkeypatch):
    """A new incarnation inherits the keys of the previous one."""
    merge_digest = View.merge_digest

    def inherit(view, digest, now, uptime, rng):
        before = view.slots.get(digest.node)
        slot = merge_digest(view, digest, now, uptime, rng)
        if before is not None and slot is not before and slot is view.slots.get(digest.node):
            slot.keys = before.keys
        return slot

    monkeypatch.setattr(View, "merge_digest", inherit)


def view_tag_is_ignored(monkeypatch):
    """Heartbeats are applied by position, even if the views differ."""
    monkeypatch.setattr(HeartbeatDigest, "_tag", lambda digest, start, beats: bytes(8))


def no_duplicate_yields(monkeypatch):
    """A node keeps superseding a duplicate, and never yields."""
    observe = DuplicateIdDetector.observe

    def never_yield(*args):
        return Verdict.NOTHING if (verdict := observe(*args)) is Verdict.YIELD else verdict

    monkeypatch.setattr(DuplicateIdDetector, "observe", never_yield)


def later_duplicate_yields(monkeypatch):
    """A node yields to an older incarnation that is still running."""
    observe = OwnIncarnation.observe

    def yield_to_older(own, digest, now, rng):
        observe(own, digest, now, rng)
        before = beats.setdefault(own, (0, digest.heartbeat))
        if digest.incarnation < own._own.incarnation and digest.heartbeat > before[1]:
            beats[own] = (before[0] + 1, digest.heartbeat)
            if before[0] > 8:
                own.error = NodeIdTakenError("planted")

    beats = {}
    monkeypatch.setattr(OwnIncarnation, "observe", yield_to_older)


def stale_claim_counts_as_duplicate(monkeypatch):
    """A node yields to any newer incarnation, running or not."""
    observe = DuplicateIdDetector.observe

    def yield_at_once(identity, claimed, heartbeat, round_):
        observe(identity, claimed, heartbeat, round_)
        return Verdict.YIELD

    monkeypatch.setattr(DuplicateIdDetector, "observe", yield_at_once)


def checksum_is_ignored(monkeypatch):
    """A datagram is accepted although its checksum is wrong."""

    def skip_check(sealer, identity, header, body, source):
        return body[:-TAG_BYTES]

    monkeypatch.setattr(DatagramSealer, "_verify", skip_check)


def wall_clock_is_read_once(monkeypatch):
    """Wall time is derived from a monotonic clock, which stops during suspend."""
    monkeypatch.setattr(GossipCore, "set_clock", lambda *args: None)


def names_are_looked_up_once(monkeypatch):
    """A node keeps sending to the first address of a name."""
    answer = DnsCache.answer

    def answer_for_ever(cache, name, addrs, now):
        answer(cache, name, addrs, inf if addrs else now)

    monkeypatch.setattr(DnsCache, "answer", answer_for_ever)


BUGS = {
    view_tag_is_ignored: "never reached this heartbeat",
    gaps_are_accepted: "has lost keys of",
    a_cut_delta_claims_to_be_whole: "has lost keys of",
    no_full_resync: "reads what .* deleted or never had",
    forgotten_nodes_are_resurrected: "still sees",
    old_incarnations_are_not_superseded: "sees .* which is|does not know",
    new_incarnation_inherits_keys: "duplicate event|deleted or never had",
    no_duplicate_yields: "still . live nodes with the id",
    later_duplicate_yields: "stopped, and is the later one",
    stale_claim_counts_as_duplicate: "stopped, and there is no other one",
    checksum_is_ignored: "never reached this heartbeat|an incarnation that never existed",
    names_are_looked_up_once: "does not know|still 2 live nodes|which is",
    wall_clock_is_read_once: "does not know|still 2 live nodes",
}
"""Each bug, with the failure that it causes."""


@pytest.mark.parametrize(("plant", "symptom"), BUGS.items(), ids=[bug.__name__ for bug in BUGS])
def test_a_planted_bug_is_caught(monkeypatch, plant, symptom):
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=symptom):
        run_until_failure()


def run_until_failure():
    for seed in range(SEEDS_MAX):
        Scenario(seed).run()
