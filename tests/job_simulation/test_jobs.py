"""Jobs under everything that goes wrong at once; ``make simulate-jobs`` runs many more seeds.

``python -m tests.job_simulation SEED`` repeats one.
"""

import pytest

from tests.job_simulation.test_planted_bugs import BUGS
from tests.job_simulation.world import run_seed


@pytest.mark.parametrize("seed", sorted({seed for _, seed in BUGS.values()}))
def test_every_row_counts_once_where_mistakes_would_show(seed):
    run_seed(seed)


def test_a_seed_runs_the_same_way_every_time():
    assert run_seed(1).digest == run_seed(1).digest


def test_who_comes_when_all_others_have_finished_finds_out():
    run_seed(1049)


def test_a_coordinator_that_is_replaced_while_it_tells_of_a_failure_returns():
    run_seed(299)
