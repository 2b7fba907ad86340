"""Ping retries and timeouts."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.cluster.gossip.pending_pings import (
    REPEATS,
    TIMEOUTS_MAX,
    TIMEOUTS_MIN,
    WEIGHT,
    PendingPings,
)

LATE = float("inf")


def test_a_ping_is_repeated_until_it_is_answered():
    pings = PendingPings(1.0)
    pings.record_request("a", 10.0, 1.0)
    assert pings.due == 10.0 + 1 / REPEATS
    assert pings.take_due(10.1) == []
    ((node, ping),) = pings.take_due(pings.due)
    assert node == "a"
    assert not pings.has_failed(ping)
    pings.record_repeat(ping, 10.25, LATE, 1.0)
    assert pings.due == 10.5
    assert pings.has_failed(ping)
    assert ping.since == 10.0
    pings.answered("a")
    assert "a" not in pings
    assert pings.due == LATE


def test_repeated_ping_keeps_its_start_time():
    pings = PendingPings(1.0)
    pings.record_request("a", 10.0, 1.0)
    pings.record_request("a", 10.2, 1.0)
    assert pings.schedule_now("a", 10.2).since == 10.0
    assert pings.due == 10.25


def test_last_retry_is_due_at_the_deadline():
    pings = PendingPings(1.0)
    ping = pings.schedule_now("a", 10.0)
    assert pings.take_due(10.0) == [("a", ping)]
    pings.record_repeat(ping, 10.0, 10.1, 1.0)
    assert pings.due == 10.1
    pings.record_repeat(ping, 10.1, 10.1, 1.0)
    assert pings.due == 10.35


def test_poor_local_health_stretches_the_retry_interval():
    pings = PendingPings(1.0)
    pings.record_request("a", 10.0, 3.0)
    assert pings.due == 10.75


def test_only_sent_pings_count_as_timeouts():
    pings = PendingPings(1.0)
    pings.schedule_now("a", 10.0)
    pings.record_request("b", 10.0, 1.0)
    pings.take_due(20.0)
    assert pings.timeouts_total == 1


@given(st.floats(0.0, 0.9))
def test_packet_loss_raises_the_failure_threshold(loss):
    pings = PendingPings(1.0)
    for number in range(400):
        ping = pings.schedule_now("a", 0.0)
        ping.requests = 1 + sum(1 for step in range(8) if (number * 8 + step) % 100 < loss * 100)
        pings.answered("a")
    ping = pings.schedule_now("b", 0.0)
    ping.requests = TIMEOUTS_MIN
    assert pings.has_failed(ping) is (pings.extra_intervals == 0)
    ping.requests = TIMEOUTS_MAX
    assert pings.has_failed(ping)
    if loss > 0.3:
        assert pings.extra_intervals > 0


def test_pings_to_dead_nodes_do_not_count_as_loss():
    pings = PendingPings(1.0)
    for _ in range(100):
        pings.schedule_now("a", 0.0).requests = 20
        pings.drop("a")
    assert pings.extra_intervals == 0


def test_loss_estimate_decays():
    pings = PendingPings(1.0)
    pings.schedule_now("a", 0.0).requests = 50
    pings.answered("a")
    assert pings.extra_intervals == pytest.approx((TIMEOUTS_MAX - TIMEOUTS_MIN) / REPEATS)
    for _ in range(int(5 / WEIGHT)):
        pings.schedule_now("a", 0.0).requests = 1
        pings.answered("a")
    assert pings.extra_intervals == 0
