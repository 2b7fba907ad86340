"""Random faults: views never hold false data, and converge afterwards.

``make simulate-gossip`` runs many more, and checks that every kind of fault is injected.
"""

import pytest

from tests.gossip_simulation.scenario import Scenario


def run_scenario(seed):
    scenario = Scenario(seed)
    scenario.run()
    return scenario.injected, scenario.world.weather.datagrams


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_views_converge_after_random_faults(seed):
    """``python -m tests.gossip_simulation SEED`` repeats one."""
    run_scenario(seed)


@pytest.mark.slow
def test_scenario_is_deterministic():
    assert run_scenario(1) == run_scenario(1) != run_scenario(2)
