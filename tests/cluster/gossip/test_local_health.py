"""Local health: a node's own lateness does not count as its peers' silence."""

from hypothesis import given
from hypothesis import strategies as st

from laminar.cluster.gossip.local_health import LocalHealth


def test_late_tick_is_excluded_from_uptime():
    health = LocalHealth(0.0, 1.0)
    health.tick(1.0, 2.0)
    assert health.uptime(1.5) == 1.5
    health.tick(101.0, 102.0)
    assert health.latest_s == 99.0
    assert health.uptime(101.0) == 2.5
    assert health.uptime(101.5) == 3.0
    assert health.at(3.0) == 101.5
    assert health.stretch == 2.0
    health.tick(102.0, 103.0)
    assert health.stretch == 1.0


def test_uptime_stops_without_ticks():
    health = LocalHealth(0.0, 1.0)
    assert health.uptime(50.0) == 1.5


@given(st.lists(st.floats(0.0, 10.0), max_size=50))
def test_uptime_is_monotonic_and_at_most_the_elapsed_time(pauses):
    health, now, before = LocalHealth(0.0, 1.0), 0.0, 0.0
    for pause in pauses:
        now += pause
        for uptime in (
            health.uptime(now),
            (health.tick(now, now + 1.0), health.uptime(now))[1],
        ):
            assert before - 1e-9 <= uptime <= now + 1e-9
            before = uptime
    assert health.score <= LocalHealth.SCORE_MAX
