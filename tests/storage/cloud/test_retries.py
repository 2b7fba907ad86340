"""The retry policy, in virtual time."""

import random
import threading

import pytest

from laminar.storage.cloud.request_threads import all_results
from laminar.storage.cloud.retries import mark_reached, with_retries
from tests.storage.fast_clock import FastClock

URI = "s3://key:secret@lake/a"
DOWN = "AWS Error NETWORK_CONNECTION"


@pytest.fixture
def clock(monkeypatch):
    return FastClock(monkeypatch)


def down_until(clock, back_at, hangs_s=lambda: 0, text=DOWN):
    def request():
        if clock.now < back_at:
            clock.now += hangs_s()
            raise OSError(text)
        return "answer"

    return request


def test_every_outage_of_up_to_five_minutes_is_outlasted(clock):
    rng = random.Random(0)
    mark_reached("s3://another-bucket/of-the-service")
    for _ in range(200):
        back_at = clock.now + rng.choice([300, rng.uniform(0, 300)])
        request = down_until(clock, back_at, lambda: rng.choice([0, 0, 5, 60]))
        assert with_retries(URI, request) == "answer"


def test_a_longer_outage_is_an_error_and_cleaning_up_does_not_wait_again(clock, caplog):
    mark_reached(URI)
    for earliest, latest in ((300, 306), (303, 315)):
        with pytest.raises(OSError, match=DOWN):
            with_retries(URI, down_until(clock, 1000))
        assert earliest <= clock.now <= latest
    assert caplog.messages == ["s3://lake is busy or unreachable; trying for up to 300 s"]
    clock.now = 800
    assert with_retries(URI, down_until(clock, 1000)) == "answer"


def test_a_wrong_address_fails_within_seconds(clock):
    mark_reached(URI)
    with pytest.raises(OSError, match=DOWN):
        with_retries(f"{URI}?endpoint_override=elsewhere", down_until(clock, 1000))
    assert clock.now < 10


@pytest.mark.parametrize("text", ["AWS Error ACCESS_DENIED", "AWS Error NO_SUCH_BUCKET"])
def test_a_wrong_key_or_bucket_fails_at_once(clock, text):
    mark_reached(URI)
    with pytest.raises(OSError, match=text):
        with_retries(URI, down_until(clock, 1000, text=text))
    assert clock.now < 1


def test_an_interrupted_caller_does_not_wait_for_the_retries_of_its_threads():
    def fail():
        has_failed.set()
        raise OSError("AWS Error SLOW_DOWN")

    def requests():
        yield fail
        has_failed.wait()
        raise KeyboardInterrupt

    has_failed = threading.Event()
    with pytest.raises(KeyboardInterrupt):
        all_results(lambda request: with_retries("busy://lake", request), requests())
