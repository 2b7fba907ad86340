"""The simulated workers use internals of the driver, so they run here, small."""

import pytest

from benchmarks.contest import run_contest
from benchmarks.large import driver
from benchmarks.settings import Settings


@pytest.mark.nightly
def test_simulated_workers_complete_the_join(tmp_path):
    contest = next(driver.contests(Settings(tmp_path, tmp_path, 1, quick=True)))
    assert run_contest(contest, 1).samples
