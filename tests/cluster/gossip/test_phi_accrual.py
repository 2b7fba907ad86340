"""Timeouts of the phi accrual detector."""

import pytest

from laminar.cluster.gossip.phi_accrual import Liveness, deviations_at


def beating(intervals, expected_s=1.0):
    now = 0.0
    liveness = Liveness(now, expected_s)
    for interval in intervals:
        now += interval
        liveness.record_heartbeat(now)
    return liveness, now


def test_timeout_grows_with_the_threshold():
    liveness, _ = beating([1.0] * 20)
    assert deviations_at(8.0) == pytest.approx(5.61, abs=0.01)
    timeouts = [liveness.timeout_s(deviations_at(phi), 0.5) for phi in (1.0, 4.0, 8.0, 12.0)]
    assert timeouts == sorted(timeouts)
    assert timeouts[2] == pytest.approx(1.0 + 5.61 * 0.5, abs=0.01)


def test_irregular_heartbeats_give_a_longer_timeout():
    regular, _ = beating([1.0] * 50)
    irregular, _ = beating([0.2, 1.8] * 25)
    assert irregular.timeout_s(5.0, 0.1) > 2 * regular.timeout_s(5.0, 0.1)


def test_single_outlier_barely_raises_the_timeout():
    liveness, _ = beating([1.0] * 50 + [10_000.0])
    assert liveness.timeout_s(5.6, 0.5) < 30
