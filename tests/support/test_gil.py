"""The switch interval is short only after a transfer has waited, and never the host's own value."""

import os
import random
import sys
import threading

import pytest

from laminar.support import gil
from laminar.support.gil import DEFAULT_INTERVAL_S, SHORT_INTERVAL_S, GilMonitor
from tests.busy_thread import busy_thread


class Process:
    """The clock, the waits and the timers of a monitor."""

    def __init__(self, monkeypatch):
        self.now = self.wait_s = self.waited_s = 0.0
        self.timers = {}
        process = self

        class Timer:
            def __init__(self, seconds, function):
                self.start = lambda: process.timers.update({self: process.now + seconds})
                self.cancel = lambda: process.timers.pop(self, None)
                self.function = function

        monkeypatch.setattr(gil, "Timer", Timer)
        monkeypatch.setattr(gil, "monotonic", lambda: self.now)
        monkeypatch.setattr(gil, "measure_wait_s", self.measure)
        self.monitor = GilMonitor()

    def measure(self):
        self.waited_s += self.wait_s
        self.sleep(self.wait_s)
        return self.wait_s

    def sleep(self, seconds):
        self.now += seconds
        for timer, due in list(self.timers.items()):
            if due <= self.now:
                timer.function()


@pytest.fixture
def process(monkeypatch):
    gil.GIL_MONITOR.restore()
    yield Process(monkeypatch)
    sys.setswitchinterval(DEFAULT_INTERVAL_S)


@pytest.mark.parametrize("seed", range(30))
def test_the_interval_is_that_of_the_host_except_after_a_wait(process, seed):
    rng, hosts_s, waited_at, shortened = random.Random(seed), DEFAULT_INTERVAL_S, -1.0, 0
    for _ in range(400):
        step = rng.choices(["transfer", "sleep", "set", "close"], [20, 10, 1, 1])[0]
        if step == "transfer":
            process.wait_s, may_shorten = rng.choice([0, 0.0005, 0.005]), rng.random() < 0.8
            waits = process.monitor.statistics().waits
            process.monitor.record_transfer(may_shorten=may_shorten)
            if may_shorten and process.monitor.statistics().waits > waits:
                assert process.wait_s == 0.005
                waited_at = process.now
                assert sys.getswitchinterval() <= hosts_s
                assert hosts_s != DEFAULT_INTERVAL_S or sys.getswitchinterval() < 0.001
        elif step == "sleep":
            process.sleep(rng.choice([0.01, 0.3]))
        elif step == "set":
            hosts_s = rng.choice([DEFAULT_INTERVAL_S] * 4 + [0.0002, 0.02])
            sys.setswitchinterval(hosts_s)
            hosts_s = sys.getswitchinterval()
        else:
            process.monitor.restore()
            waited_at = -1.0
        if sys.getswitchinterval() != hosts_s:
            shortened += 1
            assert hosts_s == DEFAULT_INTERVAL_S
            assert process.now - waited_at <= 0.5
    assert shortened


def test_a_transfer_that_is_still_kept_waiting_gets_the_short_interval_again_at_once(process):
    process.wait_s = 0.005
    for _ in range(3):
        process.monitor.record_transfer(may_shorten=True)
        assert sys.getswitchinterval() == SHORT_INTERVAL_S
        process.sleep(0.5)
        assert sys.getswitchinterval() == DEFAULT_INTERVAL_S


def test_checks_add_few_waits_if_c_code_holds_the_gil(process):
    process.wait_s = 2.0
    for _ in range(1000):
        process.sleep(process.wait_s)  # the call's own wait
        process.monitor.record_transfer(may_shorten=True)
    assert 0 < process.waited_s / process.now <= 0.05


def test_one_long_wait_does_not_suspend_the_checks_for_long(process):
    process.wait_s = 100.0
    process.monitor.record_transfer(may_shorten=True)
    process.sleep(1)
    process.wait_s = 0.005
    for _ in range(21):
        process.monitor.record_transfer(may_shorten=True)
    assert sys.getswitchinterval() == SHORT_INTERVAL_S


def test_statistics_forget_a_wait_after_a_minute(process):
    for process.wait_s in (0.03, 0.0, 0.005):
        process.monitor.record_transfer(may_shorten=False)
        process.sleep(25)
    assert process.monitor.statistics() == gil.GilStatistics(3, 2, 0.005, DEFAULT_INTERVAL_S)
    process.sleep(40)
    assert process.monitor.statistics().recent_wait_s == 0


@pytest.mark.parametrize("error", [RuntimeError("can't start new thread"), KeyboardInterrupt()])
def test_the_interval_is_restored_if_the_timer_cannot_start(process, monkeypatch, error):
    def fail(_):
        raise error

    monkeypatch.setattr(gil, "Timer", threading.Timer)
    monkeypatch.setattr(threading.Timer, "start", fail)
    process.wait_s, raised = 0.005, None
    try:
        process.monitor.record_transfer(may_shorten=True)
    except KeyboardInterrupt as interrupt:
        raised = interrupt
    assert (raised is error) == isinstance(error, KeyboardInterrupt)
    assert sys.getswitchinterval() == DEFAULT_INTERVAL_S


def test_a_host_that_saves_and_sets_the_short_interval_gets_the_default_back(process):
    sys.setswitchinterval(SHORT_INTERVAL_S)
    sys.setswitchinterval(sys.getswitchinterval())
    process.monitor.record_transfer(may_shorten=True)
    assert sys.getswitchinterval() == DEFAULT_INTERVAL_S


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_has_the_default_interval(process):
    sys.setswitchinterval(SHORT_INTERVAL_S)
    if not (child := os.fork()):
        os._exit(sys.getswitchinterval() != DEFAULT_INTERVAL_S)
    assert os.waitpid(child, 0)[1] == 0
    assert sys.getswitchinterval() == SHORT_INTERVAL_S


def test_a_check_finds_a_thread_that_runs_python():
    """The operating system need not run that thread during each check."""
    with busy_thread():
        assert any(gil.measure_wait_s() >= DEFAULT_INTERVAL_S for _ in range(10_000))


@pytest.mark.skipif(sys.platform != "linux", reason="NOT TESTED: only Linux counts suspensions")
def test_a_thread_that_only_wakes_up_late_has_not_waited_for_the_gil(monkeypatch):
    monkeypatch.setattr(gil, "RELEASE_S", 0.003)
    assert any(gil.measure_wait_s() == 0 for _ in range(1000))
