"""Lease expiry on the leader."""

from laminar.metadata.lease_clock import TICK_S, LeaseClock


def ticks(clock, leases, start, end):
    """The expiry time of each lease that expires."""
    ended, now = {}, start
    while now < end:
        now += TICK_S
        for lease in clock.tick(leases, now):
            ended.setdefault(lease, now)
    return ended


def test_a_lease_expires_unless_renewed():
    clock, leases = LeaseClock(0.0), {1: 2.0, 2: 5.0}
    assert ticks(clock, leases, 0, 1.5) == {}
    clock.renewed(1)
    assert ticks(clock, leases, 1.5, 10) == {1: 3.75, 2: 5.25}


def test_a_pause_of_the_leader_does_not_count_against_a_lease():
    clock, leases = LeaseClock(0.0), {1: 2.0}
    assert clock.tick(leases, 0.25) == ()
    assert clock.tick(leases, 100.0) == ()
    assert ticks(clock, leases, 100.0, 110) == {1: 101.5}


def test_a_late_tick_does_not_shorten_a_renewed_lease():
    clock, leases = LeaseClock(0.0), {1: 2.0}
    clock.renewed(1)  # at 0.5, just before the tick
    assert clock.tick(leases, 0.5) == ()
    assert not clock.has_expired(1)
    assert ticks(clock, leases, 0.5, 10) == {1: 2.5}
    assert clock.has_expired(1)
