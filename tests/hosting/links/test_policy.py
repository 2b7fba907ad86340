"""The link policy, and the supervisor that applies it, in virtual time."""

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock

from laminar.errors import WorkerError
from laminar.hosting.links.policy import Endpoint, LinkPolicy, Verdict
from laminar.hosting.supervisor import RESPONSIVE_S, Exited, supervise
from tests.hosting.test_supervisor import TIMEOUTS, Host

TIMEOUT_S = 30
A, B = Endpoint("a", "machine a", 0), Endpoint("b", "machine b", 0)

intervals = st.integers(1, 20)


def decide(policy, source, target, now, interval_s):
    """Report a failing link until the policy acts; the verdict and its time."""
    verdicts = []
    while not verdicts or verdicts[-1] in (Verdict.WAIT, Verdict.WARN):
        now += interval_s
        verdicts.append(policy.report(source, target, now, lost=False))
    assert verdicts.count(Verdict.WARN) == 1
    return verdicts[-1], now


@given(intervals, st.booleans())
def test_a_lasting_failure_costs_one_replacement_and_then_fails_the_job(interval_s, reverse):
    policy = LinkPolicy(TIMEOUT_S)
    verdict, now = decide(policy, A, B, 100, interval_s)
    assert verdict is Verdict.REPLACE
    assert now - 100 < TIMEOUT_S + 2 * interval_s
    ends = [A, Endpoint("b", B.machine, now + 1)]
    verdict, end = decide(policy, *(ends[::-1] if reverse else ends), now, interval_s)
    assert verdict is Verdict.GIVE_UP
    assert end - now <= TIMEOUT_S / 2 + 2 * interval_s


@given(st.lists(st.tuples(st.integers(25, 500), st.integers(0, 19)), max_size=8))
def test_outages_that_heal_in_time_only_cause_a_warning(outages):
    policy, now = LinkPolicy(TIMEOUT_S), 0
    for pause_s, duration_s in outages:
        now += pause_s
        verdicts = [policy.report(A, B, now + it, lost=False) for it in range(duration_s + 1)]
        assert verdicts == [Verdict.WARN] + [Verdict.WAIT] * duration_s
        now += duration_s


@pytest.mark.parametrize(("machine", "pause_s"), [("another machine", 0), (B.machine, 600)])
def test_a_failure_elsewhere_or_much_later_gets_its_own_replacement(machine, pause_s):
    policy = LinkPolicy(TIMEOUT_S)
    _, now = decide(policy, A, B, 100, 3)
    replacement = Endpoint("b", machine, now + 1)
    assert decide(policy, A, replacement, now + pause_s, 3)[0] is Verdict.REPLACE


def test_workers_that_fail_together_do_not_count_as_replacements():
    policy, other = LinkPolicy(TIMEOUT_S), Endpoint("c", B.machine, 0)
    _, now = decide(policy, A, B, 100, 3)
    assert decide(policy, A, other, now, 3)[0] is Verdict.REPLACE


def test_workers_that_keep_dying_are_not_a_network_fault():
    policy = LinkPolicy(TIMEOUT_S)
    for now in range(100, 200, 10):
        assert policy.report(A, Endpoint("b", B.machine, now), now, lost=True) is Verdict.REPLACE


@pytest.mark.parametrize("anyio_backend", [("trio", {"clock": MockClock(autojump_threshold=0)})])
@pytest.mark.parametrize("alive", [True, False])
async def test_only_a_link_to_a_live_worker_is_blamed(anyio_backend, alive):
    warnings = []

    async def lose_links(supervisor):
        source = await supervisor.spawn("ready source")
        for _ in range(3):
            target = await supervisor.spawn("ready target")
            await anyio.sleep(TIMEOUT_S / 2)
            for lost in (False, True):
                await anyio.sleep(RESPONSIVE_S)
                if alive:
                    target.last_message_at = anyio.current_time()
                supervisor.link_failed(source, target, "no answer", lost=lost)
            while not isinstance(event := await supervisor.next_event(), Exited):
                pass
            assert event.reason == "ready target was unreachable from ready source: no answer"

    failure = "ready target is unreachable from ready source: no answer"
    async with supervise(Host(), "module", TIMEOUTS) as supervisor:
        supervisor.on_warning = warnings.append
        if alive:
            with pytest.raises(WorkerError, match=failure):
                await lose_links(supervisor)
        else:
            await lose_links(supervisor)
    assert warnings == [failure] * (2 if alive else 0)
