"""The replicated log under combined faults; each seed is an independent run.

``make simulate-consensus`` runs many more, and checks that every fault fires.
``python -m tests.consensus_simulation SEED`` repeats one.
"""

import pytest

from tests.consensus_simulation.plan import run_seed
from tests.consensus_simulation.test_planted_bugs import BUGS


@pytest.mark.slow
@pytest.mark.parametrize("seed", sorted({seed for seed, _ in BUGS.values()}))
def test_invariants_hold_on_the_seeds_that_find_planted_bugs(seed):
    """The second run of a seed is the same as the first."""
    assert run_seed(seed) == run_seed(seed)


@pytest.mark.sampled
@pytest.mark.parametrize("first", range(0, 500, 50))
@pytest.mark.slow
def test_invariants_hold_under_faults(first):
    for seed in range(first, first + 50):
        run_seed(seed)
