from math import inf

import pytest

from laminar.shuffle.compression.link_meter import LinkMeter

SEGMENT = 64_000


def reports(reads):
    """``reads`` are the seconds since the previous one, the size, and whether a frame is open."""
    meter, now, found = LinkMeter(), 0.0, []
    for wait_s, size, partial in reads:
        now += wait_s
        found.append(meter.record(now, size, drained=True, partial=partial))
    return [rate for rate in found if rate is not None]


def frame(first_wait_s, wait_s):
    return [
        (first_wait_s, SEGMENT, True),
        *[(wait_s, SEGMENT, True)] * 14,
        (wait_s, SEGMENT, False),
    ]


@pytest.mark.parametrize("pause_s", [0.005, 3])
def test_the_rate_within_frames_is_that_of_the_link(pause_s):
    found = reports(frame(pause_s, 0.005) * 10)
    assert len(found) >= 10
    assert found == pytest.approx([12.8e6] * len(found))


def test_a_sender_that_waits_for_credit_does_not_look_like_a_slow_link():
    assert min(reports(frame(1, 0.00002) * 10)) > 3e9


def test_process_stall_does_not_look_like_a_slow_link():
    assert min(reports([(0.2, SEGMENT, True), *[(0.00002, SEGMENT, True)] * 5] * 30)) > 3e9
    assert reports([(0.1, 1_000_000, True)] * 50) == []


def test_the_end_of_a_limit_is_reported_once():
    found = reports(frame(0.005, 0.005) * 2 + [(0.01, 500, False)] * 200)
    assert found[-1] == inf
    assert found.count(inf) == 1


def paced(rates, window=64 << 10, frame_bytes=500_000):
    """Receive 20 frames at each link rate; yield the measured rate, the reads and the seconds."""
    meter, now, measured = LinkMeter(), 0.0, inf
    for rate in rates:
        reads, started = 0, now
        for _ in range(20):
            missing = frame_bytes
            while missing:
                wait_s = max(meter.pause_s(missing), min(1500, missing) / rate)
                size = min(missing, window, round(wait_s * rate))
                now, missing, reads = now + wait_s, missing - size, reads + 1
                measured = meter.record(now, size, drained=True, partial=missing > 0) or measured
        yield measured, reads, now - started


@pytest.mark.parametrize("rate", [1e5, 1e6, 12.5e6, 40e6])
def test_pauses_save_reads_and_lose_no_throughput(rate):
    ((measured, reads, seconds),) = paced([rate])
    assert measured == pytest.approx(rate, rel=0.05)
    assert seconds == pytest.approx(10e6 / rate, rel=0.02)
    assert reads <= 1.1 * seconds * 100 or reads < 10e6 / 1500 / 3


def test_pauses_end_when_the_link_becomes_fast():
    *_, (measured, _, seconds) = paced([5e6, 100e6, 100e6])
    assert measured == pytest.approx(100e6, rel=0.05)
    assert seconds == pytest.approx(0.1, rel=0.02)
