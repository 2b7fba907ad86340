"""The fabric under all faults at once; each seed is one run.

``make simulate`` runs many more, and checks that every fault triggers. ``python -m tests.simulation
SEED`` repeats one.
"""

import os
import subprocess
import sys

import pytest

from tests.simulation.world import run_seed

SEEDS = 20
CHUNK = 5


@pytest.mark.sampled
@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
@pytest.mark.slow
def test_invariants_hold(first):
    for seed in range(first, first + CHUNK):
        run_seed(seed)


DIGESTS = """
from tests.simulation.world import run_seed
print(*(run_seed(seed).digest for seed in (0, 1, 0, 1)))
"""


@pytest.mark.slow
def test_seed_is_deterministic_across_runs_and_processes():
    digests = set()
    for hash_seed in ("0", "1"):
        done = subprocess.run(
            [sys.executable, "-c", DIGESTS],
            capture_output=True,
            text=True,
            check=True,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
        )
        digests.add(done.stdout)
    assert len(digests) == 1
    first, other, *again = digests.pop().split()
    assert again == [first, other]
    assert first != other
