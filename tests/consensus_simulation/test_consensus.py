"""A replicated log under everything that goes wrong at once: each seed is a run of its own.

``make simulate-consensus`` runs many more, and sees to it that every fault strikes.
``python -m tests.consensus_simulation SEED`` repeats one.
"""

import pytest

from tests.consensus_simulation.plan import run_seed
from tests.consensus_simulation.test_planted_bugs import BUGS


@pytest.mark.parametrize("seed", sorted({seed for seed, _ in BUGS.values()}))
def test_every_promise_is_kept_where_mistakes_would_show(seed):
    """The second run of a seed is the same as the first."""
    assert run_seed(seed) == run_seed(seed)


@pytest.mark.parametrize("first", range(0, 500, 50))
def test_every_promise_is_kept(first):
    for seed in range(first, first + 50):
        run_seed(seed)
