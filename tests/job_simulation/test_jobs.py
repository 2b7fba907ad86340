"""Jobs under combined faults; ``make simulate-jobs`` runs many more seeds.

``python -m tests.job_simulation SEED`` repeats one.
"""

import pytest

from tests.job_simulation.test_planted_bugs import BUGS
from tests.job_simulation.world import run_seed


@pytest.mark.sampled
@pytest.mark.parametrize("seed", sorted({seed for _, seed in BUGS.values()}))
@pytest.mark.slow
def test_exactly_once_holds_on_the_seeds_that_find_planted_bugs(seed):
    run_seed(seed)


@pytest.mark.slow
def test_a_seed_runs_the_same_way_every_time():
    assert run_seed(1).digest == run_seed(1).digest


@pytest.mark.slow
def test_a_node_that_restarts_after_the_job_finished_detects_it():
    run_seed(1049)


@pytest.mark.slow
def test_a_coordinator_that_is_replaced_while_reporting_a_failure_returns():
    run_seed(299)
