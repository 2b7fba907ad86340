"""When the leader says that a lease has ended."""

from laminar.metadata.lease_clock import TICK_S, LeaseClock


def ticks(clock, leases, start, end):
    """What ends, and when."""
    ended, now = {}, start
    while now < end:
        now += TICK_S
        for lease in clock.tick(leases, now):
            ended.setdefault(lease, now)
    return ended


def test_who_is_silent_loses_its_lease():
    clock, leases = LeaseClock(0.0), {1: 2.0, 2: 5.0}
    assert ticks(clock, leases, 0, 1.5) == {}
    clock.renewed(1)
    assert ticks(clock, leases, 1.5, 10) == {1: 3.75, 2: 5.25}


def test_time_in_which_the_leader_stood_still_does_not_count():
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
