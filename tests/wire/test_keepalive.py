import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.net.link_failure import Symptom
from laminar.wire.keepalive import Keepalive, Verdict

INTERVAL_S, TIMEOUT_S = 1.0, 4.0


def watched() -> Keepalive:
    keepalive = Keepalive(INTERVAL_S, TIMEOUT_S, now=100.0)
    assert keepalive.check(101.0) is Verdict.FINE  # the handshake counts as traffic
    return keepalive


def test_active_peer_is_neither_pinged_nor_dead():
    keepalive = watched()
    for second in range(102, 200):
        keepalive.received = True
        assert keepalive.check(second) is Verdict.FINE
    assert not keepalive.dead


def test_silent_peer_is_pinged_each_interval_then_dead():
    keepalive = watched()
    verdicts = [keepalive.check(101.0 + tick) for tick in range(1, 6)]
    assert verdicts == [Verdict.PING] * 4 + [Verdict.DEAD]
    assert keepalive.dead


def test_traffic_just_before_the_timeout_resets_it():
    keepalive = watched()
    for tick in range(1, 5):
        assert keepalive.check(101.0 + tick) is Verdict.PING
    keepalive.received = True
    assert keepalive.check(106.0) is Verdict.FINE
    assert [keepalive.check(106.0 + tick) for tick in range(1, 5)] == [Verdict.PING] * 4


def test_local_pause_does_not_count_as_silence():
    keepalive = watched()
    assert keepalive.check(1000.0) is Verdict.PING  # no check for a quarter of an hour
    assert keepalive.check(1001.0) is Verdict.PING
    assert not keepalive.dead


@given(
    st.lists(st.tuples(st.floats(0.9, 3.0), st.booleans()), max_size=60),
    st.floats(1.0, 10.0),
)
def test_peer_is_dead_only_after_silence_longer_than_the_timeout(checks, timeout_s):
    """And never earlier; a late check counts as one interval."""
    keepalive = Keepalive(INTERVAL_S, timeout_s, now=0.0)
    now, silent_s, first = 0.0, 0.0, True
    for pause, received in checks:
        now += pause
        if received:
            keepalive.received = True
        silent_s = 0.0 if received or first else silent_s + min(pause, INTERVAL_S)
        verdict = keepalive.check(now)
        first = False
        if silent_s > timeout_s + 1e-6:
            assert verdict is Verdict.DEAD
            return
        if silent_s < timeout_s - 1e-6:
            assert verdict is (Verdict.PING if silent_s else Verdict.FINE)
        elif verdict is Verdict.DEAD:
            return  # at the edge, where floats decide


def test_received_at_is_when_traffic_was_last_observed():
    keepalive = watched()
    assert keepalive.received_at(101.2) == 101.0  # set by the check
    keepalive.received = True
    assert keepalive.received_at(101.5) == 101.5
    assert keepalive.received_at(101.9) == 101.5
    keepalive.check(102.0)
    assert keepalive.received_at(104.0) == 101.5


def test_received_at_does_not_affect_the_next_check():
    keepalive = watched()
    keepalive.received = True
    keepalive.received_at(101.5)
    assert keepalive.check(102.0) is Verdict.FINE
    keepalive.received_at(102.5)
    assert keepalive.check(103.0) is Verdict.PING


@pytest.mark.parametrize(
    ("stalled_at", "host_responded", "symptom"),
    [
        (lambda tick: 7, True, Symptom.LARGE_PACKETS),
        (lambda tick: 7, False, Symptom.NO_ANSWER),
        (lambda tick: tick // 4, True, None),  # lossy, but it progresses
        (lambda tick: None, True, None),  # busy
    ],
)
def test_only_a_stall_without_progress_ends_a_connection(stalled_at, host_responded, symptom):
    keepalive = Keepalive(3, 12, 0)
    for tick in range(1, 100):
        verdict = keepalive.check(
            3 * tick, host_responded=host_responded, stalled_at=stalled_at(tick)
        )
        if verdict is Verdict.DEAD:
            assert 12 < 3 * tick <= 18
            break
    assert keepalive.symptom is symptom
