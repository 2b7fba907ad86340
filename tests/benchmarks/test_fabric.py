"""The contests with light peers use internals of the data plane, so they run here, small."""

import pytest

from benchmarks.contest import run_contest
from benchmarks.errors import ChildError
from benchmarks.fabric import busy, peers, star
from benchmarks.fabric.rows import COLLECTIVE, EXCHANGE, RETAINED
from benchmarks.settings import Settings


@pytest.mark.sampled
@pytest.mark.parametrize("kind", [EXCHANGE, COLLECTIVE, RETAINED])
@pytest.mark.slow
def test_rows_reach_light_peers_and_come_back(kind, tmp_path):
    with peers.trials(Settings(tmp_path, tmp_path, 1, quick=True), kind, 3) as trial:
        for sample in (trial(), trial()):
            assert min(sample.value, sample.notes[peers.RECEIVING]) > 0


@pytest.mark.slow
def test_round_with_undelivered_rows_fails(tmp_path):
    with star.started(tmp_path, peers=2, batches=1) as nodes:
        nodes.call(nodes.hub, "write")
        with pytest.raises(ChildError, match="but received"):
            nodes.finish_round()


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_all_contestants_beside_a_busy_thread_pass_their_checks(tmp_path):
    for contest in busy.contests(Settings(tmp_path, tmp_path, 1, quick=True)):
        assert list(run_contest(contest, 1).samples) == [entry.name for entry in contest.groups[0]]
