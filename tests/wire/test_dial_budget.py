import pytest

from laminar import ShuffleConfig
from laminar.wire.dial_budget import LAST_ATTEMPT_S, DialBudget

CONFIG = ShuffleConfig(dial_timeout_s=5, reconnect_timeout_s=30, busy_timeout_s=600)


def attempts(budget, attempt_s, *, busy):
    """The number of attempts until the budget is spent."""
    count = 0
    while budget.exceeded_s is None:
        budget.accepted = busy
        budget.failed(attempt_s, silent=True)
        budget.spend(1.0)
        count += 1
    return count


def test_absent_peer_is_given_up_after_the_reconnect_timeout():
    assert attempts(DialBudget(CONFIG), 5.0, busy=False) == 5


def test_local_pause_counts_as_one_attempt():
    assert attempts(DialBudget(CONFIG), 3600.0, busy=False) == 5


def test_busy_peer_gets_the_busy_timeout_with_backoff():
    budget, elapsed_s = DialBudget(CONFIG), 0.0
    count = 0
    while budget.exceeded_s is None:
        elapsed_s += budget.attempt_s + 1
        budget.accepted = True
        assert budget.busy
        budget.failed(budget.attempt_s, silent=True)
        budget.spend(1.0)
        count += 1
    assert budget.exceeded_s == 600
    assert not budget.busy
    assert elapsed_s >= 600
    assert count <= 8


def test_peer_that_accepts_and_disconnects_is_not_busy():
    budget = DialBudget(CONFIG)
    for _ in range(6):
        budget.accepted = True
        budget.failed(5.0, silent=False)
        assert not budget.busy
    assert budget.exceeded_s == 30


@pytest.mark.parametrize("left_s", [1e-14, 1e-12, 1e-6, 0.5])
@pytest.mark.parametrize("now", [0.0, 60.0, 1e6])
def test_a_truncated_attempt_uses_up_the_budget(left_s, now):
    config = ShuffleConfig()
    budget = DialBudget(config, config.reconnect_timeout_s - left_s)
    for _ in range(3):
        budget.failed((now + budget.timeout_s) - now if budget.truncated else 0.0, silent=True)
    assert budget.exceeded_s == config.reconnect_timeout_s
    assert budget.timeout_s == config.dial_timeout_s


def test_a_spent_budget_allows_one_short_attempt():
    budget = DialBudget(CONFIG, 29.5)
    budget.failed(0.0, silent=False)
    budget.spend(budget.within(2.0))
    assert budget.exceeded_s == 30
    assert budget.allow_last_attempt()
    assert (budget.exceeded_s, budget.timeout_s) == (None, LAST_ATTEMPT_S)
    budget.failed(LAST_ATTEMPT_S, silent=True)
    assert budget.exceeded_s == 30
    assert not budget.allow_last_attempt()
