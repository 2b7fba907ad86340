"""Attempts regain their full timeout, whatever rounding leaves of the budget."""

import pytest

from laminar.config import ShuffleConfig
from laminar.wire.dial_budget import DialBudget


@pytest.mark.parametrize("left_s", [1e-14, 1e-12, 1e-6, 0.5])
@pytest.mark.parametrize("now", [0.0, 60.0, 1e6])
def test_a_truncated_attempt_uses_up_the_budget(left_s, now):
    config = ShuffleConfig()
    budget = DialBudget(config, config.reconnect_timeout_s - left_s)
    for _ in range(3):
        budget.failed((now + budget.timeout_s) - now if budget.truncated else 0.0, silent=True)
    assert budget.exceeded_s == config.reconnect_timeout_s
    assert budget.timeout_s == config.dial_timeout_s
