"""Seeds of generated tests."""

import pytest


def seeds(default, nightly):
    """Runs a test with ``default`` seeds, and with ``nightly`` seeds in ``make nightly``."""
    later = (pytest.param(seed, marks=pytest.mark.nightly) for seed in range(default, nightly))
    return pytest.mark.parametrize("seed", [*range(default), *later])
