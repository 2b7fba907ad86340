"""A sample of the generated engines; ``make simulate-jobs`` runs many more."""

from functools import partial

import pytest

from laminar.checkpoint.exchange import Source, _Forwarder
from laminar.checkpoint.trailing_rows import TrailingRows
from tests.job_simulation.engines import run_engine_seed
from tests.job_simulation.test_planted_bugs import is_found
from tests.simulation.test_planted_bugs import plant

BUGS = {
    "trailing rows are lost": (
        TrailingRows.check,
        "in self._rows.items():",
        "in ():",
    ),
    "a finished source holds the watermark": (
        Source.__aexit__,
        "await exchange._exchange._release_watermark()",
        "pass",
    ),
    "a watermark is not forwarded": (
        _Forwarder._forward,
        "await output.watermark(message.timestamp)",
        "pass",
    ),
}


@pytest.mark.parametrize("seed", range(12))
@pytest.mark.slow
def test_a_generated_engine_commits_the_rows_of_the_oracle(seed):
    run_engine_seed(seed)


@pytest.mark.slow
def test_an_epoch_that_ends_while_it_restores_rows_in_flight_closes_its_exchange():
    run_engine_seed(2384)


@pytest.mark.slow
def test_a_seed_runs_the_same_engine_in_the_same_way():
    assert run_engine_seed(1).digest == run_engine_seed(1).digest


@pytest.mark.nightly
@pytest.mark.parametrize("bug", BUGS.values(), ids=BUGS)
def test_a_planted_bug_is_found(monkeypatch, bug):
    plant(monkeypatch, *bug)
    assert any(map(partial(is_found, run=run_engine_seed), range(300)))
