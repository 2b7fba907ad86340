"""Detection of two nodes with one id."""

from laminar.cluster.gossip.own_incarnation import (
    CLAIM_ROUNDS,
    SETTLED_ROUNDS,
    DuplicateIdDetector,
    Verdict,
)


def test_new_node_renews_its_incarnation_at_once():
    detector = DuplicateIdDetector()
    assert detector.observe(9, 1, round_=SETTLED_ROUNDS - 1) is Verdict.RENEW
    assert detector.claimed == 9


def test_node_yields_to_a_claim_with_advancing_heartbeats():
    detector = DuplicateIdDetector()
    verdicts = [
        detector.observe(9, heartbeat, SETTLED_ROUNDS + heartbeat)
        for heartbeat in range(CLAIM_ROUNDS + 1)
    ]
    assert verdicts == [Verdict.NOTHING] * CLAIM_ROUNDS + [Verdict.YIELD]


def test_node_supersedes_a_claim_without_heartbeats():
    detector = DuplicateIdDetector()
    for round_ in range(SETTLED_ROUNDS, SETTLED_ROUNDS + CLAIM_ROUNDS):
        assert detector.observe(9, 1, round_) is Verdict.NOTHING
        assert detector.tick(round_) is Verdict.NOTHING
    assert detector.tick(SETTLED_ROUNDS + CLAIM_ROUNDS) is Verdict.RENEW
    assert detector.tick(SETTLED_ROUNDS + 2 * CLAIM_ROUNDS) is Verdict.NOTHING


def test_sporadic_late_reports_are_not_a_live_duplicate():
    """For example by a peer that was partitioned from the former holder of the id."""
    detector = DuplicateIdDetector()
    for beat, round_ in enumerate(range(SETTLED_ROUNDS, SETTLED_ROUNDS + 20, 7)):
        assert detector.observe(9, beat, round_) is Verdict.NOTHING
    assert detector.tick(round_ + CLAIM_ROUNDS) is Verdict.RENEW


def test_stale_reports_of_several_peers_are_not_a_live_duplicate():
    """Each peer knows another heartbeat of the last incarnation, but all arrive soon."""
    detector = DuplicateIdDetector()
    for round_, heartbeat in enumerate([3, 1, 5, 2, 4, 5, 5, 5, 5, 5, 5], start=SETTLED_ROUNDS):
        assert detector.observe(9, heartbeat, round_) is Verdict.NOTHING
