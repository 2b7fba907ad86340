import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.net.link_failure import Symptom
from laminar.wire.keepalive import Keepalive, Verdict

INTERVAL_S, TIMEOUT_S = 1.0, 4.0


def watched() -> Keepalive:
    keepalive = Keepalive(INTERVAL_S, TIMEOUT_S, now=100.0)
    assert keepalive.check(101.0) is Verdict.FINE  # the handshake was a sign of life
    return keepalive


def test_whoever_is_heard_of_is_neither_pinged_nor_given_up():
    keepalive = watched()
    for second in range(102, 200):
        keepalive.received = True
        assert keepalive.check(second) is Verdict.FINE
    assert not keepalive.dead


def test_silence_is_pinged_each_interval_and_ends_in_death():
    keepalive = watched()
    verdicts = [keepalive.check(101.0 + tick) for tick in range(1, 6)]
    assert verdicts == [Verdict.PING] * 4 + [Verdict.DEAD]
    assert keepalive.dead


def test_a_sign_of_life_at_the_last_moment_counts():
    keepalive = watched()
    for tick in range(1, 5):
        assert keepalive.check(101.0 + tick) is Verdict.PING
    keepalive.received = True
    assert keepalive.check(106.0) is Verdict.FINE
    assert [keepalive.check(106.0 + tick) for tick in range(1, 5)] == [Verdict.PING] * 4


def test_a_pause_of_ones_own_is_not_the_peers_silence():
    keepalive = watched()
    assert keepalive.check(1000.0) is Verdict.PING  # nobody looked for a quarter of an hour
    assert keepalive.check(1001.0) is Verdict.PING
    assert not keepalive.dead


@given(
    st.lists(st.tuples(st.floats(0.9, 3.0), st.booleans()), max_size=60),
    st.floats(1.0, 10.0),
)
def test_only_looking_in_vain_for_longer_than_the_timeout_is_death(looks, timeout_s):
    """And never earlier; a look that comes late counts for one interval."""
    keepalive = Keepalive(INTERVAL_S, timeout_s, now=0.0)
    now, silent_s, first = 0.0, 0.0, True
    for pause, heard in looks:
        now += pause
        if heard:
            keepalive.received = True
        silent_s = 0.0 if heard or first else silent_s + min(pause, INTERVAL_S)
        verdict = keepalive.check(now)
        first = False
        if silent_s > timeout_s + 1e-6:
            assert verdict is Verdict.DEAD
            return
        if silent_s < timeout_s - 1e-6:
            assert verdict is (Verdict.PING if silent_s else Verdict.FINE)
        elif verdict is Verdict.DEAD:
            return  # at the edge, where floats decide


def test_whoever_asks_hears_when_the_last_sign_of_life_was_found():
    keepalive = watched()
    assert keepalive.received_at(101.2) == 101.0  # by the look
    keepalive.received = True
    assert keepalive.received_at(101.5) == 101.5
    assert keepalive.received_at(101.9) == 101.5
    keepalive.check(102.0)
    assert keepalive.received_at(104.0) == 101.5


def test_to_ask_when_takes_nothing_away_from_the_next_look():
    keepalive = watched()
    keepalive.received = True
    keepalive.received_at(101.5)
    assert keepalive.check(102.0) is Verdict.FINE
    keepalive.received_at(102.5)
    assert keepalive.check(103.0) is Verdict.PING


@pytest.mark.parametrize(
    ("stalled_at", "host_heard", "symptom"),
    [
        (lambda look: 7, True, Symptom.LARGE_PACKETS),
        (lambda look: 7, False, Symptom.NO_ANSWER),
        (lambda look: look // 4, True, None),  # lossy, but it progresses
        (lambda look: None, True, None),  # busy
    ],
)
def test_only_a_stall_without_progress_ends_a_connection(stalled_at, host_heard, symptom):
    keepalive = Keepalive(3, 12, 0)
    for look in range(1, 100):
        verdict = keepalive.check(3 * look, host_responded=host_heard, stalled_at=stalled_at(look))
        if verdict is Verdict.DEAD:
            assert 12 < 3 * look <= 18
            break
    assert keepalive.symptom is symptom
